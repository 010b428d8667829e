import type { Lsn } from "../../base/mod.ts";
import {
  type ClusterPhase,
  type ClusterState,
  type Copy,
  copyOf,
  type Epoch,
  type Grant,
  grantOf,
  hasLeftRules,
  isSameCopy,
  type MemberId,
  type Position,
  positionOf,
  slotName,
  type Timeline,
} from "../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** A phase in which a member is or is becoming the primary. */
export type ActivePhase = Extract<ClusterPhase, { kind: "granted" | "open" }>;

/** The active epoch's phase and grant. */
export interface ActiveEpoch {
  readonly phase: ActivePhase;
  readonly grant: Grant;
}

/** The step of a primary that serves clients, or of a standby that streams. */
export const HEALTHY_IDLE: AgentStep = { kind: "idle", isHealthy: true };

/** What a member does whose end of WAL is not known yet. */
export const READING_WAL = "Reading the local WAL to find its end";

/** The active epoch if it was granted to the local copy; otherwise null. */
export function localEpoch(
  state: ClusterState,
  view: LocalView,
): ActiveEpoch | null {
  const { phase } = state;
  if (phase.kind !== "granted" && phase.kind !== "open") return null;
  const grant = grantOf(state, phase.epoch);
  if (!grant || !isSameCopy(grant.winner, localCopy(view))) return null;
  return { phase, grant };
}

/** The step of a member that must wait, with the reason. */
export function idle(why: string): AgentStep {
  return { kind: "idle", isHealthy: false, why };
}

/** The step that stops a hung server or orphaned processes, with the reason. */
export function stopBrokenServer(
  server: Extract<LocalView["server"], { kind: "hung" | "leftovers" }>,
): AgentStep {
  const why = server.kind === "hung"
    ? server.detail
    : "The postmaster has exited and left processes";
  return { kind: "stop", mode: "immediate", why };
}

/** The copy that this node has; null for none. */
export function localCopy(
  { id, saved: { incarnation } }: LocalView,
): Copy | null {
  return incarnation === null ? null : { id, incarnation };
}

/** Whether the data directory belongs to this cluster and has an incarnation. */
export function hasData(state: ClusterState, view: LocalView): boolean {
  const { data, saved } = view;
  return data.kind === "present" && data.systemId === state.systemId &&
    saved.incarnation !== null;
}

/** Whether the local copy is the one registered in the replicated state. */
export function isRegisteredCopy(
  state: ClusterState,
  view: LocalView,
): boolean {
  return isSameCopy(copyOf(state, view.id), localCopy(view));
}

/**
 * The epoch recorded for data that was promoted without a grant. Its timeline number may collide with a granted one.
 */
export const UNGRANTED: Epoch = -1;

/** The step that marks a primary's data as ungranted, unless a grant made it primary (R33). */
export function markDataUngranted(
  state: ClusterState,
  view: LocalView,
  timeline: Timeline,
): AgentStep | null {
  const { epoch } = view.saved;
  const grant = grantOf(state, epoch);
  const wasGranted = isSameCopy(grant?.winner ?? null, localCopy(view)) &&
    grant?.timeline === timeline;
  return wasGranted || epoch === UNGRANTED
    ? null
    : { kind: "own", epoch: UNGRANTED };
}

/**
 * Whether a timeline is outside the epoch's history, because the server was promoted without a grant (R33). Its WAL
 * belongs to no known epoch. So the copy has no position (R14), covers no rule and cannot follow, whatever its
 * timeline number and LSN are (T27).
 */
export function isUngrantedTimeline(
  state: ClusterState,
  { saved }: LocalView,
  timeline: Timeline,
): boolean {
  if (saved.epoch === UNGRANTED) return true;
  let grant = grantOf(state, saved.epoch);
  if (!grant) return saved.epoch === 0 && timeline >= firstTimeline(state);
  for (;;) {
    if (grant.timeline === timeline) return false;
    const parent = grantOf(state, grant.parent);
    // A lower timeline predates the oldest grant that is kept.
    if (!parent) return timeline > grant.timeline;
    grant = parent;
  }
}

function firstTimeline({ grants }: ClusterState): Timeline {
  return grants[0]?.timeline ?? Infinity;
}

/** The physical slots that a member keeps for the others. */
export function wantedSlots(state: ClusterState, id: MemberId): string[] {
  return [...state.members.values()]
    .filter((member) => member.id !== id && !hasLeftRules(state, member))
    .map((member) => slotName(member.id)).toSorted();
}

/** Plans slots for all other members before they are needed (T23), and drops those of members that left. */
export function planSlots(
  state: ClusterState,
  { id, slots }: LocalView,
): AgentStep | null {
  const wanted = wantedSlots(state, id);
  const isThere = wanted.length === slots.length &&
    wanted.every((name) => slots.includes(name));
  return isThere ? null : { kind: "set_slots", wanted };
}

/** Where the copy's WAL ends, to the last whole record; null while that is not known (R13, R14). */
export function knownPosition(
  state: ClusterState,
  view: LocalView,
): Position | null {
  const end = knownEnd(view);
  return end === null || isUngrantedTimeline(state, view, end.timeline)
    ? null
    : positionOf(state, view.saved.epoch, end.lsn);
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
