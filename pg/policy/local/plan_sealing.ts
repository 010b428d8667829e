/**
 * Plans how a node seals, or fixes the end of its WAL, for an attempt (R12).
 *
 * A primary stops, and a standby disconnects. Only then may the node report its position: a standby that still streamed
 * could confirm a commit that the next primary lacks (T13).
 *
 * Before that, the node saves its pledge. If the leader's candidate lacks WAL, the leader orders a catch-up.
 *
 * @module
 */
import {
  type ClusterState,
  isSameDataDir,
  newestGrant,
  newestRule,
  recordOf,
  relationTo,
  type SealingPhase,
  SWITCHOVER,
} from "../../cluster/mod.ts";
import {
  hasData,
  isShutDown,
  knownEnd,
  knownPosition,
  localDataDirId,
  localEpoch,
  markDataUngranted,
} from "./local_data.ts";
import { FETCH_AHEAD_BYTES } from "./plan_following.ts";
import type { StandbyServer } from "./server_view.ts";
import { type AgentStep, idle, stopBrokenServer } from "./steps.ts";
import type { LocalView } from "./view.ts";

/**
 * Plans the seal after the pledge: the data directory receives no more WAL, and confirms nothing past the position that
 * it reports (R12).
 */
export function planSealing(state: ClusterState, phase: SealingPhase, view: LocalView): AgentStep {
  if (!hasData(state, view)) return idle("no_data");
  const { server } = view;
  switch (server.kind) {
    case "starting":
      // A rewound server streams before it accepts queries. Only stopping it proves that streaming has ended (R12).
      return view.saved.upstream === null ? idle("starting") : {
        kind: "stop",
        mode: "immediate",
        why: "The standby must stop receiving WAL for a primary change, but is not accepting queries yet",
      };
    case "hung":
    case "leftovers":
      return stopBrokenServer(server);
    case "primary":
      return markDataUngranted(state, view, server.timeline) ??
        { kind: "stop", mode: isOrderly(phase, view) ? "fast" : "immediate", why: "A primary change is starting" };
    case "stopped":
      return sealStopped(state, phase, view);
    case "standby":
      return sealStandby(state, phase, view, server);
  }
}

/** A stopped server seals from its WAL files, so the only question is when to start it. */
function sealStopped(state: ClusterState, phase: SealingPhase, view: LocalView): AgentStep {
  // Only a running standby can catch up.
  if (isSameDataDir(phase.catchUp?.target, localDataDirId(view))) return { kind: "start" };
  // A cleanly stopped primary may be chosen again, and a start as a standby would empty its unlogged tables (R42).
  if (isIntentionalStop(state, phase) && isShutDown(view)) {
    if (knownEnd(view)) return idle("sealed_shut_down");
    if (view.elapsed.phaseMs < SWITCHOVER.shutdownMs) return idle("reading_wal");
    // The end of its WAL was not found in time, so it is treated like any other stopped server.
  }
  return mayDelayStart(state, phase, view) ? idle("recovery_delayed") : { kind: "start" };
}

function isIntentionalStop(state: ClusterState, { attempt, epoch }: SealingPhase): boolean {
  const { kind } = attempt;
  return kind === "planned" || kind === "restart" || recordOf(state, epoch)?.reason === "shut_down";
}

/**
 * Whether a stopped server may delay its recovery. Synchronous standbys have every commit and can take over without it.
 * If there are none, the old primary is needed and must start at once (R6).
 */
function mayDelayStart(
  state: ClusterState,
  { attempt }: SealingPhase,
  { elapsed, saved, deadlines }: LocalView,
): boolean {
  if (attempt.kind === "restart" || saved.upstream !== null) return false;
  const rule = newestRule(state);
  return rule !== null && rule.required > 0 && elapsed.phaseMs < deadlines.startDelayMs;
}

/** Only a switchover lets the primary shut down cleanly. A failover has no time for that. */
function isOrderly({ attempt }: SealingPhase, { elapsed }: LocalView): boolean {
  return attempt.kind === "planned" && elapsed.phaseMs < SWITCHOVER.shutdownMs;
}

/** Disconnects a standby, and then lets it catch up if the leader has asked for that. */
function sealStandby(state: ClusterState, phase: SealingPhase, view: LocalView, server: StandbyServer): AgentStep {
  const { saved } = view;
  const isDisconnected = saved.upstream === null && !server.receiver;
  if (isDisconnected) {
    const catchUp = planCatchUp(state, phase, view);
    if (!catchUp) return idle(server.isEndKnown ? "sealed" : "reading_wal");
    // Fetched WAL takes disk space, so replay must keep up before more is fetched.
    return server.endLsn - server.replayLsn < FETCH_AHEAD_BYTES ? catchUp : { kind: "unblock_replay" };
  }

  // In a switchover, the stream ends after the old primary's shutdown checkpoint, so wait for that. A cascading standby
  // does not wait, because its upstream keeps running.
  const isDirect = saved.upstream?.id === newestGrant(state)?.winner.id;
  if (isOrderly(phase, view) && server.streaming && isDirect) {
    return idle("awaits_last_wal");
  }
  return { kind: "cut_upstream" };
}

/** The target of a catch-up copies the WAL that it lacks before it may seal (R16). */
function planCatchUp(state: ClusterState, { epoch, catchUp }: SealingPhase, view: LocalView): AgentStep | null {
  const position = knownPosition(state, view);
  if (!position || !catchUp || !isSameDataDir(catchUp.target, localDataDirId(view))) return null;
  const fromLsn = Math.max(position.lsn, view.walFetch.caughtUpLsn);
  const isBehind = fromLsn < catchUp.lsn && relationTo(state, position, catchUp.epoch).kind === "prefix";
  return isBehind ? { kind: "catch_up", epoch, catchUp, fromLsn } : null;
}

/** Whether this data directory is sealed for the current attempt: its reported position can no longer grow. */
export function isSealed(state: ClusterState, view: LocalView): boolean {
  const { phase } = state;
  const { saved, server, job } = view;
  if (phase.kind !== "sealing" || phase.attempt.kind === "upgrade") return false;
  // A background job may be rewriting the data directory.
  if (job || !hasData(state, view)) return false;
  // The pledge and the disconnection must both be on disk, so that the seal survives a crash.
  if (saved.pledge < phase.epoch || saved.upstream !== null) return false;
  if (planCatchUp(state, phase, view)) return false;
  const isReceiving = "receiver" in server && server.receiver === true;
  return !isReceiving && knownEnd(view) !== null;
}

/**
 * Whether this data directory receives no WAL and its data is unusable: a rewind or clone is running, was interrupted,
 * or has not reached consistency. It can report only the last epoch that it followed.
 */
export function isDetachedWithoutData(state: ClusterState, view: LocalView): boolean {
  const { saved, server, job } = view;
  // Data that never entered an epoch (0), or was promoted outside pgraft (negative), has no such epoch to report.
  if (saved.incarnation === null || saved.epoch <= 0) return false;
  if (saved.upstream !== null || localEpoch(state, view)) return false;
  if (job) return job.kind === "rewind" || job.kind === "clone";
  if (server.kind === "starting") return saved.rewound > 0;
  return server.kind === "stopped" && !hasData(state, view);
}
