/**
 * Plans the upkeep around the main step: applying configuration, maintaining slots, supervising jobs and running an
 * operator's tasks. Upkeep steps are independent of each other, and a failed one never blocks a failover.
 *
 * @module
 */
import {
  activeEpoch,
  type ClusterState,
  grantOf,
  type MemberTask,
  newestEpoch,
  primaryId,
  streamTimeoutMs,
} from "../../cluster/mod.ts";
import { hasData, localEpoch } from "./local_data.ts";
import { planUpgradeWork } from "./plan_upgrade.ts";
import { isServerUp, type StandbyServer } from "./server_view.ts";
import type { AgentStep, Job } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** How long after a grant a standby is urged to stream. */
const HURRY_MS = 1000;
/** How long a clone or rewind from a doubtful source may make no progress. */
const STALE_JOB_TIMEOUT_MS = 10_000;
/** The same for a rewind from the current primary. pg_rewind reports no progress while it reads WAL or syncs files. */
const STALLED_REWIND_TIMEOUT_MS = 3_600_000;

/** Stops a standby that cannot make progress without a restart. The next plan starts it again. */
export function planRestart(state: ClusterState, view: LocalView): AgentStep | null {
  const { server, elapsed: { stuckMs, noProgressMs }, health: { brokenLoginsMs } } = view;
  if (server.kind !== "standby") return null;
  // It has paused its replay. A start raises these settings to the values in pg_control (T30).
  if (server.pausedFor?.length) {
    return { kind: "stop", mode: "fast", why: `The primary has higher values of ${server.pausedFor.join(", ")}` };
  }

  const epoch = newestEpoch(state);
  if (view.starts.restartedEpoch === epoch) return null;
  // Such a server could not serve as a primary, so during a change of primary it does not wait (R9).
  if (brokenLoginsMs !== null && (state.phase.kind !== "open" || brokenLoginsMs >= view.deadlines.failoverMs)) {
    return { kind: "stop_stuck", epoch, why: "New connections fail with a system error" };
  }

  // One that replays WAL from the archive is on an earlier timeline for a good reason.
  if (!server.replayDone || Math.min(stuckMs, noProgressMs) < view.deadlines.stuckMs) return null;
  return { kind: "stop_stuck", epoch, why: `It does not follow timeline ${grantOf(state, epoch)?.timeline}` };
}

/**
 * Whether a standby would never stream. One that has fetched the history of a failed takeover aims at that timeline,
 * and refuses all that do not descend from it. One that has received invalid WAL reads it again and again, instead of
 * asking for it. A start forgets both.
 */
export function isStuck(state: ClusterState, { saved, server, peers }: LocalView): boolean {
  const grant = grantOf(state, newestEpoch(state));
  if (!grant?.promoted || saved.upstream?.epoch !== grant.epoch) return false;
  if (server.kind !== "standby" || server.streaming) return false;
  if (server.ignoresHistory) return true;
  const isPrimaryUp = !server.refused && peers.source !== "unheard";
  return server.hasInvalidWal === true && isPrimaryUp;
}

/** The upkeep that runs before every step, because a step may depend on it or wait forever without it. */
export function* planPrerequisites(state: ClusterState, view: LocalView): Generator<AgentStep> {
  const { id, server, job, rejoin: { stall } } = view;
  const member = state.members.get(id);
  if (job && stall) {
    const isDoubted = stall.isSourceLost || isReinitDue(state, view);
    const isStale = isJobStale(state, job, stall.ms, { isDoubted });
    // A restart cancels a reinit.
    const isCancelled = job.kind === "clone" && view.rejoin.reinit !== "none" &&
      dueTask(state, view)?.kind === "restart";
    if (isStale || isCancelled) yield { kind: "abort_job" };
  }

  const upgradeWork = planUpgradeWork(state, view);
  if (upgradeWork) yield upgradeWork;
  if (wantsCheckpoint(state, view)) yield { kind: "checkpoint_timeline" };
  // In any phase, and even during a pause (R23). The processes of a member that is kept stopped may be the operator's.
  if (server.kind === "leftovers" && !job && hasData(state, view) && !member?.stopped) yield { kind: "end_orphans" };

  if (!isServerUp(server)) return;
  yield { kind: "note_started", server };
  if (server.unanswered) return;

  // Log outside changes before a step overwrites them (R27).
  if (view.settings.hasDrift) yield { kind: "undo_drift" };
  // Consumers wait for the standbys of a new sync rule before its barrier (R35).
  yield { kind: "tend_logical_slots" };
  // A manual pause is respected while the standby streams. Without a stream, it would prevent reconnecting (T37).
  if (server.kind === "standby" && server.pausedFor?.length === 0 && !server.streaming) yield { kind: "resume_replay" };
}

/** Whether an operator has asked for a clone, and this agent has not taken that up yet. */
export function isReinitDue({ members }: ClusterState, { id, startedTask }: LocalView): boolean {
  const task = members.get(id)?.task;
  return task?.kind === "reinit" && task.outcome === null && task.number !== startedTask;
}

/**
 * The upkeep that runs while the agent is idle. A reload during a step could activate prepared files too early (R22).
 */
export function* planUpkeep(state: ClusterState, view: LocalView): Generator<AgentStep> {
  const { phase } = state;
  const { server, job } = view;
  const isUp = isServerUp(server);
  const isAnswering = isUp && !server.unanswered;
  const isOpen = phase.kind === "open";
  if (server.kind === "primary") yield { kind: "hold_guard" };
  if (server.kind === "standby") yield* planStandbyUpkeep(state, view, server);
  if (isAnswering && isOpen) yield { kind: "retain_wal", epoch: phase.epoch };
  if (isUp) yield { kind: "renew_login" };
  if (!job && view.data.kind === "present") {
    if (isAnswering || !isUp) yield { kind: "apply_parameters" };
    yield { kind: "apply_hba" };
  }

  // The next start must be that of a closed standby, whoever orders it (R25).
  if (isUp) {
    yield { kind: "keep_closed" };
    yield { kind: "reload_if_asked" };
  }
  yield { kind: "rotate_log" };
  if (view.instance.hasOldHost && isAnswering && !job) yield* planAddressChange(state, view);
}

function* planStandbyUpkeep(state: ClusterState, view: LocalView, server: StandbyServer): Generator<AgentStep> {
  const { phase } = state;
  const { upstream } = view.saved;
  if (!server.streaming) {
    const followsWinner = phase.kind === "granted" && upstream?.epoch === phase.epoch;
    if (followsWinner && view.elapsed.phaseMs < HURRY_MS) yield { kind: "hurry_stream" };
    return;
  }

  yield { kind: "release_guard" };
  // This replaces a short `wal_receiver_timeout`, which would also apply to logical replication (R40).
  if (server.blockedMs >= streamTimeoutMs(view.deadlines.failoverMs)) yield { kind: "reconnect_stream" };
  // While a clone is pending or running, the server that streams may be the one that it will replace (R29).
  const isBeingReplaced = view.job || view.rejoin.reinit !== "none" || isReinitDue(state, view);
  if (view.rejoin.mayHaveOldData && !isBeingReplaced && upstream) {
    yield { kind: "drop_old_data", upstream: upstream.id };
  }
}

/**
 * Restarts a server that listens on an outdated address. The agent uses the socket, so only other nodes would notice.
 */
function* planAddressChange(state: ClusterState, { id, server }: LocalView): Generator<AgentStep> {
  const { phase } = state;
  if (phase.kind !== "open" && phase.kind !== "granted") return;
  if (server.kind === "standby" || phase.kind === "granted") {
    yield { kind: "stop", mode: "fast", why: "It was started with another host than listen in [postgresql] has" };
  } else if (state.members.get(id)?.task?.outcome !== null) {
    // As a task, the restart of a primary is not taken for a failure.
    yield { kind: "propose", command: { type: "task", id, kind: "restart", inPlace: true, atMs: 0 } };
  }
}

/**
 * The task that may run now; null for none. An operator's task does not disturb a node during a change of primary. The
 * exception is a standby that the new primary may be waiting for: it accepts a reinit, and the restart that cancels one
 * (R21).
 */
export function dueTask(state: ClusterState, view: LocalView): MemberTask | null {
  const { phase, members } = state;
  const task = members.get(view.id)?.task;
  if (task?.outcome !== null) return null;
  if (phase.kind === "open") return phase.switchover ? null : task;
  if (phase.kind !== "granted" || primaryId(state) === view.id) return null;
  const cancelsReinit = task.kind === "restart" && view.rejoin.reinit !== "none";
  return task.kind === "reinit" || cancelsReinit ? task : null;
}

/** Runs the task that is due, unless a job owns the data directory. */
export function planTask(state: ClusterState, view: LocalView): AgentStep[] {
  const task = dueTask(state, view);
  return task && !view.job ? [{ kind: "run_task", task }] : [];
}

/**
 * Whether the local primary should run a checkpoint on its new timeline, which pg_rewind needs (T17). Normally it opens
 * first, so that clients need not wait. But a member that waits to be rewound may be the only one that can confirm the
 * barrier, so the checkpoint then comes before the opening.
 */
export function wantsCheckpoint(state: ClusterState, view: LocalView): boolean {
  const { server, saved, rendered } = view;
  const active = localEpoch(state, view);
  if (!active || server.kind !== "primary") return false;

  const { phase: { kind, epoch } } = active;
  if (saved.epoch !== epoch || view.checkpoints.checkpointEpoch === epoch) return false;
  const isOpen = kind === "open" && rendered.hba === "open";
  return isOpen || view.peers.isCheckpointAwaited;
}

/**
 * Whether a clone or rewind should be aborted: its source, which may be frozen or have a hung disk, has sent nothing
 * for a while, and there is a reason to expect better of another try. A job that makes progress may be nearly done.
 *
 * @param isDoubted Whether the source is a standby that no longer streams, or an operator has asked for a new clone.
 */
export function isJobStale(
  state: ClusterState,
  { kind, epoch }: Job,
  noProgressMs: number,
  { isDoubted } = { isDoubted: false },
): boolean {
  if (kind === "rewind" && noProgressMs >= STALLED_REWIND_TIMEOUT_MS) return true;
  const hasSource = kind === "clone" || kind === "rewind";
  const active = activeEpoch(state);
  return hasSource && active > 0 && (epoch < active || isDoubted) && noProgressMs >= STALE_JOB_TIMEOUT_MS;
}
