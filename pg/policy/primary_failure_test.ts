import { assertEquals } from "@std/assert";
import {
  grantedState,
  member,
  membersById,
  openState,
  rule,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  commandTypeOf,
  failed,
  policyInput,
  primaryReport,
  report,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import { assessPrimary } from "./primary_failure.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { FollowReport } from "./report/replication.ts";

const FLOWS: FollowReport = { epoch: 1, upstream: 1, streaming: true, silentMs: 10, refused: false, unreachedMs: 0 };
const SILENT: FollowReport = { ...FLOWS, silentMs: 5000 };
const REFUSED: FollowReport = { ...FLOWS, streaming: false, refused: true };

function standbys(two: FollowReport | null, three = two): Record<number, Observation> {
  return { 2: alive(report(2, { following: two })), 3: alive(report(3, { following: three })) };
}

function kindOf(observations: Record<number, Observation>, state = openState(), phaseMs = 10_000): string {
  const found = assessPrimary(state, policyInput(observations, { phaseMs }));
  return found.kind === "lost" ? found.reason : found.kind;
}

Deno.test("the primary's own agent reports its failure (R7 a)", () => {
  const told = (patch: Partial<AgentReport>): string =>
    kindOf({ 1: alive(primaryReport({}, patch)), ...standbys(FLOWS) });
  assertEquals(told({}), "fine");
  assertEquals(told(failed("postmaster_exited", 1)), "postmaster_exited");
  assertEquals(told(failed("disk_full", 1)), "disk_full");
  // What it told of another epoch says nothing of this one (R10).
  assertEquals(told(failed("postmaster_exited", 2)), "fine");
});

Deno.test("a primary whose directory is gone or replaced is lost, and one that has not reported is not (R7 a)", () => {
  const told = (told: AgentReport | null): string => kindOf({ 1: alive(told), ...standbys(FLOWS) });
  assertEquals(told(null), "watch");
  assertEquals(told(report(1, { pledge: 0, incarnation: null })), "watch");
  assertEquals(told(report(1, { state: "starting", incarnation: null })), "watch");
  assertEquals(told(report(1, { incarnation: 11 })), "postmaster_exited");
  assertEquals(told(report(1, { incarnation: null })), "postmaster_exited");
  const empty = report(1, { pledge: 0, incarnation: null, state: "stopped", ...failed("postmaster_exited") });
  assertEquals(told(empty), "postmaster_exited");
});

Deno.test("a primary whose agent is gone is lost when its WAL has stopped too (R7 b)", () => {
  const cases = [
    { agent: "gone", ms: 5, two: REFUSED, three: REFUSED, is: "node_down" },
    { agent: "gone", ms: 5, two: FLOWS, three: REFUSED, is: "watch" },
    { agent: "gone", ms: 5, two: FLOWS, three: FLOWS, is: "watch" },
    { agent: "gone", ms: 5, two: SILENT, three: REFUSED, is: "node_down" },
    { agent: "gone", ms: 5, two: SILENT, three: SILENT, is: "watch" },
    { agent: "silent", ms: 1000, two: REFUSED, three: REFUSED, is: "node_down" },
    { agent: "silent", ms: 4999, two: SILENT, three: SILENT, is: "watch" },
    { agent: "silent", ms: 5000, two: SILENT, three: SILENT, is: "node_unreachable" },
    { agent: "silent", ms: 4999, two: SILENT, three: FLOWS, is: "watch" },
    // Cut, but the port still answers: nothing has been silent for long enough.
    { agent: "gone", ms: 5, two: { ...REFUSED, refused: false }, three: REFUSED, is: "watch" },
  ] as const;
  for (const { agent, ms, two, three, is } of cases) {
    const seen = { 1: unheard(agent, ms), ...standbys(two, three) };
    assertEquals(kindOf(seen), is, JSON.stringify({ agent, ms, two, three }));
  }
});

Deno.test("a report's age is added to the silence that it reports (R7 b)", () => {
  const seen = (id: number, silentMs: number): Observation =>
    alive(report(id, { following: { ...FLOWS, silentMs: 4600 } }), { silentMs });
  const all = (ms: number): Record<number, Observation> => ({
    1: unheard("silent", 5500),
    2: seen(2, 400),
    3: seen(3, ms),
  });
  assertEquals(kindOf(all(400)), "node_unreachable");
  assertEquals(kindOf(all(399)), "watch");
});

Deno.test("a primary whose agent stays gone is lost after the grace period, although WAL flows (R7 c)", () => {
  const seen = (ms: number): Record<number, Observation> => ({ 1: unheard("gone", ms), ...standbys(FLOWS) });
  assertEquals(kindOf(seen(4999)), "watch");
  assertEquals(kindOf(seen(5000)), "agent_down");
  // A new process at its place gets its time to start.
  const returning = { ...unheard("gone", 9000), absentMs: 4999 };
  assertEquals(kindOf({ ...seen(0), 1: returning }), "watch");
  // Seen by nobody, the log tells nothing.
  const unanswered = { 1: unheard("gone", 4999), ...standbys(null) };
  assertEquals(kindOf(unanswered), "watch");
});

Deno.test("a primary whose agent was stopped on purpose is lost only when its WAL stops (R8)", () => {
  const state = openState({ members: membersById(member(1, { away: true }), member(2), member(3)) });
  assertEquals(kindOf({ 1: unheard("gone", 9000), ...standbys(FLOWS) }, state), "watch");
  assertEquals(kindOf({ 1: unheard("gone", 9000), ...standbys(REFUSED) }, state), "node_down");
});

Deno.test("streaming from the primary of another epoch is no evidence (R7 b)", () => {
  const old = { ...REFUSED, epoch: 0 };
  assertEquals(kindOf({ 1: unheard("gone", 5), ...standbys(old, REFUSED) }), "node_down");
  const flows = { ...FLOWS, epoch: 0 };
  assertEquals(kindOf({ 1: unheard("gone", 5), ...standbys(flows, REFUSED) }), "node_down");
  assertEquals(kindOf({ 1: unheard("gone", 5), ...standbys(old, old) }), "watch");
});

Deno.test("a primary is not deposed if the others can't replace it without losing commits (R2, R6)", () => {
  const gone = { 1: unheard("gone", 9000), ...standbys(REFUSED) };
  const one = { ...gone, 3: unheard("gone", 9000, report(3)) };
  assertEquals(kindOf(one), "watch");
  const other = { ...gone, 3: alive(report(3, { incarnation: 31 })) };
  assertEquals(kindOf(other), "watch");
  const none = { ...gone, 3: alive(report(3, { position: null })) };
  assertEquals(kindOf(none), "watch");
  // k = 0: nobody but the primary covers it.
  assertEquals(kindOf(gone, openState({ rules: [rule([], 0)] })), "watch");
  assertEquals(kindOf(gone), "node_down");
});

Deno.test("a winner that has not opened is replaced at once if it is down, and after failover_timeout if it is unreachable (R21)", () => {
  const state = grantedState({ grants: grantedState().grants.map((one) => ({ ...one, promoted: false })) });
  const others = { 1: alive(report(1)), 3: alive(report(3)) };
  assertEquals(kindOf({ ...others, 2: unheard("gone", 5) }, state), "node_down");
  assertEquals(kindOf({ ...others, 2: unheard("silent", 4999) }, state), "watch");
  assertEquals(kindOf({ ...others, 2: unheard("silent", 5000) }, state), "node_unreachable");
  assertEquals(kindOf({ 3: alive(report(3)), 2: unheard("gone", 5) }, state), "watch");
});

Deno.test("mode off replaces a primary only if its agent is there to seal it (R30)", () => {
  const state = openState({ mode: "off", rules: [rule([], 0)] });
  for (const stream of [REFUSED, SILENT, FLOWS, null]) {
    assertEquals(kindOf({ 1: unheard("gone", 900_000), ...standbys(stream) }, state), "watch");
  }
  for (const reason of ["postmaster_exited", "postmaster_hung"] as const) {
    assertEquals(kindOf({ 1: alive(primaryReport({}, failed(reason))), ...standbys(SILENT) }, state), reason);
  }
});

Deno.test("a leader that has not heard of the primary waits as long as for a silent one (R10)", () => {
  assertEquals(kindOf(standbys(SILENT), openState(), 4999), "watch");
  assertEquals(kindOf(standbys(SILENT), openState(), 5000), "node_unreachable");
});

Deno.test("a lost primary starts one attempt on the next epoch (R10, R11)", () => {
  const seen = { 1: unheard("gone", 5), ...standbys(REFUSED) };
  assertEquals(decide(openState(), policyInput(seen)).command, {
    type: "attempt",
    epoch: 2,
    expected: { kind: "open", epoch: 1 },
    attempt: { kind: "automatic" },
    reason: "node_down",
    detail: { kind: "wal_stopped", member: 1, isGone: true },
    lostAtMs: 49_995,
    atMs: 50_000,
  });
  assertEquals(commandTypeOf(decide(sealingState(), policyInput(seen))), null);
});

Deno.test("an attempt counts on who can't have acknowledged in the epoch, and needs somebody with data (R2, R6)", () => {
  const gone = { 1: unheard("gone", 5) };
  const blank = (id: number, followed: number): Observation =>
    alive(report(id, { position: null, followed, following: REFUSED }));
  const last = alive(report(3, { following: REFUSED }));
  const kindWith = (two: Observation, three: Observation): string => kindOf({ ...gone, 2: two, 3: three });
  assertEquals(kindWith(blank(2, 0), last), "node_down");
  assertEquals(kindWith(blank(2, 1), last), "watch");
  assertEquals(kindWith(blank(2, 0), blank(3, 0)), "watch");
});

Deno.test("a pause begins no attempt, and says so (R33)", () => {
  const seen = { 1: unheard("gone", 5), ...standbys(REFUSED) };
  const { command, findings } = decide(openState({ paused: true }), policyInput(seen));
  assertEquals(command, null);
  assertEquals(findings.map(({ kind }) => kind), ["lost", "paused"]);
});

Deno.test("there is no primary to lose while members seal", () => {
  assertEquals(kindOf({}, sealingState()), "fine");
});

const SLOW = primaryReport({}, failed("postmaster_hung", 1));

Deno.test("a slow primary is stopped only if somebody can take over (R39)", () => {
  const kindWith = (state: ClusterState, third: Observation): string =>
    assessPrimary(state, policyInput({ 1: alive(SLOW), 2: alive(report(2)), 3: third })).kind;
  const barred = membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } }));
  assertEquals(kindWith(openState(), alive(report(3))), "lost");
  assertEquals(kindWith(openState(), unheard("gone", 5000)), "watch");
  assertEquals(kindWith(openState({ members: barred }), alive(report(3))), "watch");
  assertEquals(kindWith(openState({ rules: [rule([], 0)] }), alive(report(3))), "watch");
});

Deno.test("a primary that too few standbys reach is replaced, later if it is starved (R39, R40)", () => {
  const cutOff = (id: number, unreachedMs: number): Observation =>
    alive(report(id, { following: { ...FLOWS, streaming: false, unreachedMs } }));
  const kindAt = (second: number, third: number): string =>
    assessPrimary(openState(), policyInput({ 1: alive(primaryReport()), 2: cutOff(2, second), 3: cutOff(3, third) }))
      .kind;
  assertEquals([kindAt(5000, 9000), kindAt(4999, 9000), kindAt(0, 9000)], ["lost", "fine", "fine"]);
  // A primary that waits for a processor gets more time, but not for ever.
  const starvedAt = (ms: number, cpuWaitMs: number): string =>
    assessPrimary(
      openState(),
      policyInput({ 1: alive(primaryReport({}, { cpuWaitMs })), 2: cutOff(2, ms), 3: cutOff(3, ms) }),
    ).kind;
  assertEquals([starvedAt(13_999, 300), starvedAt(14_000, 300), starvedAt(85_000, 60_000)], ["fine", "lost", "lost"]);
});

Deno.test("during a pause a stopped primary restarts only if it still has its data (R33)", () => {
  for (const lost of ["postmaster_exited", "restart"] as const) {
    const commandFor = (patch: Partial<AgentReport>): string | undefined =>
      decide(
        openState({ paused: true }),
        policyInput({ 1: alive(primaryReport({}, { ...failed(lost), ...patch })), ...standbys(REFUSED) }, {
          phaseMs: 10_000,
        }),
      ).command?.type;
    assertEquals([commandFor({}), commandFor({ incarnation: null })], ["attempt", undefined]);
  }
});

Deno.test("a standby with a system error is no successor, so a shared cause starts no failover (R9)", () => {
  const failing = alive(primaryReport({}, failed("system_error")));
  const broken = (id: number): Observation => alive(report(id, { hasSystemError: true }));
  assertEquals(kindOf({ 1: failing, 2: broken(2), 3: alive(report(3, { hasSystemError: false })) }), "system_error");
  assertEquals(kindOf({ 1: failing, 2: broken(2), 3: alive(report(3)) }), "watch", "it has not been checked");
  assertEquals(kindOf({ 1: failing, 2: broken(2), 3: broken(3) }), "watch");
});

Deno.test("an unreachable primary stays if no standby may be promoted (R39)", () => {
  const members = membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } }));
  assertEquals(kindOf({ 1: unheard("silent", 9000), ...standbys(SILENT) }, openState({ members })), "watch");
});

Deno.test("downtime runs from the last evidence that a commit could succeed", () => {
  const input = policyInput({ 1: alive(SLOW, { sinceCommitMs: 7000 }), ...standbys(FLOWS) });
  const { command } = decide(openState(), input);
  assertEquals(command?.type === "attempt" && command.atMs - command.lostAtMs, 7000);
});

Deno.test("a read replica's refused connection does not prove that the primary is down (R52)", () => {
  const state = openState({ members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }) });
  const seen = { 1: unheard("silent", 2000), ...standbys(SILENT), 4: alive(report(4, { following: REFUSED })) };
  assertEquals(kindOf(seen, state), "watch");
});
