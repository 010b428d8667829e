/**
 * Tests how the initial members agree to bootstrap Raft. An incarnation identifies one data directory, so it changes
 * when a node is wiped. The bootstrap ID is a digest of all initial members, or "" until a node has heard from them
 * all.
 *
 * A node with an empty data directory decides to "bootstrap", to "wait", or that it was "wiped": the cluster exists
 * without this data directory, so the node must join it instead.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import {
  type BootstrapDecision,
  bootstrapIdOf,
  type BootstrapResponse,
  decideRaftBootstrap,
  type InitialMember,
} from "./bootstrap.ts";

const CLUSTER = "c";

/** The incarnation and the key are arbitrary, but differ between members. */
function initialMember(id: number): InitialMember {
  return { id, incarnation: id * 11, address: `n${id}:7400`, key: `key${id}` };
}

/** The same node with a different data directory. */
function otherIncarnationOf(member: InitialMember): InitialMember {
  return { ...member, incarnation: 99 };
}

const NODE_1 = initialMember(1);
const NODE_2 = initialMember(2);
const NODE_3 = initialMember(3);
const ALL = [NODE_1, NODE_2, NODE_3];
const ALL_BEFORE_WIPE_OF_NODE_1 = [otherIncarnationOf(NODE_1), NODE_2, NODE_3];
const BOOTSTRAP_ID = bootstrapIdOf(CLUSTER, ALL);

/** The response of a member whose data directory is empty. By default, it has heard from `ALL`. */
function empty({ incarnation, key }: InitialMember, { bootstrapId = BOOTSTRAP_ID } = {}): BootstrapResponse {
  return { incarnation, key, bootstrapId, bootstrapped: null };
}

/** The response of a member that has already bootstrapped with `initialMembers`. */
function bootstrapped({ incarnation, key }: InitialMember, initialMembers: InitialMember[]): BootstrapResponse {
  return { incarnation, key, bootstrapId: bootstrapIdOf(CLUSTER, initialMembers), bootstrapped: initialMembers };
}

/** What node 1 decides from the responses of the others. A node that is left out has not responded. */
function decide({ node2, node3 }: { node2?: BootstrapResponse; node3?: BootstrapResponse }): BootstrapDecision {
  return decideRaftBootstrap(CLUSTER, NODE_1, ALL, new Map([[2, node2 ?? null], [3, node3 ?? null]]));
}

Deno.test("decideRaftBootstrap() waits if no node responds", () => {
  const decision = decide({});

  assertEquals(decision, { kind: "wait", unreachable: [2, 3], disagreeing: [] });
});

Deno.test("decideRaftBootstrap() waits if one node is not up yet", () => {
  const decision = decide({ node2: empty(NODE_2) });

  assertEquals(decision, { kind: "wait", unreachable: [3], disagreeing: [] });
});

Deno.test("decideRaftBootstrap() waits if one node has not heard from all others yet", () => {
  const decision = decide({ node2: empty(NODE_2), node3: empty(NODE_3, { bootstrapId: "" }) });

  assertEquals(decision, { kind: "wait", unreachable: [], disagreeing: [3] });
});

Deno.test("decideRaftBootstrap() waits if two nodes have not heard from all others yet", () => {
  const decision = decide({ node2: empty(NODE_2, { bootstrapId: "" }), node3: empty(NODE_3, { bootstrapId: "" }) });

  assertEquals(decision, { kind: "wait", unreachable: [], disagreeing: [2, 3] });
});

Deno.test("decideRaftBootstrap() waits if a node was wiped after another had heard from it", () => {
  const decision = decide({ node2: empty(otherIncarnationOf(NODE_2)), node3: empty(NODE_3) });

  // Node 1 computes its bootstrap ID with node 2's new data directory. Both others report the ID with the old one.
  assertEquals(decision, { kind: "wait", unreachable: [], disagreeing: [2, 3] });
});

Deno.test("decideRaftBootstrap() waits if a node has a different member list", () => {
  const withoutNode3 = bootstrapIdOf(CLUSTER, [NODE_1, NODE_2]);

  const decision = decide({ node2: empty(NODE_2, { bootstrapId: withoutNode3 }), node3: empty(NODE_3) });

  assertEquals(decision, { kind: "wait", unreachable: [], disagreeing: [2] });
});

Deno.test("decideRaftBootstrap() bootstraps if all nodes are empty and agree", () => {
  const decision = decide({ node2: empty(NODE_2), node3: empty(NODE_3) });

  assertEquals(decision, { kind: "bootstrap", initialMembers: ALL });
});

Deno.test("decideRaftBootstrap() bootstraps if another node has done so with this data directory", () => {
  const decision = decide({ node2: bootstrapped(NODE_2, ALL), node3: empty(NODE_3) });

  assertEquals(decision, { kind: "bootstrap", initialMembers: ALL });
});

Deno.test("decideRaftBootstrap() bootstraps if another node has done so, although the third is down", () => {
  const decision = decide({ node2: bootstrapped(NODE_2, ALL) });

  assertEquals(decision, { kind: "bootstrap", initialMembers: ALL });
});

Deno.test("decideRaftBootstrap() bootstraps if another node has done so, although the third was wiped", () => {
  const wipedNode3 = empty(otherIncarnationOf(NODE_3), { bootstrapId: "" });

  const decision = decide({ node2: bootstrapped(NODE_2, ALL), node3: wipedNode3 });

  assertEquals(decision, { kind: "bootstrap", initialMembers: ALL });
});

Deno.test("decideRaftBootstrap() detects a wipe if the others remember an earlier data directory of this node", () => {
  const decision = decide({
    node2: bootstrapped(NODE_2, ALL_BEFORE_WIPE_OF_NODE_1),
    node3: bootstrapped(NODE_3, ALL_BEFORE_WIPE_OF_NODE_1),
  });

  assertEquals(decision, { kind: "wiped" });
});

Deno.test("decideRaftBootstrap() detects a wipe if only one node remembers the earlier data directory", () => {
  const decision = decide({ node2: bootstrapped(NODE_2, ALL_BEFORE_WIPE_OF_NODE_1), node3: empty(NODE_3) });

  assertEquals(decision, { kind: "wiped" });
});

Deno.test("decideRaftBootstrap() detects a wipe if a node joined later and does not know the initial members", () => {
  const decision = decide({ node2: bootstrapped(NODE_2, []) });

  assertEquals(decision, { kind: "wiped" });
});

Deno.test("decideRaftBootstrap() detects a wipe if the cluster was bootstrapped without this node", () => {
  const decision = decide({ node2: empty(NODE_2), node3: bootstrapped(NODE_3, [NODE_2, NODE_3]) });

  assertEquals(decision, { kind: "wiped" });
});

Deno.test("decideRaftBootstrap() lets a single node bootstrap at once", () => {
  const decision = decideRaftBootstrap(CLUSTER, NODE_1, [NODE_1], new Map());

  assertEquals(decision, { kind: "bootstrap", initialMembers: [NODE_1] });
});

Deno.test("decideRaftBootstrap() gives every member the same decision, whatever the order of the responses", () => {
  const reversed = ALL.toReversed();

  for (const own of ALL) {
    const others = reversed.filter((other) => other !== own);
    const responses = new Map(others.map((member) => [member.id, empty(member)]));

    assertEquals(decideRaftBootstrap(CLUSTER, own, reversed, responses), { kind: "bootstrap", initialMembers: ALL });
  }
});

Deno.test("bootstrapIdOf() ignores the order of the members", () => {
  assertEquals(bootstrapIdOf(CLUSTER, ALL.toReversed()), BOOTSTRAP_ID);
});

Deno.test("bootstrapIdOf() changes with the cluster's name and with any detail of its members", () => {
  const ids = [
    BOOTSTRAP_ID,
    bootstrapIdOf("d", ALL),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, { ...NODE_3, key: "other" }]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, otherIncarnationOf(NODE_3)]),
    bootstrapIdOf(CLUSTER, [NODE_1, NODE_2, { ...NODE_3, address: "localhost:7400" }]),
  ];

  assertEquals(new Set(ids).size, ids.length);
});
