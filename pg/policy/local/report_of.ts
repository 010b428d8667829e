/**
 * Turns an agent's view into the report that it broadcasts. The leader grants an epoch on the strength of `sealed` and
 * `position`, so those must never claim more than the view proves.
 *
 * @module
 */
import {
  activeEpoch,
  type ClusterState,
  type Draft,
  type Epoch,
  type Position,
  positionOf,
} from "../../cluster/mod.ts";
import type { InstanceState, ReportPart, UnnumberedReport } from "../report/agent_report.ts";
import type { NodeCondition } from "../report/node_condition.ts";
import type { FollowReport, PrimaryReport } from "../report/replication.ts";
import { isDiskFull, lacksSpaceForWal } from "./disk_space.ts";
import { hasData, isShutDown, isUngrantedTimeline, knownPosition } from "./local_data.ts";
import { primaryFailureOf } from "./local_failure.ts";
import { nextStep } from "./plan.ts";
import { acceptedFingerprints } from "./plan_access.ts";
import { isDetachedWithoutData, isSealed } from "./plan_sealing.ts";
import { planUpgrade } from "./plan_upgrade.ts";
import { redactParameterValues, redactReason } from "./redact.ts";
import { isServerUp } from "./server_view.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Builds the report on the local PostgreSQL for the other members (R10). */
export function reportOf(state: ClusterState, view: LocalView): UnnumberedReport {
  const { id, saved, server, data } = view;
  const { phase } = state;
  // The step is not executed here. It tells what the node is waiting for.
  const step = nextStep(state, view);
  const condition = conditionOf(view, step);
  // A data directory that is being rebuilt still reports its identity. The leader needs it to establish that this node
  // confirmed no commits after the epoch in `followed` (R2).
  const hasIdentity = isDetachedWithoutData(state, view) || (data.kind === "present" && !view.job);
  const pendingSwitchover = phase.kind === "open" ? phase.switchover?.number ?? 0 : 0;

  const report: Draft<UnnumberedReport> = {
    id,
    pledge: saved.pledge,
    incarnation: hasIdentity ? saved.incarnation : null,
    state: step.kind === "keep" ? "failed" : stateOf(state, view),
    role: isServerUp(server) ? server.kind : "none",
    sealed: sealedEpochOf(state, view),
    position: positionOfView(state, view),
    timeline: timelineOf(view),
    replayLsn: replayOf(view),
    primary: primaryReport(state, view),
    following: followReport(view, step),
    needsClone: step.kind === "await_leave",
    readyForSwitchover: isReadyToTakeOver(view, step) ? pendingSwitchover : 0,
    config: { ...view.config, fault: redactParameterValues(state, view.config.fault) },
    trouble: condition && redactReason(state, condition),
    ...failuresOf(state, view),
  };
  if (saved.epoch > 0) report.followed = saved.followed;
  if (isShutDown(view)) report.isShutDown = true;
  if (isClosedStandby(view)) report.isClosed = true;
  if (isAdopting(state, view)) report.adopts = true;
  if (step.kind === "keep") report.isKept = true;
  if (step.kind === "await_checkpoint") report.awaitsCheckpoint = true;
  // A running job may have got its session after all.
  if (view.elapsed.mutualWaitMs >= view.deadlines.failoverMs && !view.job) report.isRejoinBlocked = true;
  return report;
}

/**
 * Whether the primary's commits wait for this node, which in turn waits for something that needs a session there: its
 * password, a checkpoint, a rewind, a clone or its stream (R21).
 */
export function isWaitMutual(state: ClusterState, view: LocalView): boolean {
  const { server, peers, rejoin } = view;
  const isServing = server.kind === "primary" || (server.kind === "standby" && server.streaming);
  if (state.phase.kind !== "open" || !peers.areCommitsWaiting || isServing) return false;
  if (peers.isShutOut || rejoin.couldNotStart) return true;

  const step = nextStep(state, view);
  const unreachedMs = followReport(view, step)?.unreachedMs ?? 0;
  return step.kind === "await_checkpoint" || unreachedMs > 0;
}

/** The attempt for which this node is sealed, with or without a position; 0 for none (R2, R12). */
function sealedEpochOf(state: ClusterState, view: LocalView): Epoch {
  const { phase } = state;
  // A member that is about to get its new directory must not be taken for one without data (R44).
  if (phase.kind !== "sealing" || planUpgrade(state, view)) return 0;
  const isSealedWithoutData = isDetachedWithoutData(state, view) && view.saved.pledge >= phase.epoch;
  return isSealed(state, view) || isSealedWithoutData ? phase.epoch : 0;
}

/** Whether the node has no work pending, and could become the primary at once. */
function isReadyToTakeOver({ server, health }: LocalView, step: AgentStep): boolean {
  if (step.kind !== "idle") return false;
  const isHealthy = step.why === null;
  if (isHealthy) return true;
  // A standby that streams can take over without responding to queries, but not without its postmaster (R37).
  return server.kind === "standby" && server.streaming && !health.loginsRefused;
}

/** The fields that report failures of the server and of logins. */
function failuresOf(state: ClusterState, view: LocalView): ReportPart {
  const { server, health, rendered } = view;
  const report: ReportPart = {};

  const failure = primaryFailureOf(state, view);
  if (failure) report.failure = { ...failure, epoch: activeEpoch(state), detail: redactReason(state, failure.detail) };
  if (server.kind === "hung" || (isServerUp(server) && server.unanswered !== null)) report.isUnanswered = true;

  if (health.agentRefused !== null) report.agentRefused = health.agentRefused;
  const loginsRefused = redactParameterValues(state, health.loginsRefused);
  // A server that the agent has closed is expected to refuse logins.
  if (loginsRefused !== null && rendered.hba === "open") report.loginsRefused = loginsRefused;
  return report;
}

/** Summarizes the node in one word. A job or a seal takes precedence over the state of the server. */
function stateOf(state: ClusterState, view: LocalView): InstanceState {
  const { job, server, data } = view;
  if (job?.kind === "clone") return "cloning";
  if (job?.kind === "rewind") return "rewinding";
  if (job) return "starting";
  if (isSealed(state, view)) return "sealed";
  const hasFailedStep = view.errors.failedSteps > 0;
  // An upgrade changes the system identifier, so check for it before taking the data for a foreign database.
  const isStoppedForUpgrade = server.kind === "stopped" && planUpgrade(state, view) !== null;
  if (isStoppedForUpgrade && !hasFailedStep) return "stopped";
  if (isForeignDatabase(state, view)) return "failed";

  switch (server.kind) {
    case "stopped":
      return data.kind === "unusable" || hasFailedStep || view.starts.crashLoop ? "failed" : "stopped";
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
  return systemId === null && view.adopts;
}

/** Whether the data directory holds a database that pgraft did not create and that is not this cluster's. */
function isForeignDatabase(state: ClusterState, view: LocalView): boolean {
  const { systemId } = state;
  const { data, saved } = view;
  if (data.kind !== "present" || isAdopting(state, view)) return false;
  const wasCreatedHere = saved.bootstrapAttempt !== 0;
  const belongsToCluster = saved.incarnation !== null && data.systemId === systemId;
  return !wasCreatedHere && !belongsToCluster;
}

/** Where the local WAL ends; null if that is unknown, or outside every granted epoch (R14). */
export function positionOfView(state: ClusterState, view: LocalView): Position | null {
  if (!hasData(state, view) || view.job) return null;
  const { server, saved } = view;
  if (!isServerUp(server)) return knownPosition(state, view);
  if (isUngrantedTimeline(state, view, server.timeline)) return null;
  const lsn = server.kind === "standby" ? server.endLsn : server.flushLsn;
  return positionOf(state, saved.epoch, lsn);
}

function isClosedStandby({ server, rendered }: LocalView): boolean {
  const { hba } = rendered;
  return server.kind === "standby" && (hba === "closed" || hba === "closing");
}

/** The highest timeline of the server or its files; 0 if unknown. */
function timelineOf({ server, data }: LocalView): number {
  const ofServer = isServerUp(server) ? server.timeline : 0;
  const ofData = data.kind === "present" ? data.timeline : 0;
  return Math.max(ofServer, ofData);
}

/** The LSN up to which WAL is applied, which on a primary is all that it has flushed; 0 if unknown. */
function replayOf({ server }: LocalView): number {
  if ("replayLsn" in server) return server.replayLsn ?? 0;
  return server.kind === "primary" ? server.flushLsn : 0;
}

function primaryReport({ phase }: ClusterState, view: LocalView): PrimaryReport | null {
  const { server, saved, rendered, checkpoints, health } = view;
  if (server.kind !== "primary") return null;
  const { flushLsn, confirmedLsn, probeLsn, standbys, absent, syncWaiters } = server;
  const report: Draft<PrimaryReport> = {
    epoch: saved.epoch,
    flushLsn,
    confirmedLsn,
    probeLsn,
    standbys,
    absent,
    open: rendered.hba === "open" && phase.kind === "open",
    hasCheckpoint: checkpoints.checkpointEpoch === saved.epoch,
    switchover: checkpoints.preparedSwitchover,
    syncWaiters,
    admitted: acceptedFingerprints(view),
  };
  if (server.unanswered !== null) report.isUnresponsive = true;
  if (server.isStalled) report.isStalled = true;
  if (server.lacksIds) report.lacksIds = true;
  if (isDiskFull(health.freeBytes)) report.isDiskFull = true;
  return report;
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
    // The leader may replace a primary that its standbys cannot reach. So report 0 if the cause is local, such as
    // missing WAL, a pending clone or a full disk: another primary would not help (R40).
    unreachedMs: step.kind === "idle" && !lacksSpaceForWal(view) ? server.unreachedMs : 0,
  };
}

/** The member's problem or what it waits for; null if there is neither. */
function conditionOf(view: LocalView, step: AgentStep): NodeCondition | null {
  const { server, data } = view;
  const error = (text: string | null): NodeCondition | null => text ? { kind: "error", text } : null;
  if (view.errors.failedSteps > 0) return error(view.errors.stepError);
  if (server.kind === "primary" && server.failing) return error(server.failing.detail);
  // These minor errors are shown only on a node that is otherwise healthy, so that they never hide a worse one.
  if (step.kind === "idle" && step.why === null) return error(view.health.agentRefused ?? view.errors.upkeepError);
  if (data.kind === "unusable") return error(data.why);

  switch (step.kind) {
    case "idle":
    case "keep":
      return step.why;
    case "rewind":
    case "clone":
      return error(view.rejoin.jobFailure);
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
