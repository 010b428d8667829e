// Tests failure detection. The Raft leader's verdict on the primary is "fine", "watch" (suspect, but not replaced), or
// the reason for a failover.
//
// Node 1 is the primary of epoch 1 (an epoch is the term of one primary). Each commit waits for one of its standbys,
// nodes 2 and 3. Every node has an agent, the process that manages its PostgreSQL, and `alive(report)` is a node whose
// agent reports. An incarnation is the ID of a data directory: node 1 is registered with 10, and node 3 with 30.
//
// Numbers such as R7 refer to the rules in docs/internals/rules.md.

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

/** How long PostgreSQL may run without its agent, which may be restarting. */
const AGENT_GRACE_MS = 5000;

/** Any time well beyond both limits. */
const LONG_MS = 9000;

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

/** Standbys 2 and 3 with these streams, by default the same. Null is a standby without an upstream. */
function standbys(second: FollowReport | null, third = second): Record<number, Observation> {
  return { 2: alive(report(2, { following: second })), 3: alive(report(3, { following: third })) };
}

/** The verdict on the primary, given what the leader knows of each node. */
function verdictOf(nodes: Record<number, Observation>, state = openState(), { phaseMs } = { phaseMs: 10_000 }): string {
  const assessment = assessPrimary(state, policyInput(nodes, { phaseMs }));
  return assessment.kind === "lost" ? assessment.reason : assessment.kind;
}

// R7 (a): a failure that the primary's own agent reports counts at once.

Deno.test("a primary that reports no failure is fine", () => {
  assertEquals(verdictOnReport(primaryReport()), "fine");
});

Deno.test("a primary is replaced for the failure that its agent reports", () => {
  assertEquals(verdictOnReport(primaryReport({}, failed("postmaster_exited"))), "postmaster_exited");
  assertEquals(verdictOnReport(primaryReport({}, failed("disk_full"))), "disk_full");
});

// R10: a delayed report must not cause a decision.
Deno.test("a failure that is reported for another epoch is ignored", () => {
  const otherEpoch = 2;

  assertEquals(verdictOnReport(primaryReport({}, failed("postmaster_exited", otherEpoch))), "fine");
});

Deno.test("a primary whose data directory is missing or replaced counts as exited", () => {
  assertEquals(verdictOnReport(report(1, { incarnation: null })), "postmaster_exited");
  assertEquals(verdictOnReport(report(1, { incarnation: 11 })), "postmaster_exited", "10 is registered");
});

Deno.test("a primary stays until its agent has made a conclusive report", () => {
  assertEquals(verdictOnReport(null), "watch");
  assertEquals(verdictOnReport(report(1, { incarnation: null, state: "starting" })), "watch");
  // `pledge` is the newest epoch that the agent has saved, so this report may predate epoch 1.
  assertEquals(verdictOnReport(report(1, { incarnation: null, pledge: 0 })), "watch");
});

Deno.test("a wiped primary is replaced if its agent reports a failure", () => {
  const wiped = report(1, { pledge: 0, incarnation: null, state: "stopped", ...failed("postmaster_exited") });

  assertEquals(verdictOnReport(wiped), "postmaster_exited");
});

// R7 (b): without an agent or WAL, a refused connection is proof, while silence counts only after `failover_timeout`.

Deno.test("a primary without an agent is replaced at once if its port refuses the standbys", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(REFUSED) }), "node_down");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS / 5 }), ...standbys(REFUSED) }), "node_down");
});

Deno.test("one refused standby is enough if the other receives nothing", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(SILENT, REFUSED) }), "node_down");
});

Deno.test("a primary without an agent stays while any standby receives its WAL", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(STREAMING) }), "watch");
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(STREAMING, REFUSED) }), "watch");
  assertEquals(
    verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS - 1 }), ...standbys(SILENT, STREAMING) }),
    "watch",
  );
});

Deno.test("a primary without an agent stays if a stream has only just ended without a refusal", () => {
  const justEnded = { ...STREAMING, streaming: false };

  assertEquals(verdictOf({ 1: agentExited(), ...standbys(justEnded, REFUSED) }), "watch");
});

Deno.test("a silent primary is replaced once its agent has been absent for failover_timeout", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys(SILENT) }), "watch");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS - 1 }), ...standbys(SILENT) }), "watch");
  assertEquals(verdictOf({ 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS }), ...standbys(SILENT) }), "node_unreachable");
});

Deno.test("a report's age is added to the silence that it reports", () => {
  const following = { ...STREAMING, silentMs: FAILOVER_TIMEOUT_MS - 400 };
  const reportAged = (id: number, ms: number) => alive(report(id, { following }), { silentMs: ms });
  const others = { 1: agentSilent({ forMs: FAILOVER_TIMEOUT_MS + 500 }), 2: reportAged(2, 400) };

  assertEquals(verdictOf({ ...others, 3: reportAged(3, 399) }), "watch");
  assertEquals(verdictOf({ ...others, 3: reportAged(3, 400) }), "node_unreachable");
});

Deno.test("a stream of another epoch does not keep a primary from being replaced", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...STREAMING, epoch: 0 }, REFUSED) }), "node_down");
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...REFUSED, epoch: 0 }, REFUSED) }), "node_down");
});

Deno.test("a refusal in another epoch does not prove that the primary is down", () => {
  assertEquals(verdictOf({ 1: agentExited(), ...standbys({ ...REFUSED, epoch: 0 }) }), "watch");
});

// R52: a read replica's link must neither cause nor delay a failover.
Deno.test("a read replica's refused connection does not prove that the primary is down", () => {
  const state = openState({ members: membersById(member(1), member(2), member(3), { ...member(4), isReplica: true }) });
  const nodes = { 1: agentSilent({ forMs: 2000 }), ...standbys(SILENT), 4: alive(report(4, { following: REFUSED })) };

  assertEquals(verdictOf(nodes, state), "watch");
});

// R7 (c): a primary that has lost only its agent gets a grace period.

Deno.test("a primary that still sends WAL is replaced once its agent has been down for 5 s", () => {
  assertEquals(verdictOf({ 1: agentExited({ agoMs: AGENT_GRACE_MS - 1 }), ...standbys(STREAMING) }), "watch");
  assertEquals(verdictOf({ 1: agentExited({ agoMs: AGENT_GRACE_MS }), ...standbys(STREAMING) }), "agent_down");
});

Deno.test("an agent's 5 s of grace start again when it is seen restarting", () => {
  // `absentMs` is the time since the agent was last seen.
  const restarted = { ...agentExited({ agoMs: LONG_MS }), absentMs: AGENT_GRACE_MS - 1 };

  assertEquals(verdictOf({ 1: restarted, ...standbys(STREAMING) }), "watch");
});

Deno.test("an agent gets its 5 s of grace even if no standby follows its primary", () => {
  assertEquals(verdictOf({ 1: agentExited({ agoMs: AGENT_GRACE_MS - 1 }), ...standbys(null) }), "watch");
});

// R8: such an agent first marks its node as `away`, and leaves PostgreSQL running.
Deno.test("a primary whose agent was stopped on purpose is replaced only when its WAL stops", () => {
  const state = openState({ members: membersById(member(1, { away: true }), member(2), member(3)) });

  assertEquals(verdictOf({ 1: agentExited({ agoMs: LONG_MS }), ...standbys(STREAMING) }, state), "watch");
  assertEquals(verdictOf({ 1: agentExited({ agoMs: LONG_MS }), ...standbys(REFUSED) }, state), "node_down");
});

Deno.test("a new leader without any report from the primary waits for failover_timeout", () => {
  // `phaseMs` is how long this leader has been watching the primary.
  assertEquals(verdictOf(standbys(SILENT), openState(), { phaseMs: FAILOVER_TIMEOUT_MS - 1 }), "watch");
  assertEquals(verdictOf(standbys(SILENT), openState(), { phaseMs: FAILOVER_TIMEOUT_MS }), "node_unreachable");
});

const PRIMARY_DOWN = { 1: agentExited({ agoMs: LONG_MS }), ...standbys(REFUSED) };

// R2: either standby may be the only one that has some acknowledged commit.
Deno.test("a primary that is down is replaced only if the WAL of both standbys is available", () => {
  const standbyDown = unheard("gone", LONG_MS, report(3));
  const standbyReplaced = alive(report(3, { incarnation: 31 }));
  const standbyWithoutPosition = alive(report(3, { position: null }));

  assertEquals(verdictOf(PRIMARY_DOWN), "node_down");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyDown }), "watch");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyReplaced }), "watch");
  assertEquals(verdictOf({ ...PRIMARY_DOWN, 3: standbyWithoutPosition }), "watch");
});

// R6: a failover would lose the commits that the primary made alone.
Deno.test("a primary that is down is not replaced if its commits waited for no standby", () => {
  assertEquals(verdictOf(PRIMARY_DOWN, ASYNCHRONOUS), "watch");
});

/** A standby without a WAL position, as during a rewind. It has confirmed no commit after the epoch `followed`. */
function rebuilding(id: number, { followed }: { followed: number }): Observation {
  return alive(report(id, { position: null, followed, following: REFUSED }));
}

Deno.test("a standby without a WAL position allows a failover only if it never followed the epoch", () => {
  const nodes = { 1: agentExited(), ...standbys(REFUSED) };

  assertEquals(verdictOf({ ...nodes, 2: rebuilding(2, { followed: 0 }) }), "node_down");
  assertEquals(verdictOf({ ...nodes, 2: rebuilding(2, { followed: 1 }) }), "watch");
});

Deno.test("a primary is not replaced while no standby has a WAL position", () => {
  const nodes = { 1: agentExited(), 2: rebuilding(2, { followed: 0 }), 3: rebuilding(3, { followed: 0 }) };

  assertEquals(verdictOf(nodes), "watch");
});

// R39: a primary that may be alive is never stopped if nobody can take over.
Deno.test("an unreachable primary stays if no standby may be promoted", () => {
  assertEquals(verdictOf({ 1: agentSilent({ forMs: LONG_MS }), ...standbys(SILENT) }, NO_PROMOTABLE_STANDBY), "watch");
});

/** Node 2 has won a failover, but is not promoted yet. */
const TAKEOVER = grantedState({ grants: grantedState().grants.map((grant) => ({ ...grant, promoted: false })) });
const LOSERS = { 1: alive(report(1)), 3: alive(report(3)) };

// R21: it has acknowledged no commit yet, so nothing is lost with it.
Deno.test("the winner of a failover is replaced at once if its agent exits", () => {
  assertEquals(verdictOf({ ...LOSERS, 2: agentExited() }, TAKEOVER), "node_down");
});

Deno.test("the winner of a failover is replaced after failover_timeout if its agent is silent", () => {
  assertEquals(verdictOf({ ...LOSERS, 2: agentSilent({ forMs: FAILOVER_TIMEOUT_MS - 1 }) }, TAKEOVER), "watch");
  assertEquals(verdictOf({ ...LOSERS, 2: agentSilent({ forMs: FAILOVER_TIMEOUT_MS }) }, TAKEOVER), "node_unreachable");
});

Deno.test("the winner of a failover is not replaced if the one remaining node may lack commits", () => {
  assertEquals(verdictOf({ 2: agentExited(), 3: alive(report(3)) }, TAKEOVER), "watch");
});

const MODE_OFF = { ...ASYNCHRONOUS, mode: "off" } as const;

// R30: no timeout can prove that such a primary has stopped acknowledging commits.
Deno.test("synchronous mode off never replaces a primary whose agent is down", () => {
  for (const stream of [REFUSED, SILENT, STREAMING, null]) {
    assertEquals(verdictOf({ 1: agentExited({ agoMs: 900_000 }), ...standbys(stream) }, MODE_OFF), "watch");
  }
});

Deno.test("synchronous mode off replaces a primary whose agent reports a failure", () => {
  for (const reason of ["postmaster_exited", "postmaster_hung"] as const) {
    assertEquals(verdictOf({ 1: alive(primaryReport({}, failed(reason))), ...standbys(SILENT) }, MODE_OFF), reason);
  }
});

const HUNG = primaryReport({}, failed("postmaster_hung"));

Deno.test("a hung primary is replaced only if a standby can take over without loss", () => {
  const nodes = { 1: alive(HUNG), ...standbys(STREAMING) };

  assertEquals(verdictOf(nodes), "postmaster_hung");
  assertEquals(verdictOf({ ...nodes, 3: agentExited({ agoMs: AGENT_GRACE_MS }) }), "watch");
  assertEquals(verdictOf(nodes, NO_PROMOTABLE_STANDBY), "watch");
  assertEquals(verdictOf(nodes, ASYNCHRONOUS), "watch");
});

/** The stream of a standby that has been unable to connect for this long. */
function cutOffFor(unreachedMs: number): FollowReport {
  return { ...STREAMING, streaming: false, unreachedMs };
}

// R40: a firewall may block PostgreSQL's port alone. The agent is then content, while commits hang.
Deno.test("a healthy primary is replaced once no standby has reached it for failover_timeout", () => {
  const primary = alive(primaryReport());
  const longCutOff = cutOffFor(LONG_MS);

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(0), longCutOff) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(FAILOVER_TIMEOUT_MS - 1), longCutOff) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(FAILOVER_TIMEOUT_MS), longCutOff) }), "unreachable");
});

Deno.test("a primary that no standby reaches gets 9 s longer if it waits 300 ms for the CPU", () => {
  const primary = alive(primaryReport({}, { cpuWaitMs: 300 }));
  // A failover does not cure a lack of CPU time, so the limit grows with the square of the wait.
  const limitMs = FAILOVER_TIMEOUT_MS + 300 ** 2 / 10;

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(limitMs - 1)) }), "fine");
  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(limitMs)) }), "unreachable");
});

Deno.test("a primary that no standby reaches is replaced within 85 s, however long it waits for the CPU", () => {
  const primary = alive(primaryReport({}, { cpuWaitMs: 60_000 }));
  const maxExtensionMs = 80_000;

  assertEquals(verdictOf({ 1: primary, ...standbys(cutOffFor(FAILOVER_TIMEOUT_MS + maxExtensionMs)) }), "unreachable");
});

// R9: a system error, such as EIO, may have a cause that all nodes share.
Deno.test("a primary with a system error is replaced only by a standby that is known to have none", () => {
  const others = { 1: alive(primaryReport({}, failed("system_error"))), 2: alive(report(2, { hasSystemError: true })) };

  assertEquals(verdictOf({ ...others, 3: alive(report(3, { hasSystemError: false })) }), "system_error");
  assertEquals(verdictOf({ ...others, 3: alive(report(3, { hasSystemError: true })) }), "watch");
  assertEquals(verdictOf({ ...others, 3: alive(report(3)) }), "watch", "node 3 has not been checked");
});

// R11: the command "attempt" ends an epoch, and starts the choice of the next primary.
Deno.test("decide() starts a failover to the next epoch when the primary is down", () => {
  const input = policyInput({ 1: agentExited({ agoMs: 5 }), ...standbys(REFUSED) }, { wallMs: 50_000 });

  const { command } = decide(openState(), input);

  assertEquals(command, {
    type: "attempt",
    epoch: 2,
    expected: { kind: "open", epoch: 1 },
    attempt: { kind: "automatic" },
    reason: "node_down",
    detail: { kind: "wal_stopped", member: 1, isGone: true },
    lostAtMs: 50_000 - 5,
    atMs: 50_000,
  });
});

Deno.test("decide() starts no second failover while one is running", () => {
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

// R33: a pause stops automatic failovers, but a crashed primary still restarts where it is.
Deno.test("decide() only reports a lost primary while failover is paused", () => {
  const input = policyInput({ 1: agentExited(), ...standbys(REFUSED) });

  const { command, findings } = decide(openState({ paused: true }), input);

  assertEquals(command, null);
  assertEquals(findings.map(({ kind }) => kind), ["lost", "paused"]);
});

Deno.test("decide() restarts a stopped primary while failover is paused only if it still has its data", () => {
  const commandFor = (latest: AgentReport) =>
    commandTypeOf(decide(openState({ paused: true }), policyInput({ 1: alive(latest), ...standbys(REFUSED) })));

  for (const reason of ["postmaster_exited", "restart"] as const) {
    const stopped = primaryReport({}, failed(reason));

    assertEquals(commandFor(stopped), "attempt");
    assertEquals(commandFor({ ...stopped, incarnation: null }), null);
  }
});

/** A node whose agent's port refuses connections, by default since a moment ago. */
function agentExited({ agoMs } = { agoMs: 5 }): Observation {
  return unheard("gone", agoMs);
}

/** A node whose agent does not answer. */
function agentSilent({ forMs }: { forMs: number }): Observation {
  return unheard("silent", forMs);
}

/** The verdict when the primary's agent is alive with this report, and both standbys stream. */
function verdictOnReport(latest: AgentReport | null): string {
  return verdictOf({ 1: alive(latest), ...standbys(STREAMING) });
}
