// Tests the prediction, shown to users during an outage, of whether and when a failover will start.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3. `rule(standbys, k)` is a sync rule.
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { member, membersById, openState, rule, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  failed,
  policyInput,
  primaryReport,
  report,
  unheard,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../../cluster/mod.ts";
import { decide } from "../decide.ts";
import type { Observation } from "../decision.ts";
import type { AgentReport } from "../report/agent_report.ts";
import { type FailoverOutlook, predictFailover } from "./failover_outlook.ts";

type ObservedNodes = Readonly<Record<number, Observation>>;

/** The outlook on one node. By default that is node 2, as the Raft leader. */
function outlookOf(
  seen: ObservedNodes,
  state: ClusterState = openState(),
  { localId, leaderId } = { localId: 2, leaderId: 2 },
): FailoverOutlook | null {
  const input = policyInput(seen);
  // The node that asks is connected to those that its report does not list.
  const unreached = seen[localId]?.report?.unreachedNodes ?? [];
  const voters = [1, 2, 3].map((id) => ({ id, isReached: !unreached.includes(id) }));
  return predictFailover(state, input, decide(state, input), { leaderId, voters, localId });
}

/** A standby that has received nothing from the primary for some time. */
function cutOff(id: number, ms: number, patch: Partial<AgentReport> = {}): Observation {
  const following = { epoch: 1, upstream: 1, streaming: false, silentMs: ms, refused: false, unreachedMs: ms };
  return alive(report(id, { following, ...patch }));
}

const STANDBYS = { 2: alive(report(2)), 3: alive(report(3)) };

/** The faults that last until a timeout, by how long they have lasted. The tests' `failover_timeout` is 5 s. */
const TIMED_FAULTS: Readonly<Record<string, (ms: number) => ObservedNodes>> = {
  "a lost machine": (ms) => ({
    1: unheard("silent", ms),
    2: cutOff(2, ms, { unreachedNodes: [1] }),
    3: cutOff(3, ms, { unreachedNodes: [1] }),
  }),
  "a dead agent": (ms) => ({ 1: unheard("gone", ms), ...STANDBYS }),
  "a blocked port": (ms) => ({ 1: alive(primaryReport()), 2: cutOff(2, ms), 3: cutOff(3, ms) }),
};

Deno.test("the predicted time of a failover is when the policy starts it", () => {
  for (const [name, seenAfter] of Object.entries(TIMED_FAULTS)) {
    const outlook = outlookOf(seenAfter(2000));
    assertEquals(outlook && "inMs" in outlook && outlook.inMs, 3000, name);
    assertEquals(decide(openState(), policyInput(seenAfter(4999))).command, null, name);
    assertEquals(decide(openState(), policyInput(seenAfter(5000))).command?.type, "attempt", name);
    assertEquals(outlookOf(seenAfter(5000)), { kind: "starting" }, name);
  }
});

Deno.test("a stalled primary's failover is due a timeout after its last commit", () => {
  const stalled = alive(primaryReport({ isStalled: true }), { sinceCommitMs: 4000 });
  assertEquals(outlookOf({ 1: stalled, ...STANDBYS }), { kind: "due", inMs: 1000 });
});

Deno.test("a failover for a full disk is due from the first report, and counts down although test commits succeed", () => {
  const withDiskSpace = { 2: alive(report(2, { hasRoom: true })), 3: alive(report(3, { hasRoom: true })) };
  const full = (others: Partial<AgentReport>): ObservedNodes => ({
    1: alive(primaryReport({ isDiskFull: true }, others)),
    ...withDiskSpace,
  });

  assertEquals(outlookOf(full({})), { kind: "due", inMs: 5000 });

  const checked = { 2: alive(report(2, { hasSystemError: false })), 3: alive(report(3, { hasSystemError: false })) };
  assertEquals(outlookOf({ ...full({ hasSystemError: true, systemErrorMs: 3000 }), ...checked }), {
    kind: "due",
    inMs: 2000,
  });
});

Deno.test("a failover is not ruled out while commits wait for standbys that have yet to try reconnecting", () => {
  const waiting = (sinceCommitMs: number): ObservedNodes => ({
    1: alive(primaryReport({ standbys: [] }), { sinceCommitMs }),
    ...STANDBYS,
  });

  assertEquals(outlookOf(waiting(2000)), { kind: "due_unless_reconnected", inMs: 3000 });
  assertEquals(outlookOf(waiting(6000)), { kind: "none", why: "not_failed" });
});

Deno.test("an outage that no failover will end is reported with the reason", () => {
  const lost = { 1: unheard("silent", 2000), 2: cutOff(2, 2000), 3: cutOff(3, 2000) };
  const tagged = membersById(member(1), ...[2, 3].map((id) => member(id, { tags: { nofailover: true } })));
  const pair = openState({ members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const away = openState({ members: membersById({ ...member(1), away: true }, member(2), member(3)) });
  const cases = [
    ["paused", lost, openState({ paused: true })],
    ["uncovered", { ...lost, 3: unheard("gone", 2000) }, openState()],
    ["uncovered", lost, openState({ mode: "off", rules: [rule([], 0)] })],
    ["no_successor", lost, openState({ members: tagged })],
    ["no_successor", { 1: alive(primaryReport({ isStalled: true })), ...STANDBYS }, openState({ members: tagged })],
    ["away", { 1: unheard("gone", 9000), ...STANDBYS }, away],
    ["degrades", { 1: alive(primaryReport()), 2: cutOff(2, 2000) }, pair],
    ["not_failed", { 1: alive(primaryReport({ isDiskFull: true })), ...STANDBYS }, openState()],
  ] as const;

  for (const [why, seen, state] of cases) assertEquals(outlookOf(seen, state), { kind: "none", why });
});

Deno.test("a crash starts a failover at once, which is blocked until enough nodes have sealed", () => {
  const crashed = { 1: alive(report(1, failed("postmaster_exited"))), ...STANDBYS };
  assertEquals(outlookOf(crashed), { kind: "starting" });
  assertEquals(outlookOf(crashed, sealingState()), { kind: "blocked" });
  // During a pause, the primary is restarted instead.
  assertEquals(outlookOf(crashed, openState({ paused: true })), null);
});

/** Node 4 is a read replica. */
const WITH_REPLICA = openState({
  members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }),
});
const LOST_PRIMARY = { unreachedNodes: [1] };

Deno.test("a witness does not rule out a failover while the leader is cut off from the primary", () => {
  const pair = openState({ members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const linkFailed = { 1: alive(primaryReport({ standbys: [] })), 2: cutOff(2, 2000, LOST_PRIMARY) };
  const portBlocked = { ...linkFailed, 2: cutOff(2, 2000) };
  const witness = { localId: 3, leaderId: 2 };

  assertEquals(outlookOf(linkFailed, pair, witness), { kind: "leader_cut_off" });
  assertEquals(outlookOf(portBlocked, pair, witness), { kind: "none", why: "degrades" });
});

Deno.test("a read replica does not rule out a failover while the leader is cut off from the primary", () => {
  const seen = { 1: alive(primaryReport()), 2: alive(report(2, LOST_PRIMARY)), 3: alive(report(3, LOST_PRIMARY)) };

  assertEquals(outlookOf(seen, WITH_REPLICA, { localId: 4, leaderId: 2 }), { kind: "leader_cut_off" });
});

Deno.test("the voters predict a failover although a read replica still reaches the primary", () => {
  const seen = {
    1: unheard("silent", 4000),
    2: cutOff(2, 4000, LOST_PRIMARY),
    3: cutOff(3, 4000, LOST_PRIMARY),
    4: alive(report(4)),
  };

  for (const localId of [2, 3]) {
    assertEquals(outlookOf(seen, WITH_REPLICA, { localId, leaderId: 2 }), { kind: "due", inMs: 1000 });
  }
});

Deno.test("another node's link to the primary rules out a failover only if that node is the leader", () => {
  const seen = { 1: unheard("silent", 9000), 2: cutOff(2, 9000, LOST_PRIMARY), 3: alive(report(3)) };

  assertEquals(outlookOf(seen, openState(), { localId: 2, leaderId: 3 }), { kind: "none", why: "reached_by_others" });
  assertEquals(decide(openState(), policyInput(seen)).command?.type, "attempt");
  assertEquals(outlookOf(seen, openState(), { localId: 2, leaderId: 2 }), { kind: "starting" });
});

Deno.test("a follower does not rule out a failover for lack of a standby that the leader reaches", () => {
  const seenByLeader = (unreachedNodes: number[]): ObservedNodes => ({
    1: unheard("silent", 2000),
    2: cutOff(2, 2000, { unreachedNodes }),
    3: unheard("silent", 9000),
    4: cutOff(4, 2000, { unreachedNodes: [1, 3] }),
  });
  const replica = { localId: 4, leaderId: 2 };

  assertEquals(outlookOf(seenByLeader([1]), WITH_REPLICA, replica), null);
  assertEquals(outlookOf(seenByLeader([1, 3]), WITH_REPLICA, replica), { kind: "none", why: "uncovered" });
});

Deno.test("a follower predicts nothing under a leader that sends no reports, such as a witness", () => {
  const pair = openState({ members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const seen = { 1: unheard("silent", 9000), 2: cutOff(2, 9000, LOST_PRIMARY) };

  assertEquals(outlookOf(seen, pair, { localId: 2, leaderId: 3 }), null);
});
