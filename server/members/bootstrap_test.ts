import { assertEquals, assertNotEquals } from "@std/assert";
import {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapResponse,
  decideRaftBootstrap,
  type InitialMember,
} from "./bootstrap.ts";

const CLUSTER = "c";
const initialMember = (id: number, incarnation = id * 11): InitialMember => ({
  id,
  incarnation,
  address: `n${id}:7400`,
  key: `key${id}`,
});
const [ONE, TWO, THREE] = [initialMember(1), initialMember(2), initialMember(3)];
const ALL = [ONE, TWO, THREE];
const ID = bootstrapIdOf(CLUSTER, ALL);

/** A member whose directory is empty, and what it has agreed to. */
function empty(of: InitialMember, bootstrapId = ID): BootstrapResponse {
  return { incarnation: of.incarnation, key: of.key, bootstrapId, bootstrapped: null };
}

function bootstrapped(of: InitialMember, initialMembers: readonly InitialMember[]): BootstrapResponse {
  const bootstrapId = bootstrapIdOf(CLUSTER, initialMembers);
  return { incarnation: of.incarnation, key: of.key, bootstrapId, bootstrapped: initialMembers };
}

const waitFor = (unreachable: number[], disagreeing: number[] = []): unknown => ({
  kind: "wait",
  unreachable,
  disagreeing,
});
const BOOTSTRAP: BootstrapDecision = { kind: "bootstrap", initialMembers: ALL };
const WIPED = { kind: "wiped" };

/** Node 1 decides. */
const CASES: [run: string, two: BootstrapResponse | null, three: BootstrapResponse | null, want: unknown][] = [
  ["nobody answers", null, null, waitFor([2, 3])],
  ["one is not up yet", empty(TWO), null, waitFor([3])],
  ["all are empty and agree", empty(TWO), empty(THREE), BOOTSTRAP],
  ["one has not heard from all yet", empty(TWO), empty(THREE, ""), waitFor([], [3])],
  ["both have not heard from all yet", empty(TWO, ""), empty(THREE, ""), waitFor([], [2, 3])],
  ["one was wiped since another heard of it", empty(initialMember(2, 99)), empty(THREE), waitFor([], [2, 3])],
  [
    "one names another member, or another address",
    empty(TWO, bootstrapIdOf(CLUSTER, [ONE, TWO])),
    empty(THREE),
    waitFor([], [2]),
  ],
  ["one has bootstrapped with this very directory", bootstrapped(TWO, ALL), empty(THREE), BOOTSTRAP],
  ["one has bootstrapped with this very directory, and the third is gone", bootstrapped(TWO, ALL), null, BOOTSTRAP],
  [
    "one has bootstrapped with this very directory, and the third was wiped",
    bootstrapped(TWO, ALL),
    empty(initialMember(3, 99), ""),
    BOOTSTRAP,
  ],
  [
    "the cluster was bootstrapped with a former directory of this node",
    bootstrapped(TWO, [initialMember(1, 98), TWO, THREE]),
    bootstrapped(THREE, [initialMember(1, 98), TWO, THREE]),
    WIPED,
  ],
  [
    "one knows the cluster, and the others would agree",
    bootstrapped(TWO, [initialMember(1, 98), TWO, THREE]),
    empty(THREE),
    WIPED,
  ],
  ["one came to the cluster later and does not know who bootstrapped it", bootstrapped(TWO, []), null, WIPED],
  [
    "another cluster of the same name and members was bootstrapped without this node",
    empty(TWO),
    bootstrapped(THREE, [TWO, THREE]),
    WIPED,
  ],
];

for (const [run, two, three, want] of CASES) {
  Deno.test(`decideRaftBootstrap() when ${run}`, () => {
    const answers = new Map([[2, two], [3, three]]);
    assertEquals(decideRaftBootstrap(CLUSTER, ONE, ALL, answers), want);
  });
}

Deno.test("decideRaftBootstrap() lets a single node bootstrap at once", () => {
  assertEquals(decideRaftBootstrap(CLUSTER, ONE, [ONE], new Map()), { kind: "bootstrap", initialMembers: [ONE] });
});

Deno.test("all members that see the same answers bootstrap the same cluster", () => {
  const decisions = ALL.map((own) => {
    const others = ALL.filter((other) => other !== own).toReversed();
    const answers = new Map(others.map((one) => [one.id, empty(one)]));
    return decideRaftBootstrap(CLUSTER, own, ALL.toReversed(), answers);
  });
  for (const decision of decisions) assertEquals(decision, BOOTSTRAP);
});

Deno.test("bootstrapIdOf() distinguishes clusters, members, directories and addresses, but not their order", () => {
  assertEquals(bootstrapIdOf(CLUSTER, ALL.toReversed()), ID);
  const others = [
    bootstrapIdOf("d", ALL),
    bootstrapIdOf(CLUSTER, [ONE, TWO, { ...THREE, key: "other" }]),
    bootstrapIdOf(CLUSTER, [ONE, TWO]),
    bootstrapIdOf(CLUSTER, [ONE, TWO, initialMember(3, 99)]),
    bootstrapIdOf(CLUSTER, [ONE, TWO, { ...THREE, address: "localhost:7400" }]),
  ];
  for (const other of others) assertNotEquals(other, ID);
  assertEquals(new Set(others).size, others.length);
});
