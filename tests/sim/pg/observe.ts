import { applicationName, copyOfName, currentPrimary, newestRule, roleName } from "../../../pg/cluster/mod.ts";
import {
  type AgentReport,
  type DataView,
  type LocalView,
  type PrimaryReport,
  type PrimaryServer,
  type ServerView,
  type SourceView,
  type StandbyServer,
  verifierFingerprint,
} from "../../../pg/policy/mod.ts";
import { chance, randomBetween } from "../raft/mod.ts";
import { ELECTION_TIMEOUT_MS } from "./consensus.ts";
import type { SimCoroutine, SimStepContext } from "./coroutine.ts";
import {
  appliedSimState,
  clockOf,
  isCatalogLocked,
  type PgProcess,
  type PgSim,
  type SimAgent,
  type SimPgNode,
  simVerifierOf,
} from "./node.ts";
import { flushedBy } from "./waits.ts";
import { endAfter, simWalEnd, timelineOf } from "./wal.ts";

/** After this time a frozen postmaster counts as hung. Shorter than in life, so that more happens in a run. */
const HUNG_AFTER_MS = 500;

const LOCKED = "A catalog is locked";

/** An observation of the server and the data directory, taken at different moments. */
export interface SimObservation {
  readonly server: ServerView;
  readonly data: DataView;
}

/** The maximum duration of an observation on a busy machine, and on an idle one. */
export const SLOW_LOOK_MS = 300;
const LOOK_MS = 3;

/**
 * Observes the node as an agent does: the result is already old when it is returned. Retries if the durable state
 * changed or a job ended meanwhile (R12).
 */
export function* observeSimNode({ sim, node, agent }: SimStepContext): SimCoroutine<SimObservation> {
  const { world } = sim;
  // Serialize observations, so that an older one is never reported after a newer one.
  while (agent.isObserving) yield 0.5;
  agent.isObserving = true;
  for (;;) {
    const { saved } = node;
    const { job } = agent;
    const server = serverOf(sim, node, agent);
    const isSlow = chance(world, 0.05);
    yield randomBetween(world, 0.1, isSlow ? SLOW_LOOK_MS : LOOK_MS);
    const data = dataOf(node);
    yield randomBetween(world, 0.1, 1);
    const isOld = job !== null && agent.job !== job;
    if (isOld || node.saved !== saved) continue;
    agent.isObserving = false;
    return { server, data };
  }
}

/** Updates an observation with the agent's own changes: closing has ended all sessions. */
export function refreshSimObservation({ rendered }: SimAgent, seen: SimObservation): SimObservation {
  return rendered.hba === "closed" && "sessions" in seen.server
    ? { ...seen, server: { ...seen.server, sessions: 0 } }
    : seen;
}

/** Builds the agent's view of its PostgreSQL, from `seen` or else from the current state. */
export function simViewOf(sim: PgSim, node: SimPgNode, agent: SimAgent, seen: SimObservation | null = null): LocalView {
  const now = clockOf(sim, node);
  const server = seen?.server ?? serverOf(sim, node, agent);
  noteState(agent, server, now);
  return {
    id: node.id,
    saved: node.saved,
    data: seen?.data ?? dataOf(node),
    server,
    rendered: agent.rendered,
    job: agent.job,
    barrier: agent.barrier,
    slots: node.slots,
    logins: { roles: node.disk.roles, users: [...node.proc?.senders ?? []].map(({ standby }) => roleName(standby.id)) },
    isShutOut: !primaryReportOf(sim, agent)?.admitted.includes(verifierFingerprint(simVerifierOf(node.id))),
    checkpointEpoch: agent.checkpointEpoch,
    checkpointed: agent.checkpointed,
    checkpointingFor: agent.checkpointingFor,
    mayHaveBeenEmpty: agent.mayHaveBeenEmpty,
    canRewind: node.id % 2 === 1 || node.id % 3 === 0,
    source: sourceOf(sim, agent),
    rewindFailed: agent.rewindFailed,
    upstreamOldestLsn: reportHeard(sim, agent, node.saved.upstream?.id ?? 0)?.oldestLsn ?? null,
    mayFetchWal: sim.hasArchive,
    areCommitsWaiting: areCommitsWaiting(sim, node, agent),
    isShutDownByHand: false,
    failedStarts: 0,
    config: { version: 0, pendingRestart: [], fault: null },
    cascade: cascadeOf(sim, node, agent),
    mustClone: false,
    ruleMs: 0,
    stillMs: now - agent.stateSinceMs,
    failures: agent.failures,
    failure: agent.failure,
    lonelyMs: (sim.world.nowMs - agent.leaderAtMs) * node.clockRate,
    unacknowledgedMs: (sim.world.nowMs - agent.acknowledgedAtMs) * node.clockRate,
    electionTimeoutMs: ELECTION_TIMEOUT_MS,
    phaseMs: now - agent.phaseSinceMs,
    lostMs: agent.lostSinceMs === null ? 0 : now - agent.lostSinceMs,
  };
}

/** A member's newest report, unless its agent is lost. */
function reportHeard(sim: PgSim, agent: SimAgent, id: number): AgentReport | null {
  const heard = agent.heard.get(id);
  return heard && sim.world.nowMs - heard.heardAtMs < ELECTION_TIMEOUT_MS ? heard.report : null;
}

function areCommitsWaiting(sim: PgSim, node: SimPgNode, agent: SimAgent): boolean {
  const { standbys = [], required = 0, epoch } = newestRule(appliedSimState(sim, agent)) ?? {};
  return standbys.filter(({ id }) => {
    const following = reportHeard(sim, agent, id)?.following;
    return id !== node.id && following?.streaming && following.epoch === epoch;
  }).length < required;
}

function noteState(agent: SimAgent, server: ServerView, now: number): void {
  const replayLsn = server.kind === "standby" ? server.replayLsn : 0;
  const state = `${agent.phaseKey} ${server.kind} ${replayLsn}`;
  if (state === agent.state) return;
  agent.state = state;
  agent.stateSinceMs = now;
}

/** Derives from the primary's newest report whether it has made a checkpoint (T17). */
function sourceOf(sim: PgSim, agent: SimAgent): SourceView {
  const primary = primaryReportOf(sim, agent);
  if (!primary) return "unheard";
  return primary.hasCheckpoint ? "checkpointed" : "promoted";
}

/** Returns the current primary's report, or null if it is missing or stale. */
function primaryReportOf(sim: PgSim, agent: SimAgent): PrimaryReport | null {
  const state = appliedSimState(sim, agent);
  const heard = agent.heard.get(currentPrimary(state)?.id ?? 0);
  const primary = heard?.report?.primary;
  const isHeard = heard !== undefined && "epoch" in state.phase &&
    sim.world.nowMs - heard.heardAtMs < ELECTION_TIMEOUT_MS && primary?.epoch === state.phase.epoch;
  return isHeard ? primary : null;
}

/** Chooses the cascading source from the newest reports, as a real agent does. */
function cascadeOf(sim: PgSim, node: SimPgNode, agent: SimAgent): number | null {
  const state = appliedSimState(sim, agent);
  const source = state.members.get(node.id)?.tags.cascadeFrom ?? null;
  const { phase } = state;
  if (source === null || phase.kind !== "open") return null;
  if (currentPrimary(state)?.id === source) return null;
  const heard = agent.heard.get(source);
  const following = heard?.report?.following;
  const isRecent = heard !== undefined && sim.world.nowMs - heard.heardAtMs < ELECTION_TIMEOUT_MS;
  return isRecent && following?.epoch === phase.epoch && following.streaming ? source : null;
}

function dataOf({ disk, proc }: SimPgNode): DataView {
  if (disk.marker) return { kind: "unusable", why: `A ${disk.marker} broke` };
  if (disk.kind === "empty") return { kind: "empty" };
  return {
    kind: "present",
    systemId: disk.systemId,
    timeline: Math.max(timelineOf(disk.wal), disk.knownTimeline),
    shutdownLsn: proc ? null : disk.shutdownLsn,
  };
}

function serverOf(sim: PgSim, node: SimPgNode, agent: SimAgent): ServerView {
  const { proc } = node;
  const { disk } = node;
  const lsn = simWalEnd(disk.wal);
  const end = disk.kind === "present" && !disk.marker &&
    { end: { lsn, timeline: timelineOf(disk.wal), isShort: lsn < disk.consistentLsn } };
  if (!proc) return { kind: "stopped", ...end };
  if (!proc.hasPostmaster) return { kind: "leftovers" };
  const frozenMs = proc.postmasterFrozenUntilMs - sim.world.nowMs;
  const isHung = frozenMs > 0 && frozenMs < FREEZE_MS - HUNG_AFTER_MS;
  if (proc.mode === "primary") {
    const seen = primaryOf(sim, node, proc, agent);
    const detail = "No connection within its deadline";
    const failing = isHung ? { reason: "postmaster_hung" as const, detail } : seen.failing;
    if (!isCatalogLocked(node)) return agent.lastAnswer = { ...seen, failing };
    const { timeline } = seen;
    const last = agent.lastAnswer?.timeline === timeline
      ? agent.lastAnswer
      : { ...seen, standbys: [], absent: [], confirmedLsn: 0 };
    return { ...last, sessions: seen.sessions, failing, unanswered: LOCKED };
  }
  if (isHung) {
    return { kind: "hung", detail: "No connection within its deadline" };
  }
  if (proc.mode === "standby") return standbyOf(sim, node, proc);
  // Without a password in its file, a walreceiver that starts later can't log in (R12).
  return { kind: "starting", receiver: proc.receiver !== null || proc.conninfo !== null, ...end };
}

/** The duration of a postmaster freeze. */
export const FREEZE_MS = 5000;

function standbyOf(sim: PgSim, node: SimPgNode, proc: PgProcess): StandbyServer {
  const { id, disk, clockRate } = node;
  const streaming = proc.receiver !== null && !proc.receiver.senderEnded;
  const triedMs = sim.world.nowMs - Math.max(proc.heardAtMs, proc.replayingAtMs);
  const replayLsn = endAfter(disk.wal, proc.replayed);
  const upstream = sim.nodes.get(proc.conninfo?.upstream ?? 0);
  const reaches = upstream && !sim.net.cut.has(`${id}>${upstream.id}`) && !sim.net.cut.has(`${upstream.id}>${id}`);
  return {
    kind: "standby",
    endLsn: streaming ? Math.max(proc.receivedLsn ?? 0, replayLsn) : simWalEnd(disk.wal),
    isEndKnown: !streaming,
    isReplayBlocked: proc.isReplayBlocked && proc.replayed < disk.wal.records.length,
    replayLsn,
    replayDone: proc.replayed === disk.wal.records.length,
    receiver: proc.receiver !== null || proc.conninfo !== null,
    streaming,
    silentMs: (sim.world.nowMs - proc.heardAtMs) * clockRate,
    refused: Boolean(reaches && !upstream.proc?.hasPostmaster),
    timeline: timelineOf(disk.wal),
    sessions: proc.sessions.size,
    unreachedMs: streaming ? 0 : triedMs * clockRate,
    unanswered: isCatalogLocked(node) ? LOCKED : null,
  };
}

function primaryOf(sim: PgSim, node: SimPgNode, proc: PgProcess, agent: SimAgent): PrimaryServer {
  const { nowMs } = sim.world;
  const standbys = [...proc.senders].flatMap(({ name, flushLsn, repliedAtMs }) => {
    const named = copyOfName(name);
    const streaming = nowMs - repliedAtMs < ELECTION_TIMEOUT_MS;
    return named?.epoch === node.saved.epoch ? [{ copy: named.copy, streaming, flushLsn }] : [];
  });
  const absent: { id: number; ms: number }[] = [];
  for (const id of appliedSimState(sim, agent).members.keys()) {
    if (id === node.id) continue;
    if (standbys.some(({ copy, streaming }) => copy.id === id && streaming)) {
      agent.absentSinceMs.delete(id);
      continue;
    }
    const since = agent.absentSinceMs.get(id) ?? nowMs;
    agent.absentSinceMs.set(id, since);
    absent.push({ id, ms: (nowMs - since) * node.clockRate });
  }
  return {
    kind: "primary",
    flushLsn: simWalEnd(node.disk.wal),
    timeline: timelineOf(node.disk.wal),
    sessions: proc.sessions.size,
    standbys,
    absent,
    syncWaiters: proc.waiters.length,
    confirmedLsn: agent.confirmedLsn,
    unanswered: null,
    failing: failingOf(sim, node),
  };
}

function failingOf(
  { world: { nowMs } }: PgSim,
  { diskHungUntilMs, diskFullUntilMs }: SimPgNode,
): PrimaryServer["failing"] {
  if (nowMs < diskFullUntilMs) {
    return { reason: "disk_full", detail: "The disk is full" };
  }
  // The probe has a deadline: a short hang is not seen (R9).
  return diskHungUntilMs - nowMs > 0 && diskHungUntilMs - nowMs < 3000
    ? { reason: "disk_hung", detail: "The probe hangs" }
    : null;
}

/** The synchronous probe of R28: whether k standbys hold what was written a moment ago. */
export function noteProbe(sim: PgSim, node: SimPgNode, agent: SimAgent): void {
  const { proc } = node;
  if (proc?.mode !== "primary") {
    agent.probeLsn = agent.confirmedLsn = 0;
    agent.acknowledgedAtMs = sim.world.nowMs;
    return;
  }
  const rule = newestRule(appliedSimState(sim, agent));
  const isMet = !rule || flushedBy(proc, proc.list.names, agent.probeLsn) >= rule.required;
  const names = rule?.standbys.map((copy) => applicationName(copy, rule.epoch)) ?? [];
  if (rule?.required && flushedBy(proc, names, agent.probeLsn) >= rule.required) {
    agent.confirmedLsn = agent.probeLsn;
  }
  if (isMet) {
    agent.acknowledgedAtMs = sim.world.nowMs;
    agent.probeLsn = simWalEnd(node.disk.wal);
  }
}
