import { messageOf } from "../../base/mod.ts";
import {
  type ClusterState,
  countsForQuorum,
  currentPrimary,
  type MemberId,
  newestRule,
} from "../cluster/mod.ts";
import type { DataState } from "../instance/mod.ts";
import {
  type DataView,
  type LocalView,
  primaryFailureOf,
  type ServerView,
  type SourceView,
  usableSlotNames,
} from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import {
  noteKnownLeader,
  queueObservation,
  recordView,
  requestContact,
} from "./latest_view.ts";
import { observePostgres } from "./observe_postgres.ts";
import { describeHbaFault, whyLoginsFail } from "./reconcile_hba.ts";
import { broadcastReport } from "./report.ts";
import { trackDurations, trackLostMs } from "./timing.ts";
import { mayFetchWal } from "./wal_supply.ts";

/**
 * Observes the local PostgreSQL and reports to all members. Calls are serialized, so that reports stay in order.
 *
 * @param agent The agent.
 * @returns What was seen.
 */
export async function observeNode(agent: AgentState): Promise<LocalView> {
  return await queueObservation(agent, () => observeOnce(agent));
}

async function observeOnce(agent: AgentState): Promise<LocalView> {
  const { ports } = agent.options;
  const { jobs: { running: job }, durable: { saved } } = agent;
  const server = await observePostgres(agent);
  const data = await observeData(agent, server);
  // A job ended meanwhile. The observation may miss its result, which would repeat the job.
  const isOld = job !== null && agent.jobs.running !== job;
  // Never combine an older observation with newer durable state: more WAL may have arrived before the upstream was
  // cleared (R12).
  if (isOld || agent.durable.saved !== saved) return await observeOnce(agent);
  const state = ports.state();
  const view = viewOf(agent, state, data, server);
  recordView(agent, view, agent.options.clock.nowMs());
  if (agent.contact.isConfirmed) {
    const { oldestWal, version, logical, unsafeSubscriptions } = agent.postgres;
    broadcastReport(agent, state, view, {
      oldestLsn: oldestWal.lsn,
      version,
      unsafeSubscriptions: server.kind === "primary" ? unsafeSubscriptions : [],
      logicalSlots: usableSlotNames(logical.failoverSlots),
      freeBytes: agent.probe.freeBytes,
    });
  }
  return view;
}

/** Updates the last view with the agent's own changes, without querying PostgreSQL. */
export function refreshView(agent: AgentState): LocalView | null {
  const { observed: { view }, options, files: { rendered } } = agent;
  if (!view) return null;
  const { data, server } = view;
  // Closing has terminated all other sessions.
  const seen = rendered.hba === "closed" && "sessions" in server
    ? { ...server, sessions: 0 }
    : server;
  const again = viewOf(agent, options.ports.state(), data, seen);
  recordView(agent, again);
  return again;
}

function viewOf(
  agent: AgentState,
  state: ClusterState,
  data: DataView,
  server: ServerView,
): LocalView {
  const { options } = agent;
  const nowMs = options.clock.nowMs();
  // Only a round trip proves contact in mode off, where others act on this node's silence (R30), and on a closed
  // server, which may not have applied the end of its epoch yet (R28).
  const { hba } = agent.files.rendered;
  const needsRoundTrip = state.mode === "off" || hba === "closed" ||
    hba === "closing";
  if (needsRoundTrip) requestContact(agent, nowMs);
  else noteKnownLeader(agent, nowMs);
  const view: LocalView = {
    id: options.id,
    saved: agent.durable.saved,
    data,
    adopts: isAdoptable(agent, data),
    server,
    rendered: agent.files.rendered,
    job: agent.jobs.running,
    barrier: agent.barrier.rule,
    slots: agent.postgres.slots,
    idleSlots: agent.postgres.idleSlots,
    logins: agent.postgres.logins,
    isShutOut: !options.ports.isAdmitted(agent.password.current.verifier),
    checkpointEpoch: agent.checkpoints.epoch,
    checkpointed: agent.checkpoints.doneSwitchover,
    checkpointingFor: agent.checkpoints.runningSwitchover,
    mayHaveBeenEmpty: agent.files.mayHaveBeenEmpty,
    canRewind: options.canRewind,
    source: sourceOf(agent, state),
    rewindFailed: agent.jobs.rewindFailed,
    upstreamOldestLsn: options.ports.oldestLogOf(
      agent.durable.saved.upstream?.id ?? 0,
    ),
    mayFetchWal: mayFetchWal(agent),
    areCommitsWaiting: areCommitsWaiting(agent, state),
    isShutDownByHand: agent.postgres.isShutDownByHand,
    failedStarts: agent.failures.failedStarts,
    failures: agent.failures.count,
    failure: agent.failures.message,
    config: configView(agent),
    loginsRefused: whyLoginsFail(agent),
    cascade: cascadeOf(agent, state),
    mustClone: agent.jobs.mustClone,
    lonelyMs: nowMs - agent.contact.leaderSeenAtMs,
    unacknowledgedMs: nowMs - agent.probe.acknowledgedAtMs,
    electionTimeoutMs: options.electionTimeoutMs,
    ...trackDurations(agent, state, server, nowMs),
    lostMs: 0,
  };
  const isLost = primaryFailureOf(state, view) !== null;
  return { ...view, lostMs: trackLostMs(agent, isLost, nowMs) };
}

function configView(agent: AgentState): LocalView["config"] {
  const { version, pendingRestart, pendingPrimary, fault } = agent.config;
  return {
    version,
    pendingRestart,
    pendingPrimary,
    ...agent.config.isStatusStale && { isStale: true },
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

/** Whether commits wait, and this member could confirm them. */
function areCommitsWaiting(
  { options: { id, ports } }: AgentState,
  state: ClusterState,
): boolean {
  const rule = newestRule(state);
  const own = state.members.get(id);
  if (!rule || !own || !countsForQuorum({ ...own, counted: true })) {
    return false;
  }
  const streaming = rule.standbys.filter((copy) =>
    copy.id !== id && ports.isStreaming(copy.id, rule.epoch)
  );
  return streaming.length < rule.required;
}

function cascadeOf(
  { options: { id, ports } }: AgentState,
  state: ClusterState,
): MemberId | null {
  const source = state.members.get(id)?.tags.cascadeFrom ?? null;
  const isPrimary = source !== null && currentPrimary(state)?.id === source;
  const { phase } = state;
  if (source === null || isPrimary || phase.kind !== "open") return null;
  return ports.isStreaming(source, phase.epoch) ? source : null;
}

/** Whether adoption of the existing database is configured or has begun. */
function isAdoptable(
  { options, durable: { saved } }: AgentState,
  data: DataView,
): boolean {
  if (data.kind !== "present" || saved.founding > 0) return false;
  return saved.adopted === data.systemId ||
    (options.adopt && saved.adopted === "" && saved.incarnation === null);
}

const FOREIGN_DATA: DataView = {
  kind: "unusable",
  isForeign: true,
  why:
    "The data directory holds a database of another cluster or version: correct data_dir in [postgresql], or move it away to have this node cloned",
};

async function observeData(
  { options, jobs: { running: job }, observed: { view }, durable: { saved } }:
    AgentState,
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
    const found = await instance.inspect();
    const data = dataOf(found, isRunning);
    const isDatabase = found.kind === "present" ||
      (found.kind === "unusable" && found.isOtherVersion);
    if (!isDatabase) return data;
    if (saved.incarnation === null) {
      // Another version's data can be this node's own only after an upgrade, when its clone was interrupted.
      const wasUpgraded = options.ports.state().formerSystemId !== undefined;
      const mayReplace = data.kind === "present" ||
        (wasUpgraded && await instance.readMark() !== null);
      return mayReplace ? data : FOREIGN_DATA;
    }
    if (await instance.readMark() === String(saved.incarnation)) return data;
    const isOurs = data.kind === "present" &&
      data.systemId === options.ports.state().systemId;
    return isOurs
      ? { kind: "unusable", why: "The data directory holds another copy" }
      : FOREIGN_DATA;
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
        ...state.origin && { origin: state.origin },
        timeline: Math.max(state.timeline, state.minRecoveryTimeline),
        shutdownLsn: !isRunning && state.controlState === "shut down"
          ? state.checkpointLsn
          : null,
      };
  }
}
