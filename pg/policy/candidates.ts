/**
 * Decides which sealed nodes of an attempt may become primary (R16). Safety needs only that the winner has the highest
 * position in a set that covers every sync rule. This module picks such a set, and `choose_winner.ts` breaks ties.
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";
import {
  type ClusterState,
  comparePositions,
  type Coverage,
  type DatabaseNode,
  type DataDirId,
  dataDirIdOf,
  type EpochEndReason,
  type HistoryRecord,
  isBelowFlushed,
  isSameDataDir,
  mayBePromotedDespite,
  type MemberId,
  type MemberPosition,
  type Position,
  recordOf,
  relationTo,
  type SealedAt,
  type SealingPhase,
  siteOf,
  takesPartInFailover,
  uncoveredRules,
} from "../cluster/mod.ts";

/** A member that is sealed for the current attempt. */
export interface SealedMember {
  readonly member: DatabaseNode;
  /** Its data directory. A clone gives the same member a new one. */
  readonly copy: DataDirId;
  readonly position: Position;
  readonly replayLsn: Lsn;
  /** Whether its agent still reports, and is not shutting down. */
  readonly isAlive: boolean;
  /** Whether its PostgreSQL runs as a standby. */
  readonly isRunning: boolean;
  /** Whether it is a primary that has shut down cleanly. Any other stopped server needs crash recovery. */
  readonly isShutDown: boolean;
  /** Whether no client can log in on this member. */
  readonly refusesLogins: boolean;
  /** Whether another sealed member could not connect to its PostgreSQL. */
  readonly isUnreachable: boolean;
  /** How many failover slots it could serve. */
  readonly logicalSlots?: number;
}

/** Failures after which a member may serve as a standby, but should not become primary again at once. */
const PERSISTENT_FAILURES: readonly EpochEndReason[] = [
  "postmaster_hung",
  "system_error",
  "disk_full",
  "takeover_failed",
  "open_failed",
  "unreachable",
  "requested",
  "forced",
];

/**
 * The sealed members to choose the winner from. Dead members, members in crash recovery, those that can't be reached or
 * could not open, and a primary that just had a persistent failure are left out if the others cover every sync rule.
 * WAL that only they hold was never acknowledged (R2), and otherwise the cluster could wait for them, or see them fail
 * again, forever.
 *
 * @param others Sealed members that count towards coverage, but cannot win.
 */
export function selectCandidates(
  state: ClusterState,
  phase: SealingPhase,
  all: readonly SealedMember[],
  others: readonly SealedAt[],
  coverage: Coverage,
): readonly SealedMember[] {
  const alive = all.filter(({ isAlive }) => isAlive);
  // The operator has accepted a loss, so coverage is not required.
  if (coverage === "forced") return hasPossibleWinner(state, alive, coverage) ? alive : all;

  const failed = failedPrimaryOf(state, phase);
  const healthy = alive.filter(({ member }) => member.id !== failed);
  const likelyToOpen = healthy.filter(({ member, isUnreachable }) => {
    if (member.id === targetOf(phase)) return true;
    return !isUnreachable && !hasFailedToOpen(state, member.id);
  });

  // Each set is contained in the next. Try the smallest first, and each first without the nodes that need recovery.
  const withReplicas = [likelyToOpen, healthy, alive].flatMap((subset) => [subset.filter(isReady), subset]);
  // Nothing checks the links to a read replica, so a catch-up from one might never finish (R52).
  const choices = withReplicas.flatMap((
    subset,
  ) => [subset.filter(({ member }) => takesPartInFailover(member)), subset]);
  // As a last resort, give up the newest WAL if every possible winner has diverged from it.
  choices.push(notAheadOfPossibleWinners(state, alive));
  const suffices = (subset: readonly SealedMember[]): boolean => {
    const coversRules = uncoveredRules(state, [...subset.map(toSealedAt), ...others]).length === 0;
    // The Raft log records a position that k standbys had flushed. A winner below it would lose commits (R38).
    const reachesFlushed = subset.some(({ position }) => !isBelowFlushed(state, position));
    return coversRules && reachesFlushed && hasPossibleWinner(state, subset, coverage);
  };
  // If no subset suffices, nobody can safely be left out.
  return choices.find(suffices) ?? all;
}

/** Leaves out the members that cannot win and are ahead of all that can. */
function notAheadOfPossibleWinners(state: ClusterState, sealed: readonly SealedMember[]): SealedMember[] {
  const best = mostAdvanced(sealed.filter((candidate) => mayWin(state, candidate, "covered")));
  if (best === null) return [];
  return sealed.filter(({ position }) => comparePositions(position, best.position) <= 0);
}

/**
 * The history records of the winners that were replaced before they opened to clients, since the last one that did.
 * Each record says why the epoch before it ended:
 *
 *     lastOpened       the last primary that opened
 *     lastOpened + 1   why that primary was replaced
 *     lastOpened + 2   why its successor, which never opened, was replaced
 */
export function failuresSinceOpening({ history }: ClusterState): HistoryRecord[] {
  const lastOpened = history.findLastIndex(({ openedAtMs }) => openedAtMs !== null);
  return history.slice(lastOpened + 2);
}

/** Whether a member was a winner that could not open, since the last one that did. */
export function hasFailedToOpen(state: ClusterState, id: MemberId): boolean {
  return failuresSinceOpening(state).some(({ reason, from }) => reason === "open_failed" && from === id);
}

/** Whether a member can take over without a recovery first. */
export function isReady({ isRunning, isShutDown }: SealedMember): boolean {
  return isRunning || isShutDown;
}

/** The member that an operator has named, or that restarts; null for none. */
export function targetOf({ attempt }: SealingPhase): MemberId | null {
  return attempt.kind === "automatic" ? null : attempt.target;
}

/** The primary that just had a persistent failure, or that an operator wants replaced; 0 for none. */
export function failedPrimaryOf(state: ClusterState, phase: SealingPhase): MemberId {
  const record = recordOf(state, phase.epoch);
  if (record === undefined) return 0;
  const formerPrimary = record.from;
  // Being named as the target overrides the failure.
  if (formerPrimary === targetOf(phase)) return 0;
  return PERSISTENT_FAILURES.includes(record.reason) ? formerPrimary : 0;
}

/** Whether an eligible member among `subset` has the highest position or can catch up to it. */
function hasPossibleWinner(state: ClusterState, subset: readonly SealedMember[], coverage: Coverage): boolean {
  const best = mostAdvanced(subset);
  if (best === null) return false;
  const canReachBest = (candidate: SealedMember): boolean =>
    comparePositions(candidate.position, best.position) === 0 || (best.isAlive && canCatchUp(state, candidate, best));
  return subset.some((candidate) => mayWin(state, candidate, coverage) && canReachBest(candidate));
}

/** Whether a node can fetch the WAL that it lacks from `best`. One that has diverged cannot. */
export function canCatchUp(state: ClusterState, { position }: SealedMember, best: SealedMember): boolean {
  return relationTo(state, position, best.position.epoch).kind === "prefix";
}

/** Converts a sealed member to the form stored in a grant. */
export function toSealedAt({ copy, position }: SealedMember): SealedAt & MemberPosition {
  return { ...copy, position };
}

/** The first member with the highest position; null if the list is empty. */
export function mostAdvanced(sealed: readonly SealedMember[]): SealedMember | null {
  let best: SealedMember | null = null;
  for (const candidate of sealed) {
    if (!best || comparePositions(candidate.position, best.position) > 0) best = candidate;
  }
  return best;
}

/**
 * Whether a member may become primary. No sync rule could count on an unregistered data directory (R3), so such a data
 * directory may win only a forced failover, where no other may be left (R31).
 */
export function mayWin(state: ClusterState, { member, copy, isAlive }: SealedMember, coverage: Coverage): boolean {
  const isRegistered = isSameDataDir(dataDirIdOf(state, member.id), copy);
  return isAlive && isEligibleNow(state, member) && (isRegistered || coverage === "forced");
}

/**
 * Whether a member may win this attempt. One outside the primary's site may only if the attempt's target is in its
 * site, so that the primary never moves away from the applications automatically (R46).
 */
export function isEligibleNow({ phase, members }: ClusterState, member: DatabaseNode): boolean {
  const targetId = phase.kind === "sealing" ? targetOf(phase) : null;
  const target = targetId === null ? undefined : members.get(targetId);
  const isInTargetSite = target !== undefined && siteOf(target) === siteOf(member);
  return mayBePromotedDespite(member, isInTargetSite ? ["remote"] : []);
}
