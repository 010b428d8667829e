/**
 * A primary's own verdict on whether it can continue its epoch (R7 a). The agent only reports a failure. The leader
 * decides whether a failover would help.
 *
 * @module
 */
import { type ClusterState, type FailoverDeadlines, type Grant, newestRule } from "../../cluster/mod.ts";
import type { PrimaryFailure } from "../report/health.ts";
import { isMet } from "../report/replication.ts";
import { isShutDown, localEpoch } from "./local_data.ts";
import { isPastTakeover } from "./plan_primary.ts";
import type { ServerView } from "./server_view.ts";
import type { LocalView, OpenFailure } from "./view.ts";

/** After this many failed takeover steps, another member is chosen. */
const MAX_TAKEOVER_FAILURES = 3;

/** Why this node cannot continue as primary; null if it can, or is not the primary (R7 a). */
export function primaryFailureOf(state: ClusterState, view: LocalView): PrimaryFailure | null {
  const active = localEpoch(state, view);
  if (!active) return null;
  const { phase: { kind, epoch }, grant } = active;
  const { id: member, server, deadlines, takeover: { openFailure }, elapsed: { noProgressMs } } = view;
  const failure = grant.promoted ? serverFailureOf(state, epoch, view) : null;
  if (failure || kind === "open") return failure;

  // The epoch has not opened yet, so the takeover itself may have failed.
  if (!grant.promoted && server.kind === "standby" && isPastTakeover(state, active, view, server)) {
    return { reason: "takeover_failed", detail: { kind: "wal_mismatch" } };
  }

  if (openFailure && isPersistent(openFailure, grant, deadlines)) {
    const { cause, message: text } = openFailure;
    return { reason: "open_failed", cause, detail: { kind: "open_failed", member, text } };
  }
  if (grant.promoted || noProgressMs < deadlines.takeoverNoProgressMs) return null;
  const detail = { kind: "standstill", member, server: server.kind, ms: noProgressMs } as const;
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
  const { id, server, saved, instance: { isShutDownExternally } } = view;
  if (server.kind === "primary") {
    if (!server.failing) return null;
    return { reason: server.failing.reason, detail: { kind: "error", text: server.failing.detail } };
  }
  if (server.kind === "hung") return { reason: "postmaster_gone", detail: { kind: "error", text: server.detail } };

  const task = members.get(id)?.task;
  if (task?.kind === "restart" && task.inPlace && task.outcome === null) {
    return { reason: "restart", detail: { kind: "restart_requested", member: id } };
  }
  if (isShutDown(view) && !isShutDownExternally && saved.epoch === epoch) {
    return { reason: "restart", detail: { kind: "started_again", member: id } };
  }
  return isShutDownExternally && server.kind !== "standby"
    ? { reason: "shut_down", detail: { kind: "shut_down" } }
    : { reason: "postmaster_gone", detail: { kind: "stopped" } };
}

/**
 * Whether too few standbys stream to confirm the barrier. They may be cloning, which has no time limit. A new epoch
 * would only stop their source and make them start over (R21).
 */
export function awaitsStandbys(state: ClusterState, server: ServerView): boolean {
  const rule = newestRule(state);
  return server.kind === "primary" && !server.unanswered && rule !== null && !isMet(rule, server.standbys);
}
