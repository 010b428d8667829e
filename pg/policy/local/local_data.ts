/**
 * Relates the local data directory to the replicated state: whether it is registered, whether it holds the current
 * grant, and where its WAL ends in the history of epochs.
 *
 * Positions use epochs instead of timelines, because two promotions may pick the same number.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import {
  type ActivePhase,
  type ClusterState,
  type DataDirId,
  dataDirIdOf,
  type Epoch,
  type Grant,
  grantOf,
  isSameDataDir,
  type Position,
  positionOf,
  relationTo,
  type Timeline,
} from "../../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/**
 * The epoch recorded for data that was promoted without a grant. Its timeline number may collide with a granted one.
 */
export const UNGRANTED: Epoch = -1;

/** The active epoch's phase and grant. */
export interface ActiveEpoch {
  readonly phase: ActivePhase;
  readonly grant: Grant;
}

/** The active epoch if it was granted to the local data directory; otherwise null. */
export function localEpoch(state: ClusterState, view: LocalView): ActiveEpoch | null {
  const { phase } = state;
  if (phase.kind !== "granted" && phase.kind !== "open") return null;
  const grant = grantOf(state, phase.epoch);
  if (!grant || !isSameDataDir(grant.winner, localDataDirId(view))) return null;
  return { phase, grant };
}

/** The data directory that this node has; null for none. */
export function localDataDirId({ id, saved }: LocalView): DataDirId | null {
  const { incarnation } = saved;
  return incarnation === null ? null : { id, incarnation };
}

/** Whether the data directory belongs to this cluster and has an incarnation. */
export function hasData(state: ClusterState, view: LocalView): boolean {
  const { data, saved } = view;
  return data.kind === "present" && data.systemId === state.systemId && saved.incarnation !== null;
}

/** Whether the local data directory is the one registered in the replicated state. */
export function isRegisteredDataDir(state: ClusterState, view: LocalView): boolean {
  return isSameDataDir(dataDirIdOf(state, view.id), localDataDirId(view));
}

/**
 * The step that records a promotion outside pgraft; null if the promotion was granted or is already recorded. It must
 * run before the server is stopped, or the new WAL could later be mistaken for that of a granted epoch (R14).
 */
export function markDataUngranted(state: ClusterState, view: LocalView, timeline: Timeline): AgentStep | null {
  const { epoch } = view.saved;
  const grant = grantOf(state, epoch);
  const wasGranted = isSameDataDir(grant?.winner, localDataDirId(view)) && grant?.timeline === timeline;
  return wasGranted || epoch === UNGRANTED ? null : { kind: "own", epoch: UNGRANTED };
}

/**
 * Whether a standby has run as a primary outside pgraft, and that is not recorded yet. Without `standby.signal` it
 * writes WAL on its primary's timeline, so the control file is the only evidence, and the next start erases it (R14).
 */
export function hasRunAsPrimary({ data, saved }: LocalView): boolean {
  const hasLeftRecovery = data.kind === "present" && data.hasLeftRecovery === true;
  return hasLeftRecovery && saved.isStandby === true && saved.epoch !== UNGRANTED;
}

/**
 * Whether a timeline is outside the history of the saved epoch, because the server was promoted without a grant. Such
 * WAL cannot be compared with the cluster's, so the data directory has no position and must be cloned (R14).
 */
export function isUngrantedTimeline(state: ClusterState, view: LocalView, timeline: Timeline): boolean {
  const { saved } = view;
  if (hasRunAsPrimary(view)) return true;
  if (saved.epoch === UNGRANTED) return true;
  let grant = grantOf(state, saved.epoch);
  if (!grant) {
    // Without a grant there is no history to compare with. But data that has never entered an epoch must be on a
    // timeline below all granted ones.
    const [oldestGrant] = state.grants;
    return saved.epoch === 0 && oldestGrant !== undefined && timeline >= oldestGrant.timeline;
  }

  // Search the epoch and its ancestors, because a standby may still be replaying an earlier timeline.
  for (;;) {
    if (grant.timeline === timeline) return false;
    const parent = grantOf(state, grant.parent);
    // A lower timeline predates the oldest grant that is kept.
    if (!parent) return timeline > grant.timeline;
    grant = parent;
  }
}

/** Where the data directory's WAL ends, to the last complete record; null while that is not known (R13, R14). */
export function knownPosition(state: ClusterState, view: LocalView): Position | null {
  const end = knownEnd(view);
  if (end === null || isUngrantedTimeline(state, view, end.timeline)) return null;
  return positionOf(state, view.saved.epoch, end.lsn);
}

/** Like {@linkcode knownPosition}, but also for a server that fails to start. Its WAL may still be worth keeping. */
export function positionOnDisk(state: ClusterState, view: LocalView): Position | null {
  return knownPosition(state, { ...view, starts: { ...view.starts, failedStarts: 0 } });
}

/** Why a data directory is not discarded before its clone. */
export const MAY_HAVE_OWN_WAL =
  "The data directory was not deleted because it may contain WAL that is missing on the primary: " +
  "free enough disk space for a second data directory and omit --discard";

/**
 * Whether the local data can be deleted without losing WAL. That is `safe` if the history of `epoch` contains all of it
 * (R4).
 */
export function assessDiscard(state: ClusterState, view: LocalView, epoch: Epoch): "safe" | "unsafe" | "unknown" {
  const { data, saved } = view;
  if (data.kind === "empty") return "safe";
  // A rewind has already given up the WAL that the primary lacks.
  if (data.kind === "unusable" && data.isHalfRewound) return "safe";
  if (data.kind !== "present" || !hasData(state, view)) return "unknown";
  if (isUngrantedTimeline(state, view, data.timeline)) return "unsafe";

  // A data directory enters an epoch only with WAL of its history, and gets no other afterwards (R29).
  if (saved.epoch === epoch) return "safe";
  const position = positionOnDisk(state, view);
  if (!position) return "unknown";
  return relationTo(state, position, epoch).kind === "prefix" ? "safe" : "unsafe";
}

/** The end of the local WAL; null if it is unknown, or if the server cannot start or become consistent with it. */
export function knownEnd(
  { server, saved, starts }: LocalView,
): { readonly lsn: Lsn; readonly timeline: Timeline } | null {
  if (server.kind === "standby") {
    // Use the end of WAL and not the replayed LSN: a standby confirms commits when it flushes them (R13).
    const { isEndKnown, endLsn: lsn, timeline } = server;
    return isEndKnown ? { lsn, timeline } : null;
  }
  if (server.kind !== "stopped" && server.kind !== "starting") return null;

  const { end } = server;
  if (!end) return null;
  const canBecomeConsistent = saved.rewound === 0 && !end.isShort;
  return canBecomeConsistent && starts.failedStarts === 0 ? end : null;
}

/** Whether PostgreSQL is stopped after a primary's clean shutdown, so that its start needs no recovery. */
export function isShutDown({ server, data, saved }: LocalView): boolean {
  return server.kind === "stopped" && saved.upstream === null && data.kind === "present" && data.shutdownLsn !== null;
}
