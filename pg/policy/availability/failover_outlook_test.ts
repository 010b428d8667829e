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

type Seen = Readonly<Record<number, Observation>>;

function outlookOf(seen: Seen, state: ClusterState = openState()): FailoverOutlook | null {
  const input = policyInput(seen);
  // The node that asks is node 2, and is connected to those that its report does not list.
  const unreached = seen[2]?.report?.unreachedNodes ?? [];
  const voters = [1, 2, 3].map((id) => ({ id, isReached: !unreached.includes(id) }));
  return predictFailover(state, input, decide(state, input), { hasLeader: true, voters, localId: 2 });
}

/** A standby that has received nothing from the primary for some time. */
function cutOff(id: number, ms: number, patch: Partial<AgentReport> = {}): Observation {
  const following = { epoch: 1, upstream: 1, streaming: false, silentMs: ms, refused: false, unreachedMs: ms };
  return alive(report(id, { following, ...patch }));
}

const STANDBYS = { 2: alive(report(2)), 3: alive(report(3)) };

/** The faults that last until a timeout, by how long they have lasted. The tests' `failover_timeout` is 5 s. */
const TIMED_FAULTS: Readonly<Record<string, (ms: number) => Seen>> = {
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
  const roomy = { 2: alive(report(2, { hasRoom: true })), 3: alive(report(3, { hasRoom: true })) };
  const full = (others: Partial<AgentReport>): Seen => ({
    1: alive(primaryReport({ isDiskFull: true }, others)),
    ...roomy,
  });
  assertEquals(outlookOf(full({})), { kind: "due", inMs: 5000 });
  const checked = { 2: alive(report(2, { hasSystemError: false })), 3: alive(report(3, { hasSystemError: false })) };
  assertEquals(outlookOf({ ...full({ hasSystemError: true, systemErrorMs: 3000 }), ...checked }), {
    kind: "due",
    inMs: 2000,
  });
});

Deno.test("a failover is not ruled out while commits wait for standbys that have yet to try reconnecting", () => {
  const waiting = (sinceCommitMs: number): Seen => ({
    1: alive(primaryReport({ standbys: [] }), { sinceCommitMs }),
    ...STANDBYS,
  });
  assertEquals(outlookOf(waiting(2000)), { kind: "due_unless_reconnected", inMs: 3000 });
  assertEquals(outlookOf(waiting(6000)), { kind: "none", why: "not_failed" });
});

Deno.test("an outage that no failover will end says why", () => {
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
    [
      "reached_by_others",
      { ...STANDBYS, 1: unheard("silent", 9000), 2: cutOff(2, 9000, { unreachedNodes: [1] }) },
      openState(),
    ],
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
