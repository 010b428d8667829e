/**
 * Plans the upkeep around the main step: applying configuration, maintaining slots, and supervising
 * background work. Upkeep steps are independent of each other, and a failed one never blocks a failover.
 *
 * `steps.ts` describes each step.
 *
 * @module
 */
import { type ClusterState, streamTimeoutMs } from "../../cluster/mod.ts";
import { hasData, localEpoch } from "./local_data.ts";
import { isReinitDue } from "./plan_tasks.ts";
import { planUpgradeWork } from "./plan_upgrade.ts";
import { isServerUp, type StandbyServer } from "./server_view.ts";
import { mustAbortJob } from "./stale_job.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** For how long after a primary is chosen its standbys are woken to connect, instead of awaiting their next retry. */
const HURRY_MS = 1000;

/** The upkeep that runs before every step, because a step may depend on it or wait forever without it. */
export function* planPrerequisites(state: ClusterState, view: LocalView): Generator<AgentStep> {
  const { id, server, job } = view;
  const member = state.members.get(id);
  if (mustAbortJob(state, view)) yield { kind: "abort_job" };

  const upgradeWork = planUpgradeWork(state, view);
  if (upgradeWork) yield upgradeWork;
  if (wantsCheckpoint(state, view)) yield { kind: "checkpoint_timeline" };
  // Processes that outlive their postmaster could still write to the data directory, so they are killed in any phase
  // (R23). The exceptions are those that may belong to a job, or to an operator who keeps this node stopped.
  const mayBeInUse = job !== null || member?.stopped;
  if (server.kind === "leftovers" && !mayBeInUse && hasData(state, view)) yield { kind: "end_orphans" };

  if (!isServerUp(server)) return;
  yield { kind: "note_started", server };
  if (server.unanswered) return;

  // Log outside changes before a step overwrites them (R27).
  if (view.settings.hasDrift) yield { kind: "undo_drift" };
  // Logical replication must wait for a new set of synchronous standbys before the barrier retires the old set (R35).
  yield { kind: "tend_logical_slots" };

  if (server.kind !== "standby") return;
  // A manual pause is respected while the standby streams. Without a stream, it would prevent reconnecting (T37).
  const isPausedManually = server.pausedFor?.length === 0;
  if (isPausedManually && !server.streaming) yield { kind: "resume_replay" };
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

  // The guard process stops a primary whose agent has died. A streaming standby no longer needs it (R8).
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
    // This server accepts no writes, so it is simply stopped and started again.
    yield {
      kind: "stop",
      mode: "fast",
      why: "PostgreSQL was started with an address that differs from listen in [postgresql]",
    };
    return;
  }

  const hasPendingTask = state.members.get(id)?.task?.outcome === null;
  if (!hasPendingTask) {
    // As a task, the restart of a primary is not taken for a failure.
    yield { kind: "propose", command: { type: "task", id, kind: "restart", inPlace: true, atMs: 0 } };
  }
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

  const { kind, epoch } = active.phase;
  if (saved.epoch !== epoch || view.checkpoints.checkpointEpoch === epoch) return false;
  const isOpen = kind === "open" && rendered.hba === "open";
  return isOpen || view.peers.isCheckpointAwaited;
}
