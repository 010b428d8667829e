import { formatLsn, messageOf } from "../../base/mod.ts";
import {
  type ClusterState,
  copyOfName,
  currentPrimary,
  isSlotName,
  type Lsn,
  type MemberId,
  newestRule,
} from "../cluster/mod.ts";
import {
  type DataState,
  InstanceError,
  isHotStandbyOffError,
  type ServerObservation,
} from "../instance/mod.ts";
import {
  type DataView,
  type LocalView,
  primaryFailureOf,
  type PrimaryServer,
  type ServerView,
  type SourceView,
  type StandbyServer,
  type StandbyView,
} from "../policy/mod.ts";
import type { AgentState, LocalObservations } from "./agent_state.ts";
import { describeHbaFault, whyLoginsFail } from "./login_checks.ts";
import { watchPostmasterExit } from "./orphans.ts";
import { isRefused } from "./refusal.ts";
import { broadcastReport } from "./report.ts";
import { recordUpstreamActivity } from "./upstream_activity.ts";

/** The timeout of one observation. */
const LOOK_TIMEOUT_MS = 1000;
/** How long PostgreSQL may be unresponsive before it counts as hung. */
const HUNG_MS = 1500;
/** How long streaming may be down before the agent checks whether it can resume. */
const BROKEN_AFTER_MS = 300;
/** The interval between checks for the oldest local WAL. */
const OLDEST_LOG_INTERVAL_MS = 2000;

/**
 * Observes the local PostgreSQL and reports to all members. Calls are serialized, so that reports stay in order.
 *
 * @param agent The agent.
 * @returns What was seen.
 */
export async function observeNode(agent: AgentState): Promise<LocalView> {
  const looking = agent.looking.then(() => observeOnce(agent));
  agent.looking = looking.catch(() => {});
  return await looking;
}

async function observeOnce(agent: AgentState): Promise<LocalView> {
  const { ports } = agent.options;
  const { job, saved } = agent;
  const server = await observePostgres(agent);
  const data = await observeData(agent, server);
  // A job ended meanwhile. The observation may miss its result, which would repeat the job.
  const isOld = job !== null && agent.job !== job;
  // Never combine an older observation with newer durable state: more WAL may have arrived before the upstream was
  // cleared (R12).
  if (isOld || agent.saved !== saved) return await observeOnce(agent);
  const state = ports.state();
  const view = viewOf(agent, state, data, server);
  agent.view = view;
  agent.lookedAtMs = agent.options.clock.nowMs();
  if (agent.confirmed) broadcastReport(agent, state, view);
  return view;
}

/** Updates the last view with the agent's own changes, without querying PostgreSQL. */
export function refreshView(agent: AgentState): LocalView | null {
  const { view, options, rendered } = agent;
  if (!view) return null;
  const { data, server } = view;
  // Closing has terminated all other sessions.
  const seen = rendered.hba === "closed" && "sessions" in server
    ? { ...server, sessions: 0 }
    : server;
  const again = viewOf(agent, options.ports.state(), data, seen);
  agent.view = again;
  return again;
}

function viewOf(
  agent: AgentState,
  state: ClusterState,
  data: DataView,
  server: ServerView,
): LocalView {
  const { options, observations } = agent;
  const nowMs = options.clock.nowMs();
  // Only a round trip proves contact in mode off, where others act on this node's silence (R30), and on a closed
  // server, which may not have applied the end of its epoch yet (R28).
  const { hba } = agent.rendered;
  const mustAsk = state.mode === "off" || hba === "closed" || hba === "closing";
  if (mustAsk) askForContact(agent, nowMs);
  else if (options.ports.hasLeader()) observations.leaderSeenAtMs = nowMs;
  notePhase(agent, state, nowMs);
  noteAcknowledged(agent, state, server);
  noteState(observations, server, nowMs);
  const view: LocalView = {
    id: options.id,
    saved: agent.saved,
    data,
    adopts: isAdoptable(agent, data),
    server,
    rendered: agent.rendered,
    job: agent.job,
    barrier: agent.barrier,
    slots: agent.slots,
    logins: agent.logins,
    isShutOut: state.replicationPassword === null &&
      !options.ports.isAdmitted(agent.own.verifier),
    checkpointEpoch: agent.ownCheckpoint,
    checkpointed: agent.checkpointed,
    checkpointingFor: agent.checkpointingFor,
    mayHaveBeenEmpty: agent.mayHaveBeenEmpty,
    canRewind: options.canRewind,
    source: sourceOf(agent, state),
    rewindFailed: agent.rewindFailed,
    failedStarts: agent.failedStarts,
    failures: agent.failures,
    failure: agent.failure,
    config: configView(agent),
    loginsRefused: whyLoginsFail(agent),
    cascade: cascadeOf(agent, state),
    mustClone: agent.mustClone,
    lonelyMs: nowMs - observations.leaderSeenAtMs,
    unacknowledgedMs: nowMs - observations.acknowledgedAtMs,
    electionTimeoutMs: options.electionTimeoutMs,
    phaseMs: nowMs - observations.phaseSinceMs,
    ruleMs: nowMs - observations.ruleSinceMs,
    stillMs: nowMs - observations.stateSinceMs,
    lostMs: 0,
  };
  const isLost = primaryFailureOf(state, view) !== null;
  observations.lostSinceMs = isLost ? observations.lostSinceMs ?? nowMs : null;
  return { ...view, lostMs: nowMs - (observations.lostSinceMs ?? nowMs) };
}

function configView(agent: AgentState): LocalView["config"] {
  const { version, pendingRestart, pendingPrimary, fault } = agent.config;
  return {
    version,
    pendingRestart,
    pendingPrimary,
    fault: fault ?? describeHbaFault(agent),
  };
}

function sourceOf(
  { options: { ports } }: AgentState,
  state: ClusterState,
): SourceView {
  const { phase } = state;
  const primary = currentPrimary(state);
  return primary === null || !("epoch" in phase)
    ? "unheard"
    : ports.sourceOf(primary.id, phase.epoch);
}

function cascadeOf(
  { options: { id, ports } }: AgentState,
  state: ClusterState,
): MemberId | null {
  const source = state.members.get(id)?.tags.cascadeFrom ?? null;
  const reigns = source !== null && currentPrimary(state)?.id === source;
  const { phase } = state;
  if (source === null || reigns || phase.kind !== "open") return null;
  return ports.isStreaming(source, phase.epoch) ? source : null;
}

/** Whether adoption of the existing database is configured or has begun. */
function isAdoptable({ options, saved }: AgentState, data: DataView): boolean {
  if (data.kind !== "present" || saved.founding > 0) return false;
  return saved.adopted === data.systemId ||
    (options.adopt && saved.adopted === "" && saved.incarnation === null);
}

/** Confirms contact with the quorum, dated at the start of the request. */
function askForContact(agent: AgentState, nowMs: number): void {
  const { observations, options } = agent;
  if (observations.isAskingForContact) return;
  observations.isAskingForContact = true;
  agent.contactEnded = options.ports.confirm().then(() => {
    observations.leaderSeenAtMs = nowMs;
  }).catch(() => {}).finally(() => {
    observations.isAskingForContact = false;
  });
}

function notePhase(
  { observations }: AgentState,
  { phase, lastRule }: ClusterState,
  nowMs: number,
): void {
  const epoch = "epoch" in phase ? phase.epoch : 0;
  const name = `${phase.kind} ${epoch}`;
  if (observations.rule !== lastRule) observations.ruleSinceMs = nowMs;
  observations.rule = lastRule;
  if (name === observations.phase) return;
  observations.phase = name;
  observations.phaseSinceMs = nowMs;
}

function noteState(
  observations: LocalObservations,
  server: ServerView,
  nowMs: number,
): void {
  const replayLsn = server.kind === "standby" ? server.replayLsn : 0;
  const state = `${observations.phase} ${server.kind} ${replayLsn}`;
  if (state === observations.state) return;
  observations.state = state;
  observations.stateSinceMs = nowMs;
}

/** The probe's own commit, once k standbys of the rule hold it, is a synchronous probe (R28). */
function noteAcknowledged(
  { observations }: AgentState,
  state: ClusterState,
  server: ServerView,
): void {
  const rule = newestRule(state);
  if (server.kind !== "primary" || !rule || observations.probeLsn === 0) return;
  const holding = rule.standbys.filter((copy) =>
    server.standbys.some((standby) =>
      standby.copy.id === copy.id &&
      standby.copy.incarnation === copy.incarnation &&
      standby.flushLsn >= observations.probeLsn
    )
  );
  if (holding.length >= rule.required) {
    observations.acknowledgedAtMs = observations.probedAtMs;
    observations.lastWriteAtMs = observations.probedAtMs;
  }
}

async function observePostgres(agent: AgentState): Promise<ServerView> {
  const { instance, clock } = agent.options;
  const { observations } = agent;
  const postmaster = await instance.postmaster();
  if (!postmaster) {
    observations.hungSinceMs = null;
    return { kind: await instance.isOccupied() ? "leftovers" : "stopped" };
  }
  try {
    const seen = await instance.observe({ timeoutMs: LOOK_TIMEOUT_MS });
    observations.hungSinceMs = null;
    watchPostmasterExit(agent, postmaster.pid);
    noteLoaded(agent, seen);
    agent.slots = seen.slots.filter(isSlotName).toSorted();
    agent.logins = {
      roles: seen.replicationRoles,
      users: seen.replicationUsers,
    };
    observations.drift = {
      drift: seen.drift,
      lsn: seen.flushLsn ?? seen.replayLsn ?? 0,
    };
    await noteOldestLog(agent, observations.drift.lsn);
    return seen.inRecovery
      ? await standbyOf(agent, seen)
      : primaryOf(agent, seen);
  } catch (error) {
    const nowMs = clock.nowMs();
    if (error instanceof InstanceError && error.code === "timeout") {
      // Extend the limit by the agent's recent lateness.
      observations.hungSinceMs ??= nowMs - LOOK_TIMEOUT_MS +
        agent.lateness.worstMs;
      const silentMs = nowMs - observations.hungSinceMs;
      const detail = `PostgreSQL has not answered for ${
        Math.round(silentMs)
      } ms`;
      if (silentMs >= HUNG_MS) return { kind: "hung", detail, silentMs };
      return keepLast(agent);
    }
    if (postmaster.isForeign) {
      // The server is a closed standby, useless until pgraft restarts it (R25).
      const detail =
        "It was started with another port or socket than [postgresql] has, out of the agent's reach";
      return { kind: "hung", detail };
    }
    if (isHotStandbyOffError(error) && !agent.isLowering) {
      const detail =
        "A promotion was interrupted, and PostgreSQL accepts no connections";
      return { kind: "hung", detail };
    }
    if (observations.failing?.reason === "postmaster_hung") {
      return { kind: "hung", detail: observations.failing.detail };
    }
    return { kind: "starting" };
  }
}

/** The oldest LSN only grows, so a cached value never causes a needless clone. */
async function noteOldestLog(
  { observations, options: { instance, clock } }: AgentState,
  lsn: Lsn,
): Promise<void> {
  const lookedAtMs = clock.nowMs();
  if (lookedAtMs - observations.oldestLog.lookedAtMs < OLDEST_LOG_INTERVAL_MS) {
    return;
  }
  observations.oldestLog = { lsn: await instance.oldestLog(lsn), lookedAtMs };
}

/** Detects a reload, which makes ALTER SYSTEM changes effective. */
function noteLoaded(
  { observations, options }: AgentState,
  { loadedAt }: ServerObservation,
): void {
  if (observations.loadedAt === loadedAt) return;
  observations.loadedAt = loadedAt;
  options.ports.configurationLoaded();
}

/** After a single timeout, keeps the previous observation if it is still valid. */
function keepLast({ view, saved }: AgentState): ServerView {
  return view?.saved === saved ? view.server : { kind: "starting" };
}

async function standbyOf(
  agent: AgentState,
  seen: ServerObservation,
): Promise<StandbyServer> {
  const { observations, saved, options } = agent;
  const nowMs = options.clock.nowMs();
  const receiveLsn = seen.receiveLsn ?? 0;
  const replayLsn = seen.replayLsn ?? 0;
  const sign = seen.receiver && {
    heard: `${seen.receiver.lastMessageAt} ${receiveLsn}`,
    agoMs: seen.receiver.heardAgoMs ?? 0,
  };
  if (recordUpstreamActivity(observations, sign, nowMs)) {
    observations.lastWriteAtMs = observations.heardAtMs;
  }
  const streaming = seen.receiver?.status === "streaming";
  const unmoved = seen.startupWaits && observations.replayWaited &&
    observations.replayLsn === replayLsn;
  observations.replayLsn = replayLsn;
  observations.replayWaited = seen.startupWaits;
  observations.replayPausedSinceMs = seen.replayPaused
    ? observations.replayPausedSinceMs ?? nowMs
    : null;
  const replayDone = unmoved ||
    (seen.receiveLsn !== null && replayLsn >= receiveLsn);
  const endLsn = Math.max(receiveLsn, replayLsn);
  return {
    kind: "standby",
    endLsn,
    replayLsn,
    replayDone,
    receiver: seen.receiver !== null ||
      (seen.settings.get("primary_conninfo") ?? "") !== "",
    streaming,
    silentMs: nowMs - observations.heardAtMs,
    refused: !streaming && saved.upstream !== null &&
      await isUpstreamRefusing(agent),
    timeline: await timelineOf(agent, seen),
    sessions: seen.sessions,
    broken: streaming ? null : brokenStream(agent, endLsn, nowMs),
  };
}

/**
 * The timeline at the end of WAL, from the segment files. A standby may report an outdated timeline, which would hide
 * an ungranted promotion (R33).
 */
async function timelineOf(
  { observations, options }: AgentState,
  { receiver, receiveLsn, replayLsn, timeline }: ServerObservation,
): Promise<number> {
  if (receiver?.status === "streaming") return receiver.receivedTli;
  const endLsn = Math.max(receiveLsn ?? 0, replayLsn ?? 0);
  if (observations.timeline.endLsn !== endLsn) {
    const found = await options.instance.timelineAt(endLsn);
    observations.timeline = { endLsn, timeline: found ?? timeline };
  }
  return observations.timeline.timeline;
}

async function isUpstreamRefusing(
  { saved, options }: AgentState,
): Promise<boolean> {
  const { ports } = options;
  const upstream = ports.state().members.get(saved.upstream?.id ?? 0);
  return upstream !== undefined && await isRefused(upstream);
}

/**
 * Detects that the upstream has removed the WAL that this standby needs. It uses the upstream's report, because any
 * client can inject text into a server log.
 */
function brokenStream(
  { observations, saved, options: { ports } }: AgentState,
  endLsn: Lsn,
  nowMs: number,
): string | null {
  const downMs = nowMs -
    Math.max(observations.heardAtMs, observations.followedAtMs);
  if (saved.upstream === null || downMs < BROKEN_AFTER_MS) return null;
  const { id } = saved.upstream;
  const oldestLsn = ports.oldestLogOf(id);
  if (oldestLsn === null || endLsn >= oldestLsn) return null;
  return `Node ${id} has no log from before ${formatLsn(oldestLsn)}, and ${
    formatLsn(endLsn)
  } comes next`;
}

function primaryOf(agent: AgentState, seen: ServerObservation): PrimaryServer {
  const { observations, options, saved } = agent;
  const nowMs = options.clock.nowMs();
  const standbys: StandbyView[] = [];
  for (const { name, state, flushLsn } of seen.replication) {
    const named = copyOfName(name);
    if (named?.epoch !== saved.epoch) continue;
    standbys.push({
      copy: named.copy,
      streaming: state === "streaming",
      flushLsn: flushLsn ?? 0,
    });
  }
  const absent: { id: number; ms: number }[] = [];
  for (const id of options.ports.state().members.keys()) {
    const isThere = id === options.id ||
      standbys.some(({ copy, streaming }) => copy.id === id && streaming);
    if (isThere) {
      observations.absentSinceMs.delete(id);
      continue;
    }
    const sinceMs = observations.absentSinceMs.get(id) ?? nowMs;
    observations.absentSinceMs.set(id, sinceMs);
    absent.push({ id, ms: nowMs - sinceMs });
  }
  return {
    kind: "primary",
    flushLsn: seen.flushLsn ?? 0,
    timeline: seen.timeline,
    sessions: seen.sessions,
    standbys,
    absent,
    syncWaiters: seen.syncWaiters,
    failing: observations.failing,
  };
}

async function observeData(
  { options, job, view, saved }: AgentState,
  server: ServerView,
): Promise<DataView> {
  const isRunning = server.kind === "standby" || server.kind === "primary";
  const last = view?.data;
  if (isRunning && last?.kind === "present" && last.shutdownLsn === null) {
    return last;
  }
  if (job) return last ?? { kind: "empty" };
  try {
    const { instance } = options;
    const data = dataOf(await instance.inspect(), isRunning);
    if (data.kind !== "present" || saved.incarnation === null) return data;
    return await instance.readMark() === String(saved.incarnation)
      ? data
      : { kind: "unusable", why: "The data directory holds another copy" };
  } catch (error) {
    return { kind: "unusable", why: messageOf(error) };
  }
}

function dataOf(state: DataState, isRunning: boolean): DataView {
  switch (state.kind) {
    case "empty":
      return { kind: "empty" };
    case "unusable":
      return { kind: "unusable", why: state.reason };
    case "present":
      return {
        kind: "present",
        systemId: state.systemId,
        timeline: Math.max(state.timeline, state.minRecoveryTimeline),
        shutdownLsn: !isRunning && state.controlState === "shut down"
          ? state.checkpointLsn
          : null,
      };
  }
}
