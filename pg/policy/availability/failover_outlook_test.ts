// Tests the prediction, shown to users during an outage, of whether and when a failover will start.
//
// By default, node 1 is the primary, and acknowledges a commit once node 2 or 3 has it. Node 2 is the Raft leader,
// which decides on failovers, and is also the node that predicts. A test lists what that node knows of each node, by
// ID. An agent is the pgraft process beside a PostgreSQL server, and a witness is a Raft voter without a database.
//
// `alive(report(id))` is a healthy standby, and `alive(primaryReport())` a healthy primary. A prediction of null means
// that the node shows none.

import { assert, assertEquals } from "@std/assert";
import { member, membersById, openState, rule, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  failed,
  policyInput,
  primaryReport,
  report,
  unheard,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { decide } from "../decide.ts";
import type { Observation } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";
import { type FailoverOutlook, predictFailover } from "./failover_outlook.ts";

type ObservedNodes = Readonly<Record<number, Observation>>;

/** The setting in `policyInput()`. Other durations in the tests are arbitrary, below or above it. */
const FAILOVER_TIMEOUT_MS = 5000;

const HEALTHY_STANDBYS = { 2: alive(report(2)), 3: alive(report(3)) };
/** Part of the report of a node whose Raft connection to the primary is down. */
const LOST_PRIMARY = { unreachedNodes: [1] };

/** Node 2 is the only standby, and commits wait for it. Node 3 is a witness. */
const WITH_WITNESS = openState({ members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
/** Node 4 is a read replica. */
const WITH_REPLICA = openState({
  members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }),
});

/** The prediction of the node `localId`. */
function outlookOf(
  nodes: ObservedNodes,
  { cluster = openState(), localId = 2, leaderId = 2 } = {},
): FailoverOutlook | null {
  const input = policyInput(nodes);
  const unreached = nodes[localId]?.report?.unreachedNodes ?? [];
  const voters = [1, 2, 3].map((id) => ({ id, isReached: !unreached.includes(id) }));
  return predictFailover(cluster, input, decide(cluster, input), { leaderId, voters, localId });
}

/** Whether the leader really starts a failover. */
function startsFailover(nodes: ObservedNodes): boolean {
  const { command } = decide(openState(), policyInput(nodes));
  if (command !== null) assertEquals(command.type, "attempt");
  return command !== null;
}

function unreachableFor(ms: number): Observation {
  return unheard("silent", ms);
}

function agentDownFor(ms: number): Observation {
  return unheard("gone", ms);
}

/** A standby that has received nothing from the primary for `forMs`. */
function cutOff(id: number, { forMs, ...patch }: { forMs: number } & Partial<AgentReport>): Observation {
  const following = { epoch: 1, upstream: 1, streaming: false, silentMs: forMs, refused: false, unreachedMs: forMs };
  return alive(report(id, { following, ...patch }));
}

/** Faults of the primary that cause a failover after failover_timeout, by how long they have lasted. */
const TIMED_FAULTS: Readonly<Record<string, (forMs: number) => ObservedNodes>> = {
  "a lost machine": (forMs) => ({
    1: unreachableFor(forMs),
    2: cutOff(2, { forMs, ...LOST_PRIMARY }),
    3: cutOff(3, { forMs, ...LOST_PRIMARY }),
  }),
  "a dead agent": (forMs) => ({ 1: agentDownFor(forMs), ...HEALTHY_STANDBYS }),
  "a blocked port": (forMs) => ({ 1: alive(primaryReport()), 2: cutOff(2, { forMs }), 3: cutOff(3, { forMs }) }),
};

for (const [fault, nodesAfter] of Object.entries(TIMED_FAULTS)) {
  Deno.test(`the failover for ${fault} is predicted for when failover_timeout expires`, () => {
    const outlook = outlookOf(nodesAfter(2000));

    assert(outlook && "inMs" in outlook);
    assertEquals(outlook.inMs, FAILOVER_TIMEOUT_MS - 2000);
  });

  Deno.test(`the failover for ${fault} starts at the predicted time`, () => {
    assertEquals(startsFailover(nodesAfter(FAILOVER_TIMEOUT_MS - 1)), false);
    assertEquals(startsFailover(nodesAfter(FAILOVER_TIMEOUT_MS)), true);
    assertEquals(outlookOf(nodesAfter(FAILOVER_TIMEOUT_MS)), { kind: "starting" });
  });
}

Deno.test("the failover for a stalled primary counts from its last commit", () => {
  const nodes = { 1: alive(primaryReport({ isStalled: true }), { sinceCommitMs: 4000 }), ...HEALTHY_STANDBYS };

  assertEquals(outlookOf(nodes), { kind: "due", inMs: FAILOVER_TIMEOUT_MS - 4000 });
});

Deno.test("the failover for a full disk is due from the first report, if the standbys have space", () => {
  const nodes = {
    1: alive(primaryReport({ isDiskFull: true })),
    2: alive(report(2, { hasRoom: true })),
    3: alive(report(3, { hasRoom: true })),
  };

  assertEquals(outlookOf(nodes), { kind: "due", inMs: FAILOVER_TIMEOUT_MS });
});

Deno.test("the failover for a full disk counts down although the primary still commits", () => {
  const nodes = {
    1: alive(primaryReport({ isDiskFull: true }, { hasSystemError: true, systemErrorMs: 3000 }), { sinceCommitMs: 0 }),
    2: alive(report(2, { hasSystemError: false })),
    3: alive(report(3, { hasSystemError: false })),
  };

  assertEquals(outlookOf(nodes), { kind: "due", inMs: FAILOVER_TIMEOUT_MS - 3000 });
});

Deno.test("a primary without connected standbys may fail over only until failover_timeout has passed", () => {
  // The standbys report nothing wrong, as they do until they have tried to reconnect.
  const recently = { 1: alive(primaryReport({ standbys: [] }), { sinceCommitMs: 2000 }), ...HEALTHY_STANDBYS };
  const tooLong = { 1: alive(primaryReport({ standbys: [] }), { sinceCommitMs: 6000 }), ...HEALTHY_STANDBYS };

  assertEquals(outlookOf(recently), { kind: "due_unless_reconnected", inMs: FAILOVER_TIMEOUT_MS - 2000 });
  // "not_failed": this is no fault for which a primary is replaced.
  assertEquals(outlookOf(tooLong), { kind: "none", why: "not_failed" });
});

const PRIMARY_UNREACHABLE = { 1: unreachableFor(2000), 2: cutOff(2, { forMs: 2000 }), 3: cutOff(3, { forMs: 2000 }) };

Deno.test("no failover is predicted while failover is paused", () => {
  const cluster = openState({ paused: true });

  assertEquals(outlookOf(PRIMARY_UNREACHABLE, { cluster }), { kind: "none", why: "paused" });
});

Deno.test("no failover is predicted if a standby that is down may have the only copy of a commit", () => {
  // "uncovered": the reachable nodes may lack acknowledged commits.
  const nodes = { ...PRIMARY_UNREACHABLE, 3: agentDownFor(2000) };

  assertEquals(outlookOf(nodes), { kind: "none", why: "uncovered" });
});

Deno.test("no failover is predicted with asynchronous replication, where the standbys may lack commits", () => {
  const cluster = openState({ mode: "off", rules: [rule([], 0)] });

  assertEquals(outlookOf(PRIMARY_UNREACHABLE, { cluster }), { kind: "none", why: "uncovered" });
});

Deno.test("no failover is predicted if all standbys have the nofailover tag", () => {
  const tags = { nofailover: true };
  const cluster = openState({ members: membersById(member(1), member(2, { tags }), member(3, { tags })) });
  const primaryStalled = { 1: alive(primaryReport({ isStalled: true })), ...HEALTHY_STANDBYS };

  assertEquals(outlookOf(PRIMARY_UNREACHABLE, { cluster }), { kind: "none", why: "no_successor" });
  assertEquals(outlookOf(primaryStalled, { cluster }), { kind: "none", why: "no_successor" });
});

Deno.test("no failover is predicted if the primary's agent was stopped on purpose", () => {
  const cluster = openState({ members: membersById(member(1, { away: true }), member(2), member(3)) });
  const nodes = { 1: agentDownFor(9000), ...HEALTHY_STANDBYS };

  assertEquals(outlookOf(nodes, { cluster }), { kind: "none", why: "away" });
});

Deno.test("no failover is predicted if the primary will continue without its only standby", () => {
  // "degrades": the primary stops waiting for the standby, and commits alone.
  const nodes = { 1: alive(primaryReport()), 2: cutOff(2, { forMs: 2000 }) };

  assertEquals(outlookOf(nodes, { cluster: WITH_WITNESS }), { kind: "none", why: "degrades" });
});

Deno.test("no failover is predicted for a full disk if no standby reports free space", () => {
  // Neither standby sets `hasRoom`.
  const nodes = { 1: alive(primaryReport({ isDiskFull: true })), ...HEALTHY_STANDBYS };

  assertEquals(outlookOf(nodes), { kind: "none", why: "not_failed" });
});

const PRIMARY_CRASHED = { 1: alive(report(1, failed("postmaster_exited"))), ...HEALTHY_STANDBYS };

Deno.test("a crash starts a failover at once", () => {
  assertEquals(outlookOf(PRIMARY_CRASHED), { kind: "starting" });
});

Deno.test("a failover that has started is blocked until enough nodes have reported the end of their WAL", () => {
  // No node has reported it yet.
  const failingOver = sealingState();

  assertEquals(outlookOf(PRIMARY_CRASHED, { cluster: failingOver }), { kind: "blocked" });
});

Deno.test("nothing is predicted for a crash while failover is paused, because the primary is restarted", () => {
  assertEquals(outlookOf(PRIMARY_CRASHED, { cluster: openState({ paused: true }) }), null);
});

Deno.test("a witness does not rule out a failover while the leader is cut off from the primary", () => {
  const nodes = { 1: alive(primaryReport({ standbys: [] })), 2: cutOff(2, { forMs: 2000, ...LOST_PRIMARY }) };

  assertEquals(outlookOf(nodes, { cluster: WITH_WITNESS, localId: 3 }), { kind: "leader_cut_off" });
});

Deno.test("a witness rules out a failover if the leader has lost only its WAL stream from the primary", () => {
  const nodes = { 1: alive(primaryReport({ standbys: [] })), 2: cutOff(2, { forMs: 2000 }) };

  assertEquals(outlookOf(nodes, { cluster: WITH_WITNESS, localId: 3 }), { kind: "none", why: "degrades" });
});

Deno.test("a read replica does not rule out a failover while the leader is cut off from the primary", () => {
  const nodes = { 1: alive(primaryReport()), 2: alive(report(2, LOST_PRIMARY)), 3: alive(report(3, LOST_PRIMARY)) };

  assertEquals(outlookOf(nodes, { cluster: WITH_REPLICA, localId: 4 }), { kind: "leader_cut_off" });
});

Deno.test("the standbys predict a failover although a read replica still reaches the primary", () => {
  const nodes = {
    1: unreachableFor(4000),
    2: cutOff(2, { forMs: 4000, ...LOST_PRIMARY }),
    3: cutOff(3, { forMs: 4000, ...LOST_PRIMARY }),
    4: alive(report(4)),
  };

  for (const localId of [2, 3]) {
    assertEquals(outlookOf(nodes, { cluster: WITH_REPLICA, localId }), {
      kind: "due",
      inMs: FAILOVER_TIMEOUT_MS - 4000,
    });
  }
});

const ONLY_NODE_3_REACHES_PRIMARY = {
  1: unreachableFor(9000),
  2: cutOff(2, { forMs: 9000, ...LOST_PRIMARY }),
  3: alive(report(3)),
};

Deno.test("a follower that has lost the primary rules out a failover if the leader still reaches it", () => {
  assertEquals(outlookOf(ONLY_NODE_3_REACHES_PRIMARY, { leaderId: 3 }), { kind: "none", why: "reached_by_others" });
});

Deno.test("a leader that has lost the primary starts a failover although a follower still reaches it", () => {
  assertEquals(outlookOf(ONLY_NODE_3_REACHES_PRIMARY, { leaderId: 2 }), { kind: "starting" });
  assertEquals(startsFailover(ONLY_NODE_3_REACHES_PRIMARY), true);
});

Deno.test("a follower rules out a failover for lack of a standby only if the leader has lost that standby too", () => {
  const seenByReplica = {
    1: unreachableFor(2000),
    3: unreachableFor(9000),
    4: cutOff(4, { forMs: 2000, unreachedNodes: [1, 3] }),
  };
  const leaderReachesNode3 = { ...seenByReplica, 2: cutOff(2, { forMs: 2000, unreachedNodes: [1] }) };
  const leaderLostNode3 = { ...seenByReplica, 2: cutOff(2, { forMs: 2000, unreachedNodes: [1, 3] }) };

  // Without node 3, a commit may be missing. A leader that reaches it knows more, so the replica predicts nothing.
  assertEquals(outlookOf(leaderReachesNode3, { cluster: WITH_REPLICA, localId: 4 }), null);
  assertEquals(outlookOf(leaderLostNode3, { cluster: WITH_REPLICA, localId: 4 }), { kind: "none", why: "uncovered" });
});

Deno.test("a follower predicts nothing if the leader is a witness, which sends no reports", () => {
  const nodes = { 1: unreachableFor(9000), 2: cutOff(2, { forMs: 9000, ...LOST_PRIMARY }) };

  assertEquals(outlookOf(nodes, { cluster: WITH_WITNESS, leaderId: 3 }), null);
});
