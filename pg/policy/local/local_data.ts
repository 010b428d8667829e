import type { Lsn } from "../../../base/mod.ts";
import {
  activeEpoch,
  type ActivePhase,
  type ClusterState,
  type Copy,
  copyOf,
  type DataMember,
  type Epoch,
  type Grant,
  grantOf,
  hasLeftRules,
  isSameCopy,
  type MemberId,
  newestRule,
  type Position,
  positionOf,
  relationTo,
  roleName,
  slotName,
  type Timeline,
} from "../../cluster/mod.ts";
import { isEligible } from "../choose_winner.ts";
import type { Trouble, Wait } from "../report.ts";
import type { AgentStep, Job, LocalView } from "./view.ts";

/** The step of a primary that serves clients, or of a standby that streams. */
export const HEALTHY_IDLE: AgentStep = { kind: "idle", why: null };

/**
 * The epoch recorded for data that was promoted without a grant. Its timeline number may collide with a granted one.
 */
export const UNGRANTED: Epoch = -1;
const MARK_CHARS = 12;
/** How long a clone or rewind from a doubtful source may make no progress. */
const STALE_JOB_TIMEOUT_MS = 10_000;
/** The same for a rewind from the current primary. pg_rewind reports no progress while it reads WAL or syncs files. */
const STALLED_REWIND_TIMEOUT_MS = 3_600_000;
/** With less, tables can't grow. The write probe does not notice, because WAL segments are reused. */
const FULL_BELOW_BYTES = 1 << 20;
/** With less, a WAL receiver can't create its next segment. */
const SEGMENT_ROOM_BYTES = 16 << 20;
/** A standby with less would be full again right after it took over. */
export const DISK_ROOM_BYTES = 256 << 20;

/** The active epoch's phase and grant. */
export interface ActiveEpoch {
  readonly phase: ActivePhase;
  readonly grant: Grant;
}

/** The active epoch if it was granted to the local copy; otherwise null. */
export function localEpoch(state: ClusterState, view: LocalView): ActiveEpoch | null {
  const { phase } = state;
  if (phase.kind !== "granted" && phase.kind !== "open") return null;
  const grant = grantOf(state, phase.epoch);
  if (!grant || !isSameCopy(grant.winner, localCopy(view))) return null;
  return { phase, grant };
}

/** The step of a member that must wait, with the reason. */
export function idle(why: Wait | Trouble): AgentStep {
  return { kind: "idle", why: typeof why === "string" ? { kind: why } : why };
}

/** The step of a member that waits for its own job. */
export function underWay(job: Job["kind"]): AgentStep {
  return idle({ kind: "job", job });
}

/** The step that stops a hung server or orphaned processes, with the reason. */
export function stopBrokenServer(server: Extract<LocalView["server"], { kind: "hung" | "leftovers" }>): AgentStep {
  const why = server.kind === "hung" ? server.detail : "The postmaster has exited and left processes";
  return { kind: "stop", mode: "immediate", why };
}

/** Whether a standby can receive no more WAL, however well it reaches its primary. */
export function lacksRoomForWal({ freeBytes = Infinity }: LocalView): boolean {
  return freeBytes < SEGMENT_ROOM_BYTES;
}

/** The copy that this node has; null for none. */
export function localCopy({ id, saved: { incarnation } }: LocalView): Copy | null {
  return incarnation === null ? null : { id, incarnation };
}

/** Whether the data directory belongs to this cluster and has an incarnation. */
export function hasData(state: ClusterState, view: LocalView): boolean {
  const { data, saved } = view;
  return data.kind === "present" && data.systemId === state.systemId && saved.incarnation !== null;
}

/** Whether the local copy is the one registered in the replicated state. */
export function isRegisteredCopy(state: ClusterState, view: LocalView): boolean {
  return isSameCopy(copyOf(state, view.id), localCopy(view));
}

/** The step that marks a primary's data as ungranted, unless a grant made it primary (R33). */
export function markDataUngranted(state: ClusterState, view: LocalView, timeline: Timeline): AgentStep | null {
  const { epoch } = view.saved;
  const grant = grantOf(state, epoch);
  const wasGranted = isSameCopy(grant?.winner, localCopy(view)) && grant?.timeline === timeline;
  return wasGranted || epoch === UNGRANTED ? null : { kind: "own", epoch: UNGRANTED };
}

/**
 * Whether a timeline is outside the epoch's history, because the server was promoted without a grant (R33). Its WAL
 * belongs to no known epoch. So the copy has no position (R14), covers no rule and cannot follow, whatever its timeline
 * number and LSN are (T27).
 */
export function isUngrantedTimeline(state: ClusterState, { saved }: LocalView, timeline: Timeline): boolean {
  if (saved.epoch === UNGRANTED) return true;
  let grant = grantOf(state, saved.epoch);
  if (!grant) return saved.epoch === 0 && timeline >= (state.grants[0]?.timeline ?? Infinity);
  for (;;) {
    if (grant.timeline === timeline) return false;
    const parent = grantOf(state, grant.parent);
    // A lower timeline predates the oldest grant that is kept.
    if (!parent) return timeline > grant.timeline;
    grant = parent;
  }
}

/** The members that may still receive data (R18). */
function admittedMembers(state: ClusterState): DataMember[] {
  return [...state.members.values()].filter((member) => !hasLeftRules(state, member));
}

/** The physical slots that a member keeps for the others. */
export function wantedSlots(state: ClusterState, own: MemberId): string[] {
  return admittedMembers(state).flatMap(({ id }) => id === own ? [] : slotName(id)).toSorted();
}

/** Plans slots for all other members before they are needed (T23), and drops those of members that left. */
export function planSlots(state: ClusterState, { id, slots }: LocalView): AgentStep | null {
  const wanted = wantedSlots(state, id);
  const isThere = wanted.length === slots.length && wanted.every((name) => slots.includes(name));
  return isThere ? null : { kind: "set_slots", wanted };
}

/** Where the copy's WAL ends, to the last whole record; null while that is not known (R13, R14). */
export function knownPosition(state: ClusterState, view: LocalView): Position | null {
  const end = knownEnd(view);
  return end === null || isUngrantedTimeline(state, view, end.timeline)
    ? null
    : positionOf(state, view.saved.epoch, end.lsn);
}

/** Why a copy is not discarded before its clone. */
export const MAY_HAVE_OWN_WAL =
  "Its data may have WAL that the primary lacks, so it is not deleted: make room for a second copy, and leave --discard out";

/**
 * Whether the history of an epoch holds all WAL of the local data, so that deleting it destroys nothing (R4). Null if
 * that is not known.
 */
export function isHeldByEpoch(state: ClusterState, view: LocalView, epoch: Epoch): boolean | null {
  const { data, saved } = view;
  // A rewind has already given up the WAL that the primary lacks.
  if (data.kind === "empty" || data.kind === "unusable" && data.isHalfRewound) return true;
  if (data.kind !== "present" || !hasData(state, view)) return null;
  if (isUngrantedTimeline(state, view, data.timeline)) return false;
  // A copy enters an epoch only with WAL of its history, and gets no other afterwards (R29).
  if (saved.epoch === epoch) return true;
  const position = knownPosition(state, { ...view, failedStarts: 0 });
  return position && relationTo(state, position, epoch).kind === "prefix";
}

/** A copy that can't become consistent with its own WAL, or does not start, has no data to count on. */
export function knownEnd(
  { server, saved, failedStarts }: LocalView,
): { readonly lsn: Lsn; readonly timeline: Timeline } | null {
  if (server.kind === "standby") {
    const { isEndKnown, endLsn: lsn, timeline } = server;
    return isEndKnown ? { lsn, timeline } : null;
  }
  if (server.kind !== "stopped" && server.kind !== "starting") return null;
  const { end } = server;
  const isUsable = saved.rewound === 0 && failedStarts === 0 && !end?.isShort;
  return end && isUsable ? end : null;
}

/**
 * Plans the step that enables the wanted replication roles and disconnects all others. A standby gets its roles from
 * the primary, but must terminate unwanted sessions itself.
 */
export function planLogins(state: ClusterState, view: LocalView): AgentStep | null {
  const { server, logins: { roles, users } } = view;
  const members = new Map(admittedMembers(state).map(({ id, verifier }) => [roleName(id), verifier]));
  const isWanted = (name: string): boolean => members.has(name);
  const isRight = server.kind !== "primary" ||
    ([...roles.keys()].every(isWanted) && [...members].every(([name, verifier]) => roles.get(name) === verifier));
  return isRight && users.every(isWanted) ? null : { kind: "set_logins", members };
}

/** A short fingerprint of a verifier. A member looks for its own among those that the primary reports. */
export function verifierFingerprint(verifier: string): string {
  return verifier.slice(-MARK_CHARS);
}

/** The fingerprints of the member passwords that this server accepts. */
export function acceptedFingerprints({ logins: { roles } }: LocalView): string[] {
  return [...roles.values()].map(verifierFingerprint);
}

/** Proposes `exclude` for a leaving member that can no longer log in. */
export function planExclusion(state: ClusterState, { server }: LocalView): AgentStep | null {
  if (server.kind !== "primary") return null;
  const leaving = state.members.values().find((member) => !member.excluded && hasLeftRules(state, member));
  return leaving ? { kind: "propose", command: { type: "exclude", id: leaving.id } } : null;
}

/**
 * Whether the local primary should run a checkpoint on its new timeline, which pg_rewind needs (T17). Normally it opens
 * first, so that clients need not wait. But a member that waits to be rewound may be the only one that can confirm the
 * barrier, so the checkpoint then comes before the opening.
 *
 * @param isAwaited Whether another member reports that it waits for the checkpoint.
 */
export function wantsCheckpoint(state: ClusterState, view: LocalView, isAwaited: boolean): boolean {
  const { server, saved, rendered, checkpointEpoch } = view;
  const active = localEpoch(state, view);
  if (!active || server.kind !== "primary") return false;
  const { phase: { kind, epoch } } = active;
  if (saved.epoch !== epoch || checkpointEpoch === epoch) return false;
  const isOpen = kind === "open" && rendered.hba === "open";
  return isOpen || isAwaited;
}

/**
 * Whether a clone or rewind should be aborted: its source, which may be frozen or have a hung disk, has sent nothing for
 * a while, and there is a reason to expect better of another try. A job that makes progress may be nearly done.
 *
 * @param isDoubted Whether the source is a standby that no longer streams, or an operator has asked for a new clone.
 */
export function isJobStale(
  state: ClusterState,
  { kind, epoch }: Job,
  noProgressMs: number,
  isDoubted = false,
): boolean {
  if (kind === "rewind" && noProgressMs >= STALLED_REWIND_TIMEOUT_MS) return true;
  const isCopy = kind === "clone" || kind === "rewind";
  const active = activeEpoch(state);
  return isCopy && active > 0 && (epoch < active || isDoubted) && noProgressMs >= STALE_JOB_TIMEOUT_MS;
}

/**
 * Whether a primary gives up because its disk is full (R7). It does so only if its standbys can continue without it:
 * otherwise it is better to keep serving reads.
 *
 * @param freeBytes The free space of the primary; null if unknown.
 * @param hasRoom Whether a member streams and has room on its disk.
 */
export function yieldsForFullDisk(
  state: ClusterState,
  freeBytes: number | null,
  hasRoom: (id: MemberId) => boolean,
): boolean {
  const rule = newestRule(state);
  if (freeBytes === null || freeBytes >= FULL_BELOW_BYTES || state.paused || !rule?.required) return false;
  if (state.mode === "strict" && rule.standbys.length <= rule.required) return false;
  return rule.standbys.every(({ id }) => hasRoom(id)) && rule.standbys.some(({ id }) => {
    const member = state.members.get(id);
    return member && isEligible(member);
  });
}
