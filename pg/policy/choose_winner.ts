/**
 * Breaks ties between candidates that have the same WAL position (R16). Any of them would be safe to promote, so
 * everything here is preference. The same table explains the choice in the history.
 *
 * @module
 */
import {
  type ClusterState,
  comparePositions,
  dataDirIdOf,
  isSameDataDir,
  nearness,
  newestConfig,
  newestGrant,
  type SealingPhase,
  type Shortcoming,
} from "../cluster/mod.ts";
import { failedPrimaryOf, hasFailedToOpen, isEligibleNow, isReady, type SealedMember, targetOf } from "./candidates.ts";

/** A replay backlog up to this size takes negligible time. */
const NEGLIGIBLE_BACKLOG_BYTES = 16 * 1024 * 1024;

/** One tie-breaker. */
interface Preference {
  /** The node with the higher score is preferred; true is higher than false. */
  readonly score: (candidate: SealedMember) => number | boolean;
  /** What the history records about a node that loses on this score. */
  readonly lacks: Shortcoming;
}

/** What decides among equal positions, most important first (R16). */
function preferences(state: ClusterState, phase: SealingPhase): Preference[] {
  const formerPrimary = newestGrant(state)?.winner;
  const formerPrimaryNode = formerPrimary ? state.members.get(formerPrimary.id) : undefined;
  const preferredZone = newestConfig(state)?.cluster.preferredZone ?? null;
  const wasPrimary = ({ copy }: SealedMember): boolean => isSameDataDir(copy, formerPrimary);
  return [
    { lacks: "not_target", score: ({ member }) => member.id === targetOf(phase) },
    // Avoid a node that is likely to fail, or that cannot serve clients at once.
    { lacks: "just_failed", score: ({ member }) => member.id !== failedPrimaryOf(state, phase) },
    { lacks: "stopped", score: ({ isRunning }) => isRunning },
    { lacks: "unreachable", score: ({ isUnreachable }) => !isUnreachable },
    { lacks: "refuses_logins", score: ({ refusesLogins }) => !refusesLogins },
    // In a switchover, the old primary wins only if no other member can.
    { lacks: "steps_down", score: (candidate) => phase.attempt.kind !== "planned" || !wasPrimary(candidate) },
    // Preserve logical replication, and keep the downtime short: a promotion first replays all WAL.
    { lacks: "fewer_slots", score: ({ logicalSlots }) => logicalSlots ?? 0 },
    {
      lacks: "replay_backlog",
      score: ({ position, replayLsn }) => position.lsn - replayLsn <= NEGLIGIBLE_BACKLOG_BYTES,
    },
    // Follow the operator's configuration.
    { lacks: "lower_priority", score: ({ member }) => member.tags.failoverPriority },
    { lacks: "other_zone", score: ({ member }) => member.zone === preferredZone },
    // Move the primary as little as possible.
    { lacks: "not_former_primary", score: wasPrimary },
    { lacks: "further_away", score: ({ member }) => nearness(member, formerPrimaryNode) },
    // IDs are unique, so no tie remains.
    { lacks: "higher_id", score: ({ member }) => -member.id },
  ];
}

/** Chooses among `top`, whose members must all be eligible and have the same position; null if it is empty. */
export function chooseWinner(
  state: ClusterState,
  phase: SealingPhase,
  top: readonly SealedMember[],
): SealedMember | null {
  const tieBreakers = preferences(state, phase);
  const compare = (a: SealedMember, b: SealedMember): number => {
    for (const { score } of tieBreakers) {
      const difference = Number(score(b)) - Number(score(a));
      if (difference !== 0) return difference;
    }
    return 0;
  };
  return top.toSorted(compare)[0] ?? null;
}

/** Says why a member has not won, for the history. Disqualifications take precedence over preferences. */
export function whyNotChosen(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  candidate: SealedMember,
): Shortcoming {
  if (comparePositions(candidate.position, winner.position) < 0) return "behind";
  if (!candidate.isAlive) return "unheard";
  if (!isEligibleNow(state, candidate.member)) {
    return candidate.member.isRemote ? "remote" : "ineligible";
  }
  if (!isSameDataDir(dataDirIdOf(state, candidate.member.id), candidate.copy)) return "unregistered";
  if (!isReady(candidate)) return "needs_recovery";
  const decisive = preferences(state, phase).find(({ score }) => score(candidate) < score(winner));
  return decisive?.lacks ?? "no_candidate";
}

/** Says why `selectCandidates()` has left a sealed member out, for the history. It may have more WAL than the winner. */
export function whyNoCandidate(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  other: SealedMember,
): Shortcoming {
  const { id } = other.member;
  if (comparePositions(other.position, winner.position) < 0) return "behind";
  if (!other.isAlive) return "unheard";
  if (id === failedPrimaryOf(state, phase) || hasFailedToOpen(state, id)) return "just_failed";
  if (other.isUnreachable) return "unreachable";
  return isReady(other) ? "no_candidate" : "needs_recovery";
}
