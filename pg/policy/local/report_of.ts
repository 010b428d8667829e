import { activeEpoch, type ClusterState, newestRule, type Position, positionOf } from "../../cluster/mod.ts";
import {
  acceptedFingerprints,
  hasData,
  isUngrantedTimeline,
  knownPosition,
  lacksRoomForWal,
  localEpoch,
} from "./local_data.ts";
import { nextStep } from "./plan.ts";
import { isPastTakeover } from "./plan_primary.ts";
import { isDetachedWithoutData, isSealed, isShutDown } from "./plan_sealing.ts";
import {
  type AgentReport,
  type FollowReport,
  type InstanceState,
  isMet,
  type PrimaryFailure,
  type PrimaryReport,
  type Trouble,
} from "../report.ts";
import { planUpgrade } from "../upgrade.ts";
import { type AgentStep, isServerUp, type LocalView, type ServerView } from "./view.ts";

/** After this many failed takeover steps, another member is chosen. */
const MAX_TAKEOVER_FAILURES = 3;

/** Shorter values are numbers, units or booleans, or could match part of any word. */
const MIN_SECRET_CHARS = 6;

/** A report without its boot ID and sequence number. */
type UnnumberedReport = Omit<AgentReport, "boot" | "sequence">;

/** Builds the report on the local PostgreSQL for the other members (R10). */
export function reportOf(state: ClusterState, view: LocalView): UnnumberedReport {
  const { id, saved, server, data } = view;
  const sealed = isSealed(state, view);
  const blank = isDetachedWithoutData(state, view);
  const { phase } = state;
  // A member that is about to get its new directory must not be taken for one without data (R44).
  const isOut = phase.kind === "sealing" && !planUpgrade(state, view) &&
    (sealed || (blank && saved.pledge >= phase.epoch));
  const failure = primaryFailureOf(state, view);
  const step = nextStep(state, view);
  const trouble = troubleOf(view, step);
  return {
    id,
    pledge: saved.pledge,
    incarnation: blank || (data.kind === "present" && !view.job) ? saved.incarnation : null,
    state: step.kind === "keep" ? "failed" : stateOf(state, view, sealed),
    role: isServerUp(server) ? server.kind : "none",
    sealed: isOut ? phase.epoch : 0,
    position: positionOfView(state, view),
    ...isShutDown(view) && { isShutDown: true },
    ...isClosedStandby(view) && { isClosed: true },
    ...step.kind === "keep" && { isKept: true },
    ...saved.epoch > 0 ? { followed: saved.followed } : {},
    timeline: timelineOf(view),
    replayLsn: replayOf(view),
    ...failure &&
      {
        failure: {
          ...failure,
          epoch: activeEpoch(state),
          detail: redacted(state, failure.detail),
        },
      },
    ...view.agentRefused !== undefined && { agentRefused: view.agentRefused },
    ...loginsRefusedOf(state, view),
    primary: primaryReport(state, view),
    following: followReport(view, step),
    ...isAdopting(state, view) ? { adopts: true } : {},
    needsClone: step.kind === "await_leave",
    readyForSwitchover: phase.kind === "open" && hasNothingToDo(view, step) ? phase.switchover?.number ?? 0 : 0,
    ...step.kind === "await_checkpoint" ? { awaitsCheckpoint: true } : {},
    config: { ...view.config, fault: redactParameterValues(state, view.config.fault) },
    trouble: trouble && redacted(state, trouble),
    ...(server.kind === "hung" || "unanswered" in server && server.unanswered !== null) && { isUnanswered: true },
  };
}

/** A standby that streams can take over without answering a query, but not without its postmaster (R37). */
function hasNothingToDo({ server, loginsRefused }: LocalView, step: AgentStep): boolean {
  return step.kind === "idle" && (step.why === null || server.kind === "standby" && server.streaming && !loginsRefused);
}

function loginsRefusedOf(
  state: ClusterState,
  { rendered, loginsRefused = null }: LocalView,
): Pick<AgentReport, "loginsRefused"> {
  const why = redactParameterValues(state, loginsRefused);
  return rendered.hba !== "open" || why === null ? {} : { loginsRefused: why };
}

function stateOf(state: ClusterState, view: LocalView, sealed: boolean): InstanceState {
  const { job, server, data } = view;
  if (job?.kind === "clone") return "cloning";
  if (job?.kind === "rewind") return "rewinding";
  if (job) return "starting";
  if (sealed) return "sealed";
  if (planUpgrade(state, view) && server.kind === "stopped" && view.failures === 0) return "stopped";
  if (isForeignDatabase(state, view)) return "failed";
  switch (server.kind) {
    case "stopped":
      return data.kind === "unusable" || view.failures > 0 || view.crashLoop ? "failed" : "stopped";
    case "leftovers":
    case "hung":
      return "failed";
    case "starting":
      return "starting";
    case "standby":
      return server.streaming ? "streaming" : "running";
    case "primary":
      return "running";
  }
}

/** Whether this node has an existing database that the cluster can still adopt. */
function isAdopting({ systemId }: ClusterState, view: LocalView): boolean {
  return systemId === null && view.adopts === true;
}

/** Whether the data directory holds a database that pgraft did not create and that is not this cluster's. */
function isForeignDatabase(state: ClusterState, view: LocalView): boolean {
  const { systemId } = state;
  const { data, saved } = view;
  return !isAdopting(state, view) && data.kind === "present" && saved.bootstrapAttempt === 0 &&
    (saved.incarnation === null || data.systemId !== systemId);
}

function positionOfView(state: ClusterState, view: LocalView): Position | null {
  if (!hasData(state, view) || view.job) return null;
  const { server, saved } = view;
  if (!isServerUp(server)) return knownPosition(state, view);
  if (isUngrantedTimeline(state, view, server.timeline)) return null;
  const lsn = server.kind === "standby" ? server.endLsn : server.flushLsn;
  return positionOf(state, saved.epoch, lsn);
}

function isClosedStandby({ server, rendered: { hba } }: LocalView): boolean {
  return server.kind === "standby" && (hba === "closed" || hba === "closing");
}

function timelineOf({ server, data }: LocalView): number {
  const ofServer = isServerUp(server) ? server.timeline : 0;
  const ofData = data.kind === "present" ? data.timeline : 0;
  return Math.max(ofServer, ofData);
}

function replayOf({ server }: LocalView): number {
  if ("replayLsn" in server) return server.replayLsn ?? 0;
  return server.kind === "primary" ? server.flushLsn : 0;
}

/** Why this node cannot continue as primary; null if it can, or is not the primary (R7 a). */
export function primaryFailureOf(state: ClusterState, view: LocalView): PrimaryFailure | null {
  const active = localEpoch(state, view);
  if (!active) return null;
  const { phase: { kind, epoch }, grant } = active;
  const { id: member, server, noProgressMs } = view;
  const failure = grant.promoted ? serverFailureOf(state, epoch, view) : null;
  if (failure || kind === "open") return failure;
  if (!grant.promoted && server.kind === "standby" && isPastTakeover(state, active, view, server)) {
    return { reason: "takeover_failed", detail: { kind: "wal_mismatch" } };
  }
  const { count = 0, sinceMs = 0, cause = "", message: text = "" } = view.openFailure ?? {};
  const { slowBarrierMs, failoverMs, takeoverNoProgressMs } = view.deadlines;
  const graceMs = !grant.promoted ? 0 : cause === "timeout" ? slowBarrierMs : failoverMs;
  if (count >= MAX_TAKEOVER_FAILURES && sinceMs >= graceMs) {
    return { reason: "open_failed", cause, detail: { kind: "open_failed", member, text } };
  }
  if (grant.promoted || noProgressMs < takeoverNoProgressMs) return null;
  const detail = { kind: "standstill", member, server: server.kind, ms: noProgressMs } as const;
  return { reason: "open_failed", cause: "standstill", detail };
}

/**
 * Whether too few standbys stream to confirm the barrier. They may be cloning, which has no time limit. A new epoch
 * would only stop their source and make them start over (R21).
 */
export function awaitsStandbys(state: ClusterState, server: ServerView): boolean {
  const rule = newestRule(state);
  return server.kind === "primary" && !server.unanswered && rule !== null && !isMet(rule, server.standbys);
}

function serverFailureOf({ members }: ClusterState, epoch: number, view: LocalView): PrimaryFailure | null {
  const { id, server, saved, isShutDownByHand } = view;
  if (server.kind === "primary") {
    return server.failing && { reason: server.failing.reason, detail: { kind: "error", text: server.failing.detail } };
  }
  if (server.kind === "hung") return { reason: "postmaster_gone", detail: { kind: "error", text: server.detail } };
  const task = members.get(id)?.task;
  if (task?.kind === "restart" && task.inPlace && task.outcome === null) {
    return { reason: "restart", detail: { kind: "restart_requested", member: id } };
  }
  if (isShutDown(view) && !isShutDownByHand && saved.epoch === epoch) {
    return { reason: "restart", detail: { kind: "started_again", member: id } };
  }
  return isShutDownByHand && server.kind !== "standby"
    ? { reason: "shut_down", detail: { kind: "shut_down" } }
    : { reason: "postmaster_gone", detail: { kind: "stopped" } };
}

function primaryReport({ phase }: ClusterState, view: LocalView): PrimaryReport | null {
  const { server, saved, rendered, checkpointed, checkpointEpoch } = view;
  if (server.kind !== "primary") return null;
  const { flushLsn, confirmedLsn, probeLsn, standbys, absent, syncWaiters } = server;
  return {
    epoch: saved.epoch,
    flushLsn,
    confirmedLsn,
    probeLsn,
    ...server.unanswered !== null && { isUnresponsive: true },
    ...server.isStalled && { isStalled: true },
    ...server.lacksIds && { lacksIds: true },
    standbys,
    absent,
    open: rendered.hba === "open" && phase.kind === "open",
    hasCheckpoint: checkpointEpoch === saved.epoch,
    switchover: checkpointed,
    syncWaiters,
    admitted: acceptedFingerprints(view),
  };
}

function followReport(view: LocalView, step: AgentStep): FollowReport | null {
  const { server, saved } = view;
  if (server.kind !== "standby" || !saved.upstream) return null;
  const { id, epoch } = saved.upstream;
  return {
    epoch,
    upstream: id,
    streaming: server.streaming,
    silentMs: server.silentMs,
    refused: server.refused,
    // A copy that fetches WAL, waits for its clone or has a full disk would do the same under another primary.
    unreachedMs: step.kind === "idle" && !lacksRoomForWal(view) ? server.unreachedMs : 0,
  };
}

/** The member's problem or what it waits for; null if there is neither. */
function troubleOf(view: LocalView, step: AgentStep): Trouble | null {
  const { server, data } = view;
  const error = (text: string | undefined): Trouble | null => text ? { kind: "error", text } : null;
  if (view.failures > 0) return error(view.failure);
  if (server.kind === "primary" && server.failing) return error(server.failing.detail);
  if (step.kind === "idle" && step.why === null) return error(view.agentRefused ?? view.choreFailure);
  if (data.kind === "unusable") return error(data.why);
  switch (step.kind) {
    case "idle":
    case "keep":
      return step.why;
    case "rewind":
    case "clone":
      return error(view.jobFailure);
    case "unblock_replay":
      return { kind: "replaying" };
    case "fetch_wal":
      return { kind: "fetching_wal" };
    case "catch_up":
      return { kind: "catching_up", member: step.catchUp.source.id };
    case "await_checkpoint":
      return { kind: "awaits_checkpoint", member: step.source };
    default:
      return null;
  }
}

/** Redacts the message of an error that a reason carries. */
function redacted<Reason extends { readonly kind: string; readonly text?: string }>(
  state: ClusterState,
  reason: Reason,
): Reason {
  return reason.text ? { ...reason, text: redactParameterValues(state, reason.text) } : reason;
}

/**
 * Redacts parameter values in a PostgreSQL message. PostgreSQL quotes a value that it rejects and the report reaches
 * all members, but users with read access may see only parameter names.
 */
export function redactParameterValues({ configs }: ClusterState, text: string | null): string | null {
  if (text === null) return null;
  const values = configs.flatMap(({ parameters }) => Object.values(parameters)).filter((value) =>
    value.length >= MIN_SECRET_CHARS
  )
    // Longest first: one value may contain another.
    .toSorted((one, other) => other.length - one.length);
  return values.reduce((rest, value) => rest.replaceAll(value, "…"), text);
}
