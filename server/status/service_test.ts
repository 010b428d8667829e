/**
 * Tests the verdict on whether a cluster is writable, and how many more nodes may fail (`spare_nodes`).
 *
 * In `openState()`, node 1 is the primary, and its commits wait for one of the standbys 2 and 3. An epoch is one
 * primary's term of office; this is epoch 1. `alive(report)` is a node whose pgraft process responds with that report,
 * and `report(id)` is that of a streaming standby at LSN 100. A report's `connectedMs` says how long ago the node last
 * connected to each other node's PostgreSQL. `failover_timeout` is 5 s. In `sealingState()`, a failover has begun, and
 * in `grantedState()` it has chosen node 2.
 *
 * Rule R6 in docs/internals/rules.md: commits wait for half of the database nodes, rounded down, and only the primary
 * of a pair may go on alone.
 *
 * @module
 */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { type ClusterState, EMPTY_STATE, type SyncRule } from "../../pg/cluster/mod.ts";
import { decide } from "../../pg/policy/decide.ts";
import { type GroupView, type Observation, reportOf, type StandbyView } from "../../pg/policy/mod.ts";
import {
  copy,
  grantedState,
  member,
  membersById,
  openState,
  rule,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  primaryServer,
  primaryTestView,
  report,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { availabilityHint } from "../health/rules/availability_hint.ts";
import type { ServiceJson } from "./schemas.ts";
import { describeService, whyNotRestart } from "./service.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** All that a node knows about its cluster. */
type Evidence = Parameters<typeof describeService>[0];
type Seen = Readonly<Record<number, Observation>>;

const HEALTHY = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)) };
/** A node whose pgraft process exited 50 ms ago, too recently for a failover. */
const JUST_EXITED = unheard("gone", 50);

/** Node 1's view of a Raft group whose voters are the nodes 1 to `size`. */
function raftGroup({ size = 3, unreachable = [] as readonly number[] } = {}): GroupView {
  const voters = Array.from({ length: size }, (_, index) => index + 1)
    .map((id) => ({ id, isReached: !unreachable.includes(id) }));
  return { hasLeader: unreachable.length < size / 2, voters, localId: 1 };
}

/** The rules for synchronous replication under which commits wait for `count` of these standbys. */
function commitsWaitFor({ count, of }: { count: number; of: readonly number[] }): SyncRule[] {
  return [rule(of, count)];
}

/** The primary's list of the standbys that stream from it. */
function streaming(...ids: readonly number[]): StandbyView[] {
  return ids.map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
}

/** How a cluster differs from a healthy one of three nodes. */
interface Situation {
  readonly state?: ClusterState;
  readonly seen?: Seen;
  readonly group?: GroupView;
}

function evidenceOf({ state = openState(), seen = HEALTHY, group = raftGroup() }: Situation): Evidence {
  return { state, observations: policyInput(seen).observations, group, nameOf: (id) => `node ${id}` };
}

/** The verdict, and the hint that the operator gets with it. */
function verdictOn(situation: Situation): ServiceJson & { readonly hint: string | null } {
  const evidence = evidenceOf(situation);
  return { ...describeService(evidence), hint: availabilityHint(evidence) };
}

/** The command that the leader would propose for a cluster in `openState()`, if any. */
function decisionOn(seen: Seen): ReturnType<typeof decide>["command"] {
  return decide(openState(), policyInput(seen)).command;
}

// Whether clients can write

Deno.test("a healthy cluster of three nodes is writable with one spare node", async (t) => {
  const verdict = verdictOn({});

  assertEquals(verdict.code, "writable");
  assertEquals(verdict.spare_nodes, 1);
  assertStringIncludes(verdict.text, "Survives the loss of one node");
  await assertWording(t, verdict.text);
});

Deno.test("a lost quorum is reported with the unreachable nodes", async (t) => {
  const verdict = verdictOn({ group: raftGroup({ unreachable: [2, 3] }) });

  assertEquals(verdict.code, "no_quorum");
  assertEquals(verdict.writable, false);
  assertStringIncludes(verdict.text, "node 2, node 3 are unreachable");
  await assertWording(t, verdict.text);
});

Deno.test("a leader election is not reported as a lost quorum", async (t) => {
  const verdict = verdictOn({ group: { ...raftGroup({ unreachable: [1] }), hasLeader: false } });

  assertEquals(verdict.code, "no_leader");
  assertStringIncludes(verdict.text, "a Raft leader election is in progress");
  await assertWording(t, verdict.text);
});

const OUTAGES: readonly (Situation & { name: string; code: ServiceJson["code"] })[] = [
  { name: "before it has a database", state: EMPTY_STATE, code: "no_database" },
  { name: "while a failover selects the next primary", state: sealingState(), code: "no_primary" },
  { name: "while the selected node is being promoted", state: grantedState(), code: "no_primary" },
  {
    name: "if its primary rejects connections",
    seen: { 1: alive(primaryReport({ open: false })) },
    code: "no_primary",
  },
  { name: "if pgraft has exited on its primary", seen: { 1: JUST_EXITED }, code: "primary_unresponsive" },
  {
    name: "if no commit has succeeded for 3 s",
    seen: { ...HEALTHY, 1: alive(primaryReport(), { sinceCommitMs: 3000 }) },
    code: "primary_unresponsive",
  },
  { name: "if its primary reports as a standby", seen: { 1: alive(report(1)) }, code: "primary_unresponsive" },
  {
    name: "if its primary's report is of an earlier epoch",
    seen: { ...HEALTHY, 1: alive(primaryReport({ epoch: 0 })) },
    code: "primary_unresponsive",
  },
  {
    name: "if no standby can confirm a commit",
    seen: { 1: alive(primaryReport({ standbys: [] })) },
    code: "commits_blocked",
  },
];

for (const { name, code, ...situation } of OUTAGES) {
  Deno.test(`a cluster is not writable ${name}`, () => {
    const verdict = verdictOn(situation);

    assertEquals(verdict.code, code);
    assertEquals(verdict.writable, false);
  });
}

const LOGINS_REFUSED = `the rule "office" is wrong`;
const REFUSING_LOGINS = { ...HEALTHY, 1: alive({ ...primaryReport(), loginsRefused: LOGINS_REFUSED }) };

Deno.test("a primary where no client can log in is reported as not writable, with the cause", () => {
  const verdict = verdictOn({ seen: REFUSING_LOGINS });

  assertEquals(verdict.code, "logins_refused");
  assertEquals(verdict.writable, false);
  assertStringIncludes(verdict.text, LOGINS_REFUSED);
  assertStringIncludes(verdict.hint ?? "", "ctl config set");
});

Deno.test("a primary where no client can log in causes no failover", () => {
  const decision = decisionOn(REFUSING_LOGINS);

  assertEquals(decision, decisionOn(HEALTHY));
});

/** A primary whose test commits succeed, with the report that it would derive from this much free disk space. */
function primaryWithFreeBytes(freeBytes: number): Observation {
  const view = primaryTestView({ server: primaryServer({ standbys: streaming(2, 3) }) });
  const derived = reportOf(openState(), { ...view, health: { ...view.health, freeBytes } });
  return alive({ ...derived, boot: "b", sequence: 1 });
}

Deno.test("a primary whose disk is full is not writable, although its test commits succeed", () => {
  const verdict = verdictOn({ seen: { ...HEALTHY, 1: primaryWithFreeBytes(0) } });

  assertEquals(verdict.code, "disk_full");
  assertEquals(verdict.writable, false);
});

Deno.test("a primary with 2 MB of free disk space is still writable", () => {
  // A disk counts as full below 1 MB.
  const verdict = verdictOn({ seen: { ...HEALTHY, 1: primaryWithFreeBytes(2 * 1024 * 1024) } });

  assertEquals(verdict.writable, true);
});

// How many nodes may fail

/** A cluster of five in which only the primary and these standbys are up. */
function fiveNodes({ liveStandbys }: { liveStandbys: readonly number[] }): Situation {
  const standbys = [2, 3, 4, 5];
  const members = membersById(member(1), ...standbys.map((id) => member(id)));
  return {
    state: openState({ members, rules: commitsWaitFor({ count: 2, of: standbys }) }),
    seen: {
      1: alive(primaryReport({ standbys: streaming(...liveStandbys) })),
      ...Object.fromEntries(liveStandbys.map((id) => [id, alive(report(id))])),
    },
    group: raftGroup({ size: 5, unreachable: standbys.filter((id) => !liveStandbys.includes(id)) }),
  };
}

Deno.test("a cluster of five has two spare nodes, less those that are down", () => {
  // Both a Raft quorum and a commit need three nodes.
  assertEquals(verdictOn(fiveNodes({ liveStandbys: [2, 3, 4, 5] })).spare_nodes, 2);
  assertEquals(verdictOn(fiveNodes({ liveStandbys: [2, 3, 4] })).spare_nodes, 1);
  assertEquals(verdictOn(fiveNodes({ liveStandbys: [2, 3] })).spare_nodes, 0);
});

Deno.test("a primary that commits alone is writable, but not fault tolerant", async (t) => {
  const verdict = verdictOn({
    state: openState({ rules: commitsWaitFor({ count: 0, of: [] }) }),
    seen: { 1: alive(primaryReport({ standbys: [] })) },
    group: raftGroup({ unreachable: [2] }),
  });

  assertEquals(verdict.code, "not_fault_tolerant");
  assertEquals(verdict.writable, true);
  assertStringIncludes(verdict.text, "Writes may stop if a node is lost");
  await assertWording(t, verdict.text);
});

/** Two database nodes. The third voter is a witness, which has no PostgreSQL. */
const PAIR = openState({ members: membersById(member(1), member(2)), rules: commitsWaitFor({ count: 1, of: [2] }) });
const PRIMARY_OF_NODE_2 = primaryReport({ standbys: streaming(2) });
const ONLY_NODE_2_STREAMS = { 1: alive(PRIMARY_OF_NODE_2), 2: alive(report(2)) };

Deno.test("a pair with a witness has a spare node in mode quorum, where the primary may commit alone", () => {
  const verdict = verdictOn({ state: { ...PAIR, mode: "quorum" }, seen: ONLY_NODE_2_STREAMS });

  assertEquals(verdict.spare_nodes, 1);
});

Deno.test("a pair with a witness has no spare node in mode strict, where commits always need a standby", () => {
  const verdict = verdictOn({ state: { ...PAIR, mode: "strict" }, seen: ONLY_NODE_2_STREAMS });

  assertEquals(verdict.spare_nodes, 0);
});

const CUT_OFF_FROM_WITNESS = {
  standby: { ...ONLY_NODE_2_STREAMS, 2: alive(report(2, { unreachedNodes: [3] })) },
  primary: { ...ONLY_NODE_2_STREAMS, 1: alive({ ...PRIMARY_OF_NODE_2, unreachedNodes: [3] }) },
};

for (const [role, seen] of Object.entries(CUT_OFF_FROM_WITNESS)) {
  Deno.test(`a pair is not fault tolerant if its ${role} cannot reach the witness`, async (t) => {
    const verdict = verdictOn({ state: PAIR, seen });

    assertEquals(verdict.code, "not_fault_tolerant");
    assertEquals(verdict.spare_nodes, 0);
    assertStringIncludes(verdict.hint ?? "", "cannot reach node 3, and would have no quorum");
    await assertWording(t, verdict.hint);
  });
}

Deno.test("three database nodes have no spare node while only one standby streams", () => {
  // Unlike that of a pair, this primary may not commit alone.
  const state = openState({ rules: commitsWaitFor({ count: 1, of: [2] }) });

  const verdict = verdictOn({ state, seen: ONLY_NODE_2_STREAMS });

  assertEquals(verdict.spare_nodes, 0);
});

/** Node 3 is being cloned. A node is `counted` for commits once it has caught up for the first time. */
function cloningNode3({ counted, mode }: { counted: boolean; mode: ClusterState["mode"] }): Situation {
  return {
    state: { ...PAIR, mode, members: membersById(member(1), member(2), member(3, { counted })) },
    seen: { ...ONLY_NODE_2_STREAMS, 3: alive(report(3, { state: "cloning" })) },
  };
}

Deno.test("a new node that is being cloned serves a pair as a witness in mode quorum", () => {
  const verdict = verdictOn(cloningNode3({ counted: false, mode: "quorum" }));

  assertEquals(verdict.spare_nodes, 1);
});

Deno.test("a new node that is being cloned gives a pair no spare node in mode strict", () => {
  const verdict = verdictOn(cloningNode3({ counted: false, mode: "strict" }));

  assertEquals(verdict.spare_nodes, 0);
});

Deno.test("three database nodes have no spare node while one is cloned again", () => {
  const verdict = verdictOn(cloningNode3({ counted: true, mode: "quorum" }));

  assertEquals(verdict.spare_nodes, 0);
});

Deno.test("a cluster has no spare node while no standby may be promoted", async (t) => {
  const members = membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } }));

  const verdict = verdictOn({ state: openState({ members }) });

  assertEquals(verdict.spare_nodes, 0);
  assertStringIncludes(verdict.hint ?? "", "no standby could be promoted");
  await assertWording(t, verdict.hint);
});

// In a failover, the next primary may have to fetch WAL from the other standby, so it must be able to connect to it.
// A connection shows that for 4.5 s. `silentMs` is the age of the report.
const STANDBY_LINKS = [
  {
    name: "a cluster is fault tolerant if its standbys have connected to each other within 4.5 s",
    node3: alive(report(3, { connectedMs: { 2: 4000 } })),
    code: "writable",
    spareNodes: 1,
  },
  {
    name: "fault tolerance is unknown if a standby has not connected to the other yet",
    node3: alive(report(3, { connectedMs: {} })),
    code: "fault_tolerance_unknown",
    spareNodes: 0,
  },
  {
    name: "fault tolerance is unknown if a standby last connected to the other 5 s ago",
    node3: alive(report(3, { connectedMs: { 2: 5000 } })),
    code: "fault_tolerance_unknown",
    spareNodes: 0,
  },
  {
    name: "the age of a report adds to that of the connection between the standbys",
    node3: alive(report(3, { connectedMs: { 2: 4000 } }), { silentMs: 900 }),
    code: "fault_tolerance_unknown",
    spareNodes: 0,
  },
  {
    name: "a cluster is not fault tolerant if a standby keeps failing to connect to the other",
    node3: alive(report(3, { connectedMs: {}, unreachable: [2] })),
    code: "not_fault_tolerant",
    spareNodes: 0,
  },
];

for (const { name, node3, code, spareNodes } of STANDBY_LINKS) {
  Deno.test(name, () => {
    const verdict = verdictOn({ seen: { ...HEALTHY, 3: node3 } });

    assertEquals(verdict.code, code);
    assertEquals(verdict.spare_nodes, spareNodes);
  });
}

const NODE_3_IN_MAINTENANCE = openState({
  members: membersById(member(1), member(2), member(3, { maintenance: true })),
});

Deno.test("one standby that may be promoted is enough for a spare node", () => {
  const verdict = verdictOn({ state: NODE_3_IN_MAINTENANCE });

  assertEquals(verdict.spare_nodes, 1);
});

Deno.test("fault tolerance is unknown until the only promotable standby has connected to the other", () => {
  const seen = { ...HEALTHY, 2: alive(report(2, { connectedMs: {} })) };

  const verdict = verdictOn({ state: NODE_3_IN_MAINTENANCE, seen });

  assertEquals(verdict.code, "fault_tolerance_unknown");
});

Deno.test("a spare node needs no connections to or from a standby in another site", () => {
  const members = membersById(member(1), member(2), member(3), member(4, { site: "far", isRemote: true }));
  const seen = {
    ...HEALTHY,
    2: alive(report(2, { connectedMs: { 3: 0 } })),
    3: alive(report(3, { connectedMs: { 2: 0 } })),
    4: alive(report(4, { connectedMs: {} })),
  };

  const verdict = verdictOn({ state: openState({ members }), seen });

  assertEquals(verdict.spare_nodes, 1);
});

/** Node 3 cannot write its Raft log, and so cannot vote. */
const NODE_3_DISK_FULL: Situation = {
  group: { ...raftGroup(), voters: raftGroup().voters.map((voter) => ({ ...voter, isDiskFull: voter.id === 3 })) },
};

Deno.test("a cluster of three is not fault tolerant while a voter's disk is full", async (t) => {
  const verdict = verdictOn(NODE_3_DISK_FULL);

  assertEquals(verdict.code, "not_fault_tolerant");
  assertEquals(verdict.spare_nodes, 0);
  assertStringIncludes(verdict.hint ?? "", "node 3 could not vote, because its disk is full");
  await assertWording(t, verdict.hint);
});

Deno.test("while a voter's disk is full, only that voter may restart", () => {
  const evidence = evidenceOf(NODE_3_DISK_FULL);

  const refusalOfNode2 = whyNotRestart(evidence, 2);
  const refusalOfNode3 = whyNotRestart(evidence, 3);

  assert(refusalOfNode2 !== null);
  assertEquals(refusalOfNode3, null);
});

/** A healthy cluster, except that the certificate of node 2 has expired. Nodes are named by their bare IDs. */
const EXPIRED_CERTIFICATE: Evidence = { ...evidenceOf({}), nameOf: String, expiredMember: 2 };

Deno.test("a cluster has no spare node while a certificate has expired", async (t) => {
  const verdict = describeService(EXPIRED_CERTIFICATE);

  assertEquals(verdict.spare_nodes, 0);
  assertStringIncludes(verdict.text, "a certificate of 2 has expired");
  await assertWording(t, verdict.text);
});

Deno.test("an expired certificate blocks the restart of another node", async (t) => {
  const refusal = whyNotRestart(EXPIRED_CERTIFICATE, 3);

  assert(refusal !== null);
  assertStringIncludes(refusal, "Renew the expired certificate of 2 first");
  await assertWording(t, refusal);
});

// New connections to the primary that fail, while the existing ones work

/** Part of a standby's report: its new connections to the primary of epoch 1 fail. */
const CANNOT_CONNECT = { unreachablePrimary: 1 };
const NODE_2_CANNOT_CONNECT = { ...HEALTHY, 2: alive(report(2, CANNOT_CONNECT)) };

Deno.test("a node that cannot connect to the primary reports an outage", async (t) => {
  // `localId` is the node that gives the verdict.
  const verdict = verdictOn({ seen: NODE_2_CANNOT_CONNECT, group: { ...raftGroup(), localId: 2 } });

  assertEquals(verdict.code, "connections_failing");
  assertEquals(verdict.writable, false);
  assertStringIncludes(verdict.text, "New connections to the primary node 1 fail from node 2");
  await assertWording(t, verdict.text);
});

for (const [role, localId] of [["the primary", 1], ["the other standby", 3]] as const) {
  Deno.test(`${role} stays writable, but warns if a standby cannot connect to the primary`, async (t) => {
    const verdict = verdictOn({ seen: NODE_2_CANNOT_CONNECT, group: { ...raftGroup(), localId } });

    assertEquals(verdict.code, "connections_failing");
    assertEquals(verdict.writable, true);
    assertStringIncludes(verdict.text, "Writable on node 1, but new connections to it fail from node 2");
    await assertWording(t, verdict.text);
  });
}
