// Tests failure detection. The Raft leader's verdict on the primary is "fine", "watch" (suspect, but not replaced), or
// the reason for a failover.
//
// Node 1 is the primary of epoch 1 (an epoch is the term of one primary). Each commit waits for one of its standbys,
// nodes 2 and 3. Every node has an agent, the process that manages its PostgreSQL, and `alive(report)` is a node whose
// agent reports. An incarnation is the ID of a data directory: node 1 is registered with 10, and node 3 with 30.

import { assert, assertEquals } from "@std/assert";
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
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import { assessPrimary } from "./primary_failure.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { FollowReport } from "./report/replication.ts";

const FAILOVER_TIMEOUT_MS = 5000;

// What a standby reports about its replication stream from node 1.
const STREAMING: FollowReport = {
  epoch: 1,
  upstream: 1,
  streaming: true,
  silentMs: 10,
  refused: false,
  unreachedMs: 0,
};
const SILENT: FollowReport = { ...STREAMING, silentMs: FAILOVER_TIMEOUT_MS };
const REFUSED: FollowReport = { ...STREAMING, streaming: false, refused: true };

/** A cluster whose commits wait for no standby. */
const ASYNCHRONOUS = openState({ rules: [rule([], 0)] });

const NO_PROMOTABLE_STANDBY = openState({
  members: membersById(member(1), member(2, { maintenance: true }), member(3, { tags: { nofailover: true } })),
});

/** A node whose agent's port refuses connections, by default since a moment ago. */
function agentExited({ agoMs } = { agoMs: 5 }): Observation {
  return unheard("gone", agoMs);
}

/** A node whose agent does not answer. */
function agentSilent({ forMs }: { forMs: number }): Observation {
  return unheard("silent", forMs);
}

/** Standbys 2 and 3 with these streams, by default the same. Null is a standby without an upstream. */
function standbys(second: FollowReport | null, third = second): Record<number, Observation> {
  return { 2: alive(report(2, { following: second })), 3: alive(report(3, { following: third })) };
}

function verdictOf(nodes: Record<number, Observation>, state = openState(), { phaseMs } = { phaseMs: 10_000 }): string {
  const assessment = assessPrimary(state, policyInput(nodes, { phaseMs }));
  return assessment.kind === "lost" ? assessment.reason : assessment.kind;
}

/** The verdict when the primary's agent is alive with this report, and both standbys stream. */
function verdictOnReport(latest: AgentReport | null): string {
  return verdictOf({ 1: alive(latest), ...standbys(STREAMING) });
}

Deno.test("a primary that reports no failure is fine (R7 a)", () => {
  assertEquals(verdictOnReport(primaryReport()), "fine");
});

Deno.test("a primary is replaced for the failure that its agent reports (R7 a)", () => {
  assertEquals(verdictOnReport(primaryReport({}, failed("postmaster_exited"))), "postmaster_exited");
  assertEquals(verdictOnReport(primaryReport({}, failed("disk_full"))), "disk_full");
});

Deno.test("a failure that is reported for another epoch is ignored (R10)", () => {
  const otherEpoch = 2;

  assertEquals(verdictOnReport(primaryReport({}, failed("postmaster_exited", otherEpoch))), "fine");
});

Deno.test("a primary whose data directory is missing or replaced counts as exited (R7 a)", () => {
  assertEquals(verdictOnReport(report(1, { incarnation: null })), "postmaster_exited");
  assertEquals(verdictOnReport(report(1, { incarnation: 11 })), "postmaster_exited");
});

Deno.test("a primary stays until its agent has made a conclusive report (R7 a)", () => {
  assertEquals(verdictOnReport(null), "watch");
  assertEquals(verdictOnReport(report(1, { incarnation: null, state: "starting" })), "watch");
  // `pledge` is the newest epoch that the agent has saved, so this report may predate epoch 1.
  assertEquals(verdictOnReport(report(1, { incarnation: null, pledge: 0 })), "watch");
});

Deno.test("a wiped primary is replaced if its agent reports a failure (R7 a)", () => {
  const wiped = report(1, { pledge: 0, incarnation: null, state: "stopped", ...failed("postmaster_exited") });

  assertEquals(verdictOnReport(wiped), "postmaster_exited");
});

Deno.test("a primary without an agent is replaced at once if its port refuses the standbys (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(REFUSED) }), "node_down");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: 1000 }), ...standbys(REFUSED) }), "node_down");
});

Deno.test("one refused standby is enough if the other receives nothing (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(SILENT, REFUSED) }), "node_down");
});

Deno.test("a primary without an agent stays while any standby receives its WAL (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(STREAMING) }), "watch");
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(STREAMING, REFUSED) }), "watch");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: 4999 }), ...standbys(SILENT, STREAMING) }), "watch");
});

Deno.test("a primary without an agent stays if a stream has only just ended without a refusal (R7 b)", () => {
  const justEnded = { ...STREAMING, streaming: false };

  assertEquals(verdictOf({ 1: agentExited(), ...standbys(justEnded, REFUSED) }), "watch");
});

Deno.test("a silent primary is replaced once its agent has been absent for failover_timeout (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(SILENT) }), "watch");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS - 1 }), ...standbys(SILENT) }), "watch");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS }), ...standbys(SILENT) }), "node_unreachable");
});

Deno.test("a report's age is added to the silence that it reports (R7 b)", () => {
  const following = { ...STREAMING, silentMs: FAILOVER_TIMEOUT_MS - 400 };
  const reportAged = (id: number, ms: number) => alive(report(id, { following }), { silentMs: ms });
  const others = { 1: agentSilent({ forMs: 5500 }), 2: reportAged(2, 400) };

  assertEquals(verdictOf({ ...others, 3: reportAged(3, 399) }), "watch");
  assertEquals(verdictOf({ ...others, 3: reportAged(3, 400) }), "node_unreachable");
});

Deno.test("a stream of another epoch does not keep a primary from being replaced (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...STREAMING, epoch: 0 }, REFUSED) }), "node_down");
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...REFUSED, epoch: 0 }, REFUSED) }), "node_down");
});

Deno.test("a refusal in another epoch does not prove that the primary is down (R7 b)", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...REFUSED, epoch: 0 }) }), "watch");
});

Deno.test("a read replica's refused connection does not prove that the primary is down (R52)", () => {
  const state = openState({ members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }) });
  const nodes = { 1: agentSilent({ forMs: 2000 }), ...standbys(SILENT), 4: alive(report(4, { following: REFUSED })) };

  assertEquals(verdictOf(nodes, state), "watch");
});

Deno.test("a primary that still sends WAL is replaced once its agent has been down for 5 s (R7 c)", () => {
  assertEquals(verdictOf({ 1: agentExited({ agoMs: 4999 }), ...standbys(STREAMING) }), "watch");
  assertEquals(verdictOf({ 1: agentExited({ agoMs: 5000 }), ...standbys(STREAMING) }), "agent_down");
});

Deno.test("an agent's 5 s of grace start again when it is seen restarting (R7 c)", () => {
  const restarted = { ...agentExited({ agoMs: 9000 }), absentMs: 4999 };

  assertEquals(verdictOf({ 1: restarted, ...standbys(STREAMING) }), "watch");
});

Deno.test("an agent gets its 5 s of grace even if no standby follows its primary (R7 c)", () => {
  assertEquals(verdictOf({ 1: agentExited({ agoMs: 4999 }), ...standbys(null) }), "watch");
});

Deno.test("a primary whose agent was stopped on purpose is replaced only when its WAL stops (R8)", () => {
  const state = openState({ members: membersById(member(1, { away: true }), member(2), member(3)) });

  assertEquals(verdictOf({ 1: agentExited({ agoMs: 9000 }), ...standbys(STREAMING) }, state), "watch");
  assertEquals(verdictOf({ 1: agentExited({ agoMs: 9000 }), ...standbys(REFUSED) }, state), "node_down");
});

Deno.test("a new leader without any report from the primary waits for failover_timeout (R10)", () => {
  assertEquals(verdictOf(standbys(SILENT), openState(), { phaseMs: FAILOVER_TIMEOUT_MS - 1 }), "watch");
  assertEquals(verdictOf(standbys(SILENT), openState(), { phaseMs: FAILOVER_TIMEOUT_MS }), "node_unreachable");
});

const PRIMARY_DOWN = { 1: agentExited({ agoMs: 9000 }), ...standbys(REFUSED) };

Deno.test("a primary that is down is replaced only if the WAL of both standbys is available (R2)", () => {
  const standbyDown = unheard("gone", 9000, report(3));
  const standbyReplaced = alive(report(3, { incarnation: 31 }));
  const standbyWithoutPosition = alive(report(3, { position: null }));

  assertEquals(verdictOf(PRIMARY_DOWN), "node_down");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyDown }), "watch");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyReplaced }), "watch");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyWithoutPosition }), "watch");
});

Deno.test("a primary that is down is not replaced if its commits waited for no standby (R6)", () => {
  assertEquals(verdictOf(PRIMARY_DOWN, ASYNCHRONOUS), "watch");
});

/** A standby without a WAL position, as during a rewind. It has confirmed no commit after the epoch `followed`. */
function rebuilding(id: number, { followed }: { followed: number }): Observation {
  return alive(report(id, { position: null, followed, following: REFUSED }));
}

Deno.test("a standby without a WAL position allows a failover only if it never followed the epoch (R2)", () => {
  const nodes = { 1: agentExited(), ...standbys(REFUSED) };

  assertEquals(verdictOf({ ...nodes, 2: rebuilding(2, { followed: 0 }) }), "node_down");
  assertEquals(verdictOf({ ...nodes, 2: rebuilding(2, { followed: 1 }) }), "watch");
});

Deno.test("a primary is not replaced while no standby has a WAL position (R6)", () => {
  const nodes = { 1: agentExited(), 2: rebuilding(2, { followed: 0 }), 3: rebuilding(3, { followed: 0 }) };

  assertEquals(verdictOf(nodes), "watch");
});

Deno.test("an unreachable primary stays if no standby may be promoted (R39)", () => {
  assertEquals(verdictOf({ 1: agentSilent({ forMs: 9000 }), ...standbys(SILENT) }, NO_PROMOTABLE_STANDBY), "watch");
});

/** Node 2 has won a failover, but is not promoted yet. */
const TAKEOVER = grantedState({ grants: grantedState().grants.map((grant) => ({ ...grant, promoted: false })) });
const LOSERS = { 1: alive(report(1)), 3: alive(report(3)) };

Deno.test("the winner of a failover is replaced at once if its agent exits (R21)", () => {
  assertEquals(verdictOf({ ...LOSERS, 2: agentExited() }, TAKEOVER), "node_down");
});

Deno.test("the winner of a failover is replaced after failover_timeout if its agent is silent (R21)", () => {
  assertEquals(verdictOf({ ...LOSERS, 2: agentSilent({ forMs: FAILOVER_TIMEOUT_MS - 1 }) }, TAKEOVER), "watch");
  assertEquals(verdictOf({ ...LOSERS, 2: agentSilent({ forMs: FAILOVER_TIMEOUT_MS }) }, TAKEOVER), "node_unreachable");
});

Deno.test("the winner of a failover is not replaced if the one remaining node may lack commits (R21)", () => {
  assertEquals(verdictOf({ 2: agentExited(), 3: alive(report(3)) }, TAKEOVER), "watch");
});

const MODE_OFF = { ...ASYNCHRONOUS, mode: "off" } as const;

Deno.test("synchronous mode off never replaces a primary whose agent is down (R30)", () => {
  for (const stream of [REFUSED, SILENT, STREAMING, null]) {
    assertEquals(verdictOf({ 1: agentExited({ agoMs: 900_000 }), ...standbys(stream) }, MODE_OFF), "watch");
  }
});

Deno.test("synchronous mode off replaces a primary whose agent reports a failure (R30)", () => {
  for (const reason of ["postmaster_exited", "postmaster_hung"] as const) {
    assertEquals(verdictOf({ 1: alive(primaryReport({}, failed(reason))), ...standbys(SILENT) }, MODE_OFF), reason);
  }
});

const HUNG = primaryReport({}, failed("postmaster_hung"));

Deno.test("a hung primary is replaced only if a standby can take over without loss (R39)", () => {
  const nodes = { 1: alive(HUNG), ...standbys(STREAMING) };

  assertEquals(verdictOf(nodes), "postmaster_hung");
  assertEquals(verdictOf({ ...nodes, 3: agentExited({ agoMs: 5000 }) }), "watch");
  assertEquals(verdictOf(nodes, NO_PROMOTABLE_STANDBY), "watch");
  assertEquals(verdictOf(nodes, ASYNCHRONOUS), "watch");
});

/** The stream of a standby that has been unable to connect for this long. */
function cutOffFor(unreachedMs: number): FollowReport {
  return { ...STREAMING, streaming: false, unreachedMs };
}

Deno.test("a healthy primary is replaced once no standby has reached it for failover_timeout (R39, R40)", () => {
  const primary = alive(primaryReport());
  const longCutOff = cutOffFor(9000);

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(0), longCutOff) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(FAILOVER_TIMEOUT_MS - 1), longCutOff) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(FAILOVER_TIMEOUT_MS), longCutOff) }), "unreachable");
});

Deno.test("a primary that no standby reaches gets 9 s longer if it waits 300 ms for the CPU (R40)", () => {
  const primary = alive(primaryReport({}, { cpuWaitMs: 300 }));
  const limitMs = FAILOVER_TIMEOUT_MS + 9000;

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(limitMs - 1)) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(limitMs)) }), "unreachable");
});

Deno.test("a primary that no standby reaches is replaced within 85 s, however long it waits for the CPU (R40)", () => {
  const primary = alive(primaryReport({}, { cpuWaitMs: 60_000 }));

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(85_000)) }), "unreachable");
});

Deno.test("a primary with a system error is replaced only by a standby that is known to have none (R9)", () => {
  const others = { 1: alive(primaryReport({}, failed("system_error"))), 2: alive(report(2, { hasSystemError: true })) };

  assertEquals(verdictOf({ ...others, 3: alive(report(3, { hasSystemError: false })) }), "system_error");
  assertEquals(verdictOf({ ...others, 3: alive(report(3, { hasSystemError: true })) }), "watch");
  assertEquals(verdictOf({ ...others, 3: alive(report(3)) }), "watch", "node 3 has not been checked");
});

Deno.test("decide() starts a failover to the next epoch when the primary is down (R10, R11)", () => {
  const input = policyInput({ 1: agentExited({ agoMs: 5 }), ...standbys(REFUSED) }, { wallMs: 50_000 });

  const { command } = decide(openState(), input);

  assertEquals(command, {
    type: "attempt",
    epoch: 2,
    expected: { kind: "open", epoch: 1 },
    attempt: { kind: "automatic" },
    reason: "node_down",
    detail: { kind: "wal_stopped", member: 1, isGone: true },
    lostAtMs: 49_995,
    atMs: 50_000,
  });
});

Deno.test("decide() starts no second failover while one is running (R10)", () => {
  const input = policyInput({ 1: agentExited(), ...standbys(REFUSED) });

  assertEquals(commandTypeOf(decide(sealingState(), input)), null);
});

Deno.test("there is no primary to lose while a failover is choosing the next one", () => {
  assertEquals(verdictOf({}, sealingState()), "fine");
});

Deno.test("decide() counts downtime from the last evidence that a commit could succeed", () => {
  const input = policyInput({ 1: alive(HUNG, { sinceCommitMs: 7000 }), ...standbys(STREAMING) });

  const { command } = decide(openState(), input);

  assert(command?.type === "attempt");
  assertEquals(command.lostAtMs, command.atMs - 7000);
});

Deno.test("decide() only reports a lost primary while failover is paused (R33)", () => {
  const input = policyInput({ 1: agentExited(), ...standbys(REFUSED) });

  const { command, findings } = decide(openState({ paused: true }), input);

  assertEquals(command, null);
  assertEquals(findings.map(({ kind }) => kind), ["lost", "paused"]);
});

Deno.test("decide() restarts a stopped primary while failover is paused only if it still has its data (R33)", () => {
  const commandFor = (latest: AgentReport) =>
    commandTypeOf(decide(openState({ paused: true }), policyInput({ 1: alive(latest), ...standbys(REFUSED) })));

  for (const reason of ["postmaster_exited", "restart"] as const) {
    const stopped = primaryReport({}, failed(reason));

    assertEquals(commandFor(stopped), "attempt");
    assertEquals(commandFor({ ...stopped, incarnation: null }), null);
  }
});
