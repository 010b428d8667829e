/**
 * The parts of a plan that do not depend on the member's role.
 *
 * @module
 */
import {
  type ClusterState,
  grantOf,
  type MemberTask,
  newestEpoch,
  primaryId,
  streamTimeoutMs,
} from "../../cluster/mod.ts";
import { hasData, isJobStale, wantsCheckpoint } from "./local_data.ts";
import { planUpgradeChore } from "../upgrade.ts";
import { type AgentStep, isServerUp, type LocalView } from "./view.ts";

/** How long after a grant a standby is urged to stream. */
const HURRY_MS = 1000;

/** Stops a standby that only a new start brings further. */
export function planRestart(state: ClusterState, view: LocalView): AgentStep | null {
  const { server, stuckMs, noProgressMs, restartedEpoch, brokenLoginsMs } = view;
  if (server.kind !== "standby") return null;
  // It has paused its replay. A start raises these settings to the values in pg_control (T30).
  if (server.pausedFor?.length) {
    return { kind: "stop", mode: "fast", why: `The primary has higher values of ${server.pausedFor.join(", ")}` };
  }
  const epoch = newestEpoch(state);
  if (restartedEpoch === epoch) return null;
  // Such a server could not serve as a primary, so during a change of primary it does not wait (R9).
  if (brokenLoginsMs !== null && (state.phase.kind !== "open" || brokenLoginsMs >= view.deadlines.failoverMs)) {
    return { kind: "stop_stuck", epoch, why: "New connections fail with a system error" };
  }
  // One that replays WAL from the archive is on an earlier timeline for a good reason.
  return Math.min(stuckMs, noProgressMs) >= view.deadlines.stuckMs && server.replayDone
    ? { kind: "stop_stuck", epoch, why: `It does not follow timeline ${grantOf(state, epoch)?.timeline}` }
    : null;
}

/**
 * Whether a standby would never stream. One that has fetched the history of a failed takeover aims at that timeline,
 * and refuses all that do not descend from it. One that has received invalid WAL reads it again and again, instead of
 * asking for it. A start forgets both.
 */
export function isStuck(state: ClusterState, { saved, server, source }: LocalView): boolean {
  const grant = grantOf(state, newestEpoch(state));
  if (!grant?.promoted || saved.upstream?.epoch !== grant.epoch) return false;
  if (server.kind !== "standby" || server.streaming) return false;
  return server.ignoresHistory === true || server.hasInvalidWal === true && !server.refused && source !== "unheard";
}

/**
 * The chores that go before every step, because a step may depend on them or wait for ever without them. They don't
 * exclude each other, and come in three groups: those that need no server, such as aborting a stale job or ending
 * orphans; noting that a server runs; and those that need its answers.
 */
export function* planFirst(state: ClusterState, view: LocalView): Generator<AgentStep> {
  const { id, server, job, stall } = view;
  const member = state.members.get(id);
  if (job && stall) {
    const isStale = isJobStale(state, job, stall.ms, stall.isSourceLost || isReinitDue(state, view));
    // A restart gives a reinit up.
    const isGivenUp = job.kind === "clone" && view.mustClone && dueTask(state, view)?.kind === "restart";
    if (isStale || isGivenUp) yield { kind: "abort_job" };
  }
  const upgradeChore = planUpgradeChore(state, view);
  if (upgradeChore) yield upgradeChore;
  if (wantsCheckpoint(state, view, view.isCheckpointAwaited)) yield { kind: "checkpoint_timeline" };
  // In any phase, and even during a pause (R23). The processes of a member that is kept stopped may be the operator's.
  if (server.kind === "leftovers" && !job && hasData(state, view) && !member?.stopped) yield { kind: "end_orphans" };
  if (!isServerUp(server)) return;
  yield { kind: "note_started", server };
  if (server.unanswered) return;
  // Before a step overwrites them (R27).
  if (view.hasDrift) yield { kind: "undo_drift" };
  // Consumers wait for the standbys of a new sync rule before its barrier (R35).
  yield { kind: "tend_logical_slots" };
  // A pause by hand is respected while the standby streams. Without a stream, it would prevent reconnecting (T37).
  if (server.kind === "standby" && server.pausedFor?.length === 0 && !server.streaming) yield { kind: "resume_replay" };
}

/** Whether an operator has asked for a clone, and this agent has not taken that up yet. */
export function isReinitDue({ members }: ClusterState, { id, startedTask }: LocalView): boolean {
  const task = members.get(id)?.task;
  return task?.kind === "reinit" && task.outcome === null && task.number !== startedTask;
}

/** These run between steps, because a reload during one could activate prepared files too early (R22). */
export function* planUpkeep(state: ClusterState, view: LocalView): Generator<AgentStep> {
  const { phase } = state;
  const { id, server, saved, job } = view;
  const isUp = isServerUp(server);
  const isAnswering = isUp && !server.unanswered;
  const isOpen = phase.kind === "open";
  if (server.kind === "primary") yield { kind: "hold_guard" };
  if (server.kind === "standby" && server.streaming) {
    yield { kind: "release_guard" };
    // This replaces a short `wal_receiver_timeout`, which would also apply to logical replication (R40).
    if (server.blockedMs >= streamTimeoutMs(view.deadlines.failoverMs)) yield { kind: "reconnect_stream" };
    // When a clone begins or goes on, the copy that it will set aside may still stream (R29).
    const isReplaced = job || view.mustClone || isReinitDue(state, view);
    if (view.mayHaveOldData && !isReplaced && saved.upstream) {
      yield { kind: "drop_old_data", upstream: saved.upstream.id };
    }
  } else if (server.kind === "standby" && phase.kind === "granted" && saved.upstream?.epoch === phase.epoch) {
    if (view.phaseMs < HURRY_MS) yield { kind: "hurry_stream" };
  }
  if (isAnswering && isOpen) yield { kind: "retain_wal", epoch: phase.epoch };
  if (isUp) yield { kind: "renew_login" };
  if (!job && view.data.kind === "present") {
    if (isAnswering || !isUp) yield { kind: "apply_parameters" };
    yield { kind: "apply_hba" };
  }
  // The next start must be that of a closed standby, whoever orders it (R25).
  if (isUp) yield* [{ kind: "keep_closed" }, { kind: "reload_if_asked" }] as const;
  yield { kind: "rotate_log" };
  // The agent itself uses the socket, so only the other members would notice that PostgreSQL has an old address.
  if (!view.hasOldHost || !isAnswering || job || !isOpen && phase.kind !== "granted") return;
  if (server.kind === "standby" || !isOpen) {
    yield { kind: "stop", mode: "fast", why: "It was started with another host than listen in [postgresql] has" };
  } else if (state.members.get(id)?.task?.outcome !== null) {
    // As a task, the restart of a primary is not taken for a failure.
    yield { kind: "propose", command: { type: "task", id, kind: "restart", inPlace: true, atMs: 0 } };
  }
}

/**
 * An operator's task does not disturb a node during a change of primary. The exception is a standby that the new
 * primary may be waiting for: it accepts a reinit, and the restart that cancels one (R21).
 */
export function dueTask(state: ClusterState, view: LocalView): MemberTask | null {
  const { phase, members } = state;
  const task = members.get(view.id)?.task;
  if (task?.outcome !== null) return null;
  if (phase.kind === "open") return phase.switchover ? null : task;
  if (phase.kind !== "granted" || primaryId(state) === view.id) return null;
  return task.kind === "reinit" || task.kind === "restart" && view.mustClone ? task : null;
}

export function planTask(state: ClusterState, view: LocalView): AgentStep[] {
  const task = dueTask(state, view);
  return task && !view.job ? [{ kind: "run_task", task }] : [];
}
