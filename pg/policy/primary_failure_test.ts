// Tests failure detection. The leader's verdict on the primary is "fine", "watch" (suspect, but not replaced), or the
// reason for a failover.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. `rule(standbys, k)`
// is a sync rule. `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited
// ("gone") or has been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch,
// seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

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

const STREAMING: FollowReport = {
  epoch: 1,
  upstream: 1,
  streaming: true,
  silentMs: 10,
  refused: false,
  unreachedMs: 0,
};
const SILENT: FollowReport = { ...STREAMING, silentMs: 5000 };
const REFUSED: FollowReport = { ...STREAMING, streaming: false, refused: true };

/** Standbys 2 and 3, with the given states of their replication streams. */
function standbys(second: FollowReport | null, third = second): Record<number, Observation> {
  return { 2: alive(report(2, { following: second })), 3: alive(report(3, { following: third })) };
}

function verdictOf(observations: Record<number, Observation>, state = openState(), phaseMs = 10_000): string {
  const assessment = assessPrimary(state, policyInput(observations, { phaseMs }));
  return assessment.kind === "lost" ? assessment.reason : assessment.kind;
}

Deno.test("the primary's own agent reports its failure (R7 a)", () => {
  const verdictFor = (patch: Partial<AgentReport>): string =>
    verdictOf({ 1: alive(primaryReport({}, patch)), ...standbys(STREAMING) });
  assertEquals(verdictFor({}), "fine");
  assertEquals(verdictFor(failed("postmaster_exited", 1)), "postmaster_exited");
  assertEquals(verdictFor(failed("disk_full", 1)), "disk_full");
  // A failure reported for another epoch does not count for this one (R10).
  assertEquals(verdictFor(failed("postmaster_exited", 2)), "fine");
});

Deno.test("a primary whose directory is gone or replaced is lost, and one that has not reported is not (R7 a)", () => {
  const verdictFor = (latest: AgentReport | null): string => verdictOf({ 1: alive(latest), ...standbys(STREAMING) });
  assertEquals(verdictFor(null), "watch");
  assertEquals(verdictFor(report(1, { pledge: 0, incarnation: null })), "watch");
  assertEquals(verdictFor(report(1, { state: "starting", incarnation: null })), "watch");
  assertEquals(verdictFor(report(1, { incarnation: 11 })), "postmaster_exited");
  assertEquals(verdictFor(report(1, { incarnation: null })), "postmaster_exited");

  const empty = report(1, { pledge: 0, incarnation: null, state: "stopped", ...failed("postmaster_exited") });
  assertEquals(verdictFor(empty), "postmaster_exited");
});

Deno.test("a primary whose agent is down is lost once its WAL stream has stopped too (R7 b)", () => {
  const cases = [
    { agent: "gone", ms: 5, second: REFUSED, third: REFUSED, expected: "node_down" },
    { agent: "gone", ms: 5, second: STREAMING, third: REFUSED, expected: "watch" },
    { agent: "gone", ms: 5, second: STREAMING, third: STREAMING, expected: "watch" },
    { agent: "gone", ms: 5, second: SILENT, third: REFUSED, expected: "node_down" },
    { agent: "gone", ms: 5, second: SILENT, third: SILENT, expected: "watch" },
    { agent: "silent", ms: 1000, second: REFUSED, third: REFUSED, expected: "node_down" },
    { agent: "silent", ms: 4999, second: SILENT, third: SILENT, expected: "watch" },
    { agent: "silent", ms: 5000, second: SILENT, third: SILENT, expected: "node_unreachable" },
    { agent: "silent", ms: 4999, second: SILENT, third: STREAMING, expected: "watch" },
    // Node 2's stream has ended but its connection is not refused, and no timeout has passed.
    { agent: "gone", ms: 5, second: { ...REFUSED, refused: false }, third: REFUSED, expected: "watch" },
  ] as const;

  for (const { agent, ms, second, third, expected } of cases) {
    const seen = { 1: unheard(agent, ms), ...standbys(second, third) };
    assertEquals(verdictOf(seen), expected, JSON.stringify({ agent, ms, second, third }));
  }
});

Deno.test("a report's age is added to the silence that it reports (R7 b)", () => {
  const seen = (id: number, silentMs: number): Observation =>
    alive(report(id, { following: { ...STREAMING, silentMs: 4600 } }), { silentMs });
  const all = (ms: number): Record<number, Observation> => ({
    1: unheard("silent", 5500),
    2: seen(2, 400),
    3: seen(3, ms),
  });

  // The standbys reported 4600 ms of silence, so a report that is 400 ms old reaches the timeout.
  assertEquals(verdictOf(all(400)), "node_unreachable");
  assertEquals(verdictOf(all(399)), "watch");
});

Deno.test("a primary whose agent stays down is lost after the grace period, although it streams WAL (R7 c)", () => {
  const seen = (ms: number): Record<number, Observation> => ({ 1: unheard("gone", ms), ...standbys(STREAMING) });
  assertEquals(verdictOf(seen(4999)), "watch");
  assertEquals(verdictOf(seen(5000)), "agent_down");

  // A restarted agent gets a new grace period.
  const returning = { ...unheard("gone", 9000), absentMs: 4999 };
  assertEquals(verdictOf({ ...seen(0), 1: returning }), "watch");

  // Without reports about the streams, the grace period applies as well.
  const unanswered = { 1: unheard("gone", 4999), ...standbys(null) };
  assertEquals(verdictOf(unanswered), "watch");
});

Deno.test("a primary whose agent was stopped on purpose is lost only when its WAL stops (R8)", () => {
  const state = openState({ members: membersById(member(1, { away: true }), member(2), member(3)) });
  assertEquals(verdictOf({ 1: unheard("gone", 9000), ...standbys(STREAMING) }, state), "watch");
  assertEquals(verdictOf({ 1: unheard("gone", 9000), ...standbys(REFUSED) }, state), "node_down");
});

Deno.test("streaming from the primary of another epoch is no evidence (R7 b)", () => {
  const old = { ...REFUSED, epoch: 0 };
  assertEquals(verdictOf({ 1: unheard("gone", 5), ...standbys(old, REFUSED) }), "node_down");

  const flows = { ...STREAMING, epoch: 0 };
  assertEquals(verdictOf({ 1: unheard("gone", 5), ...standbys(flows, REFUSED) }), "node_down");
  assertEquals(verdictOf({ 1: unheard("gone", 5), ...standbys(old, old) }), "watch");
});

Deno.test("a primary is not replaced if that could lose commits (R2, R6)", () => {
  const primaryDown = { 1: unheard("gone", 9000), ...standbys(REFUSED) };
  const single = { ...primaryDown, 3: unheard("gone", 9000, report(3)) };

  assertEquals(verdictOf(single), "watch");

  const other = { ...primaryDown, 3: alive(report(3, { incarnation: 31 })) };
  assertEquals(verdictOf(other), "watch");

  const none = { ...primaryDown, 3: alive(report(3, { position: null })) };
  assertEquals(verdictOf(none), "watch");
  // k = 0: nobody but the primary covers it.
  assertEquals(verdictOf(primaryDown, openState({ rules: [rule([], 0)] })), "watch");
  assertEquals(verdictOf(primaryDown), "node_down");
});

Deno.test("a winner that has not opened is replaced at once if it is down, and after failover_timeout if it is unreachable (R21)", () => {
  const state = grantedState({ grants: grantedState().grants.map((single) => ({ ...single, promoted: false })) });
  const others = { 1: alive(report(1)), 3: alive(report(3)) };

  assertEquals(verdictOf({ ...others, 2: unheard("gone", 5) }, state), "node_down");
  assertEquals(verdictOf({ ...others, 2: unheard("silent", 4999) }, state), "watch");
  assertEquals(verdictOf({ ...others, 2: unheard("silent", 5000) }, state), "node_unreachable");
  assertEquals(verdictOf({ 3: alive(report(3)), 2: unheard("gone", 5) }, state), "watch");
});

Deno.test("mode off replaces a primary only if its agent is there to seal it (R30)", () => {
  const state = openState({ mode: "off", rules: [rule([], 0)] });
  for (const stream of [REFUSED, SILENT, STREAMING, null]) {
    assertEquals(verdictOf({ 1: unheard("gone", 900_000), ...standbys(stream) }, state), "watch");
  }
  for (const reason of ["postmaster_exited", "postmaster_hung"] as const) {
    assertEquals(verdictOf({ 1: alive(primaryReport({}, failed(reason))), ...standbys(SILENT) }, state), reason);
  }
});

Deno.test("a leader without any report from the primary waits for failover_timeout (R10)", () => {
  assertEquals(verdictOf(standbys(SILENT), openState(), 4999), "watch");
  assertEquals(verdictOf(standbys(SILENT), openState(), 5000), "node_unreachable");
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

Deno.test("a standby without a WAL position allows a failover only if it never followed the epoch and another has data (R2, R6)", () => {
  const primaryDown = { 1: unheard("gone", 5) };
  const withoutPosition = (id: number, followed: number): Observation =>
    alive(report(id, { position: null, followed, following: REFUSED }));
  const last = alive(report(3, { following: REFUSED }));
  const kindWith = (second: Observation, third: Observation): string =>
    verdictOf({ ...primaryDown, 2: second, 3: third });

  assertEquals(kindWith(withoutPosition(2, 0), last), "node_down");
  assertEquals(kindWith(withoutPosition(2, 1), last), "watch");
  assertEquals(kindWith(withoutPosition(2, 0), withoutPosition(3, 0)), "watch");
});

Deno.test("no failover starts while failover is paused, and a finding reports that (R33)", () => {
  const seen = { 1: unheard("gone", 5), ...standbys(REFUSED) };
  const { command, findings } = decide(openState({ paused: true }), policyInput(seen));

  assertEquals(command, null);
  assertEquals(findings.map(({ kind }) => kind), ["lost", "paused"]);
});

Deno.test("there is no primary to lose while members seal", () => {
  assertEquals(verdictOf({}, sealingState()), "fine");
});

const HUNG = primaryReport({}, failed("postmaster_hung", 1));

Deno.test("a slow primary is stopped only if somebody can take over (R39)", () => {
  const kindWith = (state: ClusterState, third: Observation): string =>
    assessPrimary(state, policyInput({ 1: alive(HUNG), 2: alive(report(2)), 3: third })).kind;
  const barred = membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } }));

  assertEquals(kindWith(openState(), alive(report(3))), "lost");
  assertEquals(kindWith(openState(), unheard("gone", 5000)), "watch");
  assertEquals(kindWith(openState({ members: barred }), alive(report(3))), "watch");
  assertEquals(kindWith(openState({ rules: [rule([], 0)] }), alive(report(3))), "watch");
});

Deno.test("a primary that too few standbys reach is replaced, later if it is short of CPU time (R39, R40)", () => {
  const cutOff = (id: number, unreachedMs: number): Observation =>
    alive(report(id, { following: { ...STREAMING, streaming: false, unreachedMs } }));
  const kindAt = (second: number, third: number): string =>
    assessPrimary(openState(), policyInput({ 1: alive(primaryReport()), 2: cutOff(2, second), 3: cutOff(3, third) }))
      .kind;

  assertEquals([kindAt(5000, 9000), kindAt(4999, 9000), kindAt(0, 9000)], ["lost", "fine", "fine"]);

  // CPU waits on the primary extend the timeout, up to a limit.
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

  assertEquals(verdictOf({ 1: failing, 2: broken(2), 3: alive(report(3, { hasSystemError: false })) }), "system_error");
  assertEquals(verdictOf({ 1: failing, 2: broken(2), 3: alive(report(3)) }), "watch", "it has not been checked");
  assertEquals(verdictOf({ 1: failing, 2: broken(2), 3: broken(3) }), "watch");
});

Deno.test("an unreachable primary stays if no standby may be promoted (R39)", () => {
  const members = membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } }));
  assertEquals(verdictOf({ 1: unheard("silent", 9000), ...standbys(SILENT) }, openState({ members })), "watch");
});

Deno.test("downtime runs from the last evidence that a commit could succeed", () => {
  const input = policyInput({ 1: alive(HUNG, { sinceCommitMs: 7000 }), ...standbys(STREAMING) });
  const { command } = decide(openState(), input);

  assertEquals(command?.type === "attempt" && command.atMs - command.lostAtMs, 7000);
});

Deno.test("a read replica's refused connection does not prove that the primary is down (R52)", () => {
  const state = openState({ members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }) });
  const seen = { 1: unheard("silent", 2000), ...standbys(SILENT), 4: alive(report(4, { following: REFUSED })) };

  assertEquals(verdictOf(seen, state), "watch");
});
