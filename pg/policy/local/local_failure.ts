/**
 * A primary's own verdict on whether it can continue its epoch. The agent only reports a failure. The leader
 * decides whether a failover would help.
 *
 * @module
 */
import { type ClusterState, type FailoverDeadlines, type Grant, newestRule } from "../../cluster/mod.ts";
import type { PrimaryFailure } from "../report/health.ts";
import { isMet } from "../report/replication.ts";
import { type ActiveEpoch, isShutDown, localEpoch } from "./local_data.ts";
import { isPastTakeover } from "./plan_primary.ts";
import type { ServerView } from "./server_view.ts";
import type { LocalView, OpenFailure } from "./view.ts";

/** After this many failed takeover steps, another member is chosen. */
const MAX_TAKEOVER_FAILURES = 3;

/** Why this node cannot continue as primary; null if it can, or is not the primary. */
export function primaryFailureOf(state: ClusterState, view: LocalView): PrimaryFailure | null {
  const active = localEpoch(state, view);
  if (!active) return null;
  const { phase, grant } = active;
  // Before the promotion, the server is not expected to run as a primary.
  const serverFailure = grant.promoted ? serverFailureOf(state, phase.epoch, view) : null;
  if (serverFailure) return serverFailure;
  return phase.kind === "open" ? null : takeoverFailureOf(state, active, view);
}

/** Why a winner that has not opened yet should give up; null if it may keep trying. */
function takeoverFailureOf(state: ClusterState, active: ActiveEpoch, view: LocalView): PrimaryFailure | null {
  const { grant } = active;
  const { id, server, deadlines } = view;
  // Its WAL no longer matches the grant, which no retry can change.
  if (!grant.promoted && server.kind === "standby" && isPastTakeover(state, active, view, server)) {
    return { reason: "takeover_failed", detail: { kind: "wal_mismatch" } };
  }

  const { openFailure } = view.takeover;
  if (openFailure && isPersistent(openFailure, grant, deadlines)) {
    const { cause, message } = openFailure;
    return { reason: "open_failed", cause, detail: { kind: "open_failed", member: id, text: message } };
  }

  // A standstill is a takeover that makes no progress. After the promotion there is no such deadline, because the
  // barrier may have to wait for a standby's clone.
  const { noProgressMs } = view.elapsed;
  if (grant.promoted || noProgressMs < deadlines.takeoverNoProgressMs) return null;
  const detail = { kind: "standstill", member: id, server: server.kind, ms: noProgressMs } as const;
  return { reason: "open_failed", cause: "standstill", detail };
}

/** Whether a winner has failed often and long enough to give up. A promoted one gets more time for its barrier. */
function isPersistent({ count, sinceMs, cause }: OpenFailure, grant: Grant, deadlines: FailoverDeadlines): boolean {
  if (count < MAX_TAKEOVER_FAILURES) return false;
  if (!grant.promoted) return true;
  return sinceMs >= (cause === "timeout" ? deadlines.slowBarrierMs : deadlines.failoverMs);
}

/** Why a promoted server no longer works as a primary; null if it does. A restart needs a new epoch too (R24). */
function serverFailureOf({ members }: ClusterState, epoch: number, view: LocalView): PrimaryFailure | null {
  const { id, server, saved } = view;
  const { isShutDownExternally } = view.instance;
  if (server.kind === "primary") {
    if (!server.failing) return null;
    return { reason: server.failing.reason, detail: { kind: "error", text: server.failing.detail } };
  }
  if (server.kind === "hung") return { reason: "postmaster_exited", detail: { kind: "error", text: server.detail } };

  // The server is no longer a primary. Rule out the deliberate causes before reporting a crash.
  const task = members.get(id)?.task;
  const isRestartRequested = task?.kind === "restart" && task.inPlace && task.outcome === null;
  if (isRestartRequested) {
    return { reason: "restart", detail: { kind: "restart_requested", member: id } };
  }
  // A clean shutdown that this agent did not see an outsider cause, as after a restart of the whole node.
  const isCleanRestart = isShutDown(view) && !isShutDownExternally && saved.epoch === epoch;
  if (isCleanRestart) {
    return { reason: "restart", detail: { kind: "started_again", member: id } };
  }
  // If it already runs again as a standby, as after `pg_ctl restart`, the operator did not mean it to stay down.
  return isShutDownExternally && server.kind !== "standby"
    ? { reason: "shut_down", detail: { kind: "shut_down" } }
    : { reason: "postmaster_exited", detail: { kind: "stopped" } };
}

/**
 * Whether too few standbys stream to confirm the barrier. They may be cloning, which has no time limit. A new epoch
 * would only stop their source and make them start over (R21).
 */
export function awaitsStandbys(state: ClusterState, server: ServerView): boolean {
  const rule = newestRule(state);
  return server.kind === "primary" && !server.unanswered && rule !== null && !isMet(rule, server.standbys);
}
