import {
  type ClusterState,
  type EpochEndReason,
  hasCopy,
  newestRule,
  type Position,
  positionOf,
} from "../cluster/mod.ts";
import { hasData, isUngrantedTimeline, localEpoch } from "./local_copy.ts";
import { acceptedFingerprints } from "./logins.ts";
import { plan } from "./plan.ts";
import { isPastTakeover, wasPrimaryInEpoch } from "./plan_primary.ts";
import {
  isDetachedWithoutData,
  isSealed,
  standbyEndLsn,
} from "./plan_sealing.ts";
import { redactParameterValues } from "./redact_parameters.ts";
import type {
  AgentReport,
  FollowReport,
  InstanceState,
  PrimaryReport,
} from "./report.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView, ServerView } from "./view.ts";

/** After this many failed takeover steps, another member is chosen. */
const MAX_TAKEOVER_FAILURES = 3;

/**
 * How long a takeover may make no progress in replay or startup, as on a hung disk, before another member is chosen.
 */
const TAKEOVER_STILL_MS = 15_000;

/** How often the barrier may fail. The limit does not apply while too few standbys stream. */
const MAX_OPENING_FAILURES = 30;

/** A report without its boot ID and sequence number. */
export type UnnumberedReport = Omit<AgentReport, "boot" | "sequence">;

/** Builds the report on the local PostgreSQL for the other members (R10). */
export function reportOf(
  state: ClusterState,
  view: LocalView,
): UnnumberedReport {
  const { id, saved, server, data } = view;
  const sealed = isSealed(state, view);
  const blank = isDetachedWithoutData(state, view);
  const { phase } = state;
  const isOut = phase.kind === "sealing" &&
    (sealed || (blank && saved.pledge >= phase.epoch));
  const loss = primaryFailureOf(state, view);
  const step = plan(state, view);
  return {
    id,
    pledge: saved.pledge,
    incarnation: blank || (data.kind === "present" && !view.job)
      ? saved.incarnation
      : null,
    state: stateOf(state, view, sealed),
    role: server.kind === "primary" || server.kind === "standby"
      ? server.kind
      : "none",
    sealed: isOut ? phase.epoch : 0,
    position: positionOfView(state, view),
    ...saved.epoch > 0 ? { followed: saved.followed } : {},
    timeline: timelineOf(view),
    replayLsn: replayOf(view),
    lost: loss?.reason ?? null,
    lostEpoch: loss?.epoch ?? 0,
    lostDetail: redactParameterValues(state, loss?.detail ?? null) ?? "",
    lostMs: loss ? view.lostMs : 0,
    ...loginsRefusedOf(state, view),
    primary: primaryReport(state, view),
    following: followReport(view),
    ...isAdopting(state, view) ? { adopts: true } : {},
    needsClone: step.kind === "await_leave",
    readyForSwitchover: phase.kind === "open" && step.kind === "idle" &&
        step.isHealthy
      ? phase.handover?.number ?? 0
      : 0,
    ...step.kind === "await_checkpoint" ? { awaitsCheckpoint: true } : {},
    config: {
      ...view.config,
      fault: redactParameterValues(state, view.config.fault),
    },
    trouble: redactParameterValues(state, troubleOf(view, step)),
  };
}

function loginsRefusedOf(
  state: ClusterState,
  { rendered, loginsRefused = null }: LocalView,
): Pick<AgentReport, "loginsRefused"> {
  const why = redactParameterValues(state, loginsRefused);
  return rendered.hba !== "open" || why === null ? {} : { loginsRefused: why };
}

function stateOf(
  state: ClusterState,
  view: LocalView,
  sealed: boolean,
): InstanceState {
  const { job, server, data } = view;
  if (job?.kind === "clone") return "cloning";
  if (job?.kind === "rewind") return "rewinding";
  if (job) return "starting";
  if (sealed) return "sealed";
  if (isForeignDatabase(state, view)) return "failed";
  switch (server.kind) {
    case "stopped":
      return data.kind === "unusable" || view.failures > 0
        ? "failed"
        : "stopped";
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
  return !isAdopting(state, view) && data.kind === "present" &&
    saved.founding === 0 &&
    (saved.incarnation === null || data.systemId !== systemId);
}

function positionOfView(
  state: ClusterState,
  view: LocalView,
): Position | null {
  if (!hasData(state, view) || view.job) return null;
  const { server, data, saved } = view;
  const at = (lsn: number): Position => positionOf(state, saved.epoch, lsn);
  switch (server.kind) {
    case "standby":
      return isUngrantedTimeline(state, view, server.timeline)
        ? null
        : at(standbyEndLsn(server));
    case "primary":
      return isUngrantedTimeline(state, view, server.timeline)
        ? null
        : at(server.flushLsn);
    case "stopped":
      return data.kind === "present" && data.shutdownLsn !== null
        ? at(data.shutdownLsn)
        : null;
    default:
      return null;
  }
}

function timelineOf({ server, data }: LocalView): number {
  const ofServer = server.kind === "primary" || server.kind === "standby"
    ? server.timeline
    : 0;
  const ofData = data.kind === "present" ? data.timeline : 0;
  return Math.max(ofServer, ofData);
}

function replayOf({ server }: LocalView): number {
  if (server.kind === "standby") return server.replayLsn;
  return server.kind === "primary" ? server.flushLsn : 0;
}

/** Why a primary cannot continue its epoch. */
export interface PrimaryFailure {
  readonly epoch: number;
  readonly reason: EpochEndReason;
  readonly detail: string;
}

/** Why this node cannot continue as primary; null if it can, or is not the primary (R7 a). */
export function primaryFailureOf(
  state: ClusterState,
  view: LocalView,
): PrimaryFailure | null {
  const active = localEpoch(state, view);
  if (!active) return null;
  const { phase } = active;
  const { server, failures, failure } = view;
  const { epoch } = phase;
  if (
    phase.kind === "granted" && failures >= MAX_OPENING_FAILURES &&
    !awaitsStandbys(state, server)
  ) {
    const detail = `The primary can't open: ${failure}`;
    return { epoch, reason: "takeover_failed", detail };
  }
  if (wasPrimaryInEpoch(active, view)) return serverFailureOf(epoch, view);
  const isPast = server.kind === "standby" &&
    isPastTakeover(state, active, view, server);
  if (isPast || failures >= MAX_TAKEOVER_FAILURES) {
    const detail = isPast
      ? "The winner's WAL position no longer matches the grant"
      : `The winner can't take over: ${failure}`;
    return { epoch, reason: "takeover_failed", detail };
  }
  const isStill = !active.grant.promoted &&
    view.stillMs >= TAKEOVER_STILL_MS;
  if (!isStill) return null;
  const detail = `Its takeover has stood still for ${
    Math.round(view.stillMs)
  } ms: ${server.kind}`;
  return { epoch, reason: "takeover_failed", detail };
}

/**
 * Whether too few standbys stream to confirm the barrier. They may be cloning, which has no time limit. A new epoch
 * would only stop their source and make them start over (R21).
 */
function awaitsStandbys(state: ClusterState, server: ServerView): boolean {
  const rule = newestRule(state);
  if (server.kind !== "primary" || !rule) return false;
  const holding = server.standbys.filter(({ copy, streaming }) =>
    streaming && hasCopy(rule.standbys, copy)
  );
  return holding.length < rule.required;
}

function serverFailureOf(
  epoch: number,
  { server }: LocalView,
): PrimaryFailure | null {
  switch (server.kind) {
    case "primary":
      return server.failing ? { epoch, ...server.failing } : null;
    case "hung":
      return { epoch, reason: "postmaster_hung", detail: server.detail };
    default:
      return {
        epoch,
        reason: "postmaster_gone",
        detail: "PostgreSQL has stopped",
      };
  }
}

function primaryReport(
  { phase }: ClusterState,
  view: LocalView,
): PrimaryReport | null {
  const { server, saved, rendered, checkpointed, checkpointEpoch } = view;
  if (server.kind !== "primary") return null;
  const { flushLsn, standbys, absent, syncWaiters } = server;
  return {
    epoch: saved.epoch,
    flushLsn,
    standbys,
    absent,
    open: rendered.hba === "open" && phase.kind === "open",
    hasCheckpoint: checkpointEpoch === saved.epoch,
    handover: checkpointed,
    syncWaiters,
    admitted: acceptedFingerprints(view),
  };
}

function followReport({ server, saved }: LocalView): FollowReport | null {
  if (server.kind !== "standby" || !saved.upstream) return null;
  const { id, epoch } = saved.upstream;
  return {
    epoch,
    upstream: id,
    streaming: server.streaming,
    silentMs: server.silentMs,
    refused: server.refused,
  };
}

/** Describes the member's problem or what it waits for; null if there is neither. */
function troubleOf(view: LocalView, step: AgentStep): string | null {
  if (view.failures > 0) return view.failure;
  if (step.kind === "idle" && step.isHealthy) return null;
  if (view.data.kind === "unusable") return view.data.why;
  if (step.kind === "idle") return step.why;
  return step.kind === "await_checkpoint"
    ? `The standby must be rewound: waiting for a checkpoint of node ${step.source}`
    : null;
}
