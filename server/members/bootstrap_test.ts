/**
 * Tests how the initial members agree to bootstrap Raft. An incarnation identifies one data directory, so it changes
 * when a node is wiped. The bootstrap ID is a digest of all initial members, or "" until a node has heard from them
 * all.
 *
 * @module
 */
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
const [NODE_1, NODE_2, NODE_3] = [initialMember(1), initialMember(2), initialMember(3)];
const ALL = [NODE_1, NODE_2, NODE_3];
const BOOTSTRAP_ID = bootstrapIdOf(CLUSTER, ALL);

/** The response of a member whose data directory is empty. */
function empty(of: InitialMember, bootstrapId = BOOTSTRAP_ID): BootstrapResponse {
  return { incarnation: of.incarnation, key: of.key, bootstrapId, bootstrapped: null };
}

/** The response of a member that has already bootstrapped with `initialMembers`. */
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

/** Node 1 decides from the responses of nodes 2 and 3. Null means no response. */
const CASES: [
  situation: string,
  node2: BootstrapResponse | null,
  node3: BootstrapResponse | null,
  expected: unknown,
][] = [
  ["waits if no node responds", null, null, waitFor([2, 3])],
  ["waits if one node is not up yet", empty(NODE_2), null, waitFor([3])],
  ["bootstraps if all nodes are empty and agree", empty(NODE_2), empty(NODE_3), BOOTSTRAP],
  ["waits if one node has not heard from all others yet", empty(NODE_2), empty(NODE_3, ""), waitFor([], [3])],
  ["waits if two nodes have not heard from all others yet", empty(NODE_2, ""), empty(NODE_3, ""), waitFor([], [2, 3])],
  [
    "waits if a node was wiped after another had heard from it",
    empty(initialMember(2, 99)),
    empty(NODE_3),
    waitFor([], [2, 3]),
  ],
  [
    "waits if a node has a different member list",
    empty(NODE_2, bootstrapIdOf(CLUSTER, [NODE_1, NODE_2])),
    empty(NODE_3),
    waitFor([], [2]),
  ],
  [
    "bootstraps if another node has done so with this data directory",
    bootstrapped(NODE_2, ALL),
    empty(NODE_3),
    BOOTSTRAP,
  ],
  ["bootstraps if another node has done so, although the third is down", bootstrapped(NODE_2, ALL), null, BOOTSTRAP],
  [
    "bootstraps if another node has done so, although the third was wiped",
    bootstrapped(NODE_2, ALL),
    empty(initialMember(3, 99), ""),
    BOOTSTRAP,
  ],
  [
    "detects a wipe if the cluster was bootstrapped with an earlier data directory of this node",
    bootstrapped(NODE_2, [initialMember(1, 98), NODE_2, NODE_3]),
    bootstrapped(NODE_3, [initialMember(1, 98), NODE_2, NODE_3]),
    WIPED,
  ],
  [
    "detects a wipe if only one node remembers the earlier data directory",
    bootstrapped(NODE_2, [initialMember(1, 98), NODE_2, NODE_3]),
    empty(NODE_3),
    WIPED,
  ],
  [
    "detects a wipe if a node joined later and does not know the initial members",
    bootstrapped(NODE_2, []),
    null,
    WIPED,
  ],
  [
    "detects a wipe if a cluster of the same name was bootstrapped without this node",
    empty(NODE_2),
    bootstrapped(NODE_3, [NODE_2, NODE_3]),
    WIPED,
  ],
];

for (const [situation, node2, node3, expected] of CASES) {
  Deno.test(`decideRaftBootstrap() ${situation}`, () => {
    const responses = new Map([[2, node2], [3, node3]]);
    assertEquals(decideRaftBootstrap(CLUSTER, NODE_1, ALL, responses), expected);
  });
}

Deno.test("decideRaftBootstrap() lets a single node bootstrap at once", () => {
  assertEquals(decideRaftBootstrap(CLUSTER, NODE_1, [NODE_1], new Map()), {
    kind: "bootstrap",
    initialMembers: [NODE_1],
  });
});

Deno.test("decideRaftBootstrap() gives every member the same decision, whatever the order of the responses", () => {
  const decisions = ALL.map((own) => {
    const others = ALL.filter((other) => other !== own).toReversed();
    const responses = new Map(others.map((member) => [member.id, empty(member)]));
    return decideRaftBootstrap(CLUSTER, own, ALL.toReversed(), responses);
  });

  for (const decision of decisions) assertEquals(decision, BOOTSTRAP);
});

Deno.test("bootstrapIdOf() distinguishes clusters, members, directories and addresses, but not their order", () => {
  assertEquals(bootstrapIdOf(CLUSTER, ALL.toReversed()), BOOTSTRAP_ID);

  const others = [
    bootstrapIdOf("d", ALL),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, { ...NODE_3, key: "other" }]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, initialMember(3, 99)]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, { ...NODE_3, address: "localhost:7400" }]),
  ];

  for (const other of others) assertNotEquals(other, BOOTSTRAP_ID);
  assertEquals(new Set(others).size, others.length);
});
