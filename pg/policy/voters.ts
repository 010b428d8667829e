/**
 * The policy's view of the Raft voters: whether they form a quorum, and how their votes follow the primary to another
 * site (R47).
 *
 * @module
 */
import { activeSite, type ClusterState, type Locality, type MemberId, siteOf } from "../cluster/mod.ts";

/** A voting member of the Raft group. */
export interface Voter {
  readonly id: MemberId;
  /** Whether it was in contact within an election timeout. */
  readonly isReached: boolean;
  /** Whether the writes of its Raft log wait for space. It still answers, but can neither vote nor confirm an entry. */
  readonly isDiskFull?: boolean;
}

/** A member of the Raft group, with or without PostgreSQL. */
export interface PlacedNode extends Locality, Voter {
  readonly name?: string;
  readonly isVoter: boolean;
}

/** The Raft group, as a node sees it. */
export interface GroupView {
  /** Whether a leader is known. */
  readonly hasLeader: boolean;
  readonly voters: readonly Voter[];
}

/** Whether the voters that are reached would be a quorum without some members. */
export function hasVoterQuorum(
  voters: readonly Voter[],
  without: readonly MemberId[],
): boolean {
  const remaining = voters.filter(({ id, isReached }) => isReached && !without.includes(id));
  return remaining.length > voters.length / 2;
}

/** One change of the Raft group. */
export interface VoteChange {
  readonly kind: "promote" | "transfer" | "demote";
  readonly id: MemberId;
}

/**
 * The next step that brings the votes to the primary's site. All of that site vote before any other member loses its
 * vote, and none moves before the primary has opened there (R47).
 */
export function nextVoteChange(state: ClusterState, nodes: readonly PlacedNode[], leader: MemberId): VoteChange | null {
  if (state.phase.kind !== "open") return null;
  const { local = [], remote = [] } = Object.groupBy(
    nodes,
    (node) => siteOf(node) === activeSite(state) ? "local" : "remote",
  );
  if (remote.length === 0) return null;

  const learners = local.filter(({ isVoter }) => !isVoter);
  const learner = learners.find(({ isReached }) => isReached) ?? learners[0];
  if (learner) return { kind: "promote", id: learner.id };

  const successor = local.find(({ isReached }) => isReached);
  if (successor && remote.some(({ id }) => id === leader)) return { kind: "transfer", id: successor.id };

  const voters = remote.filter(({ isVoter }) => isVoter);
  const voter = voters.find(({ isReached }) => !isReached) ?? voters[0];
  return voter ? { kind: "demote", id: voter.id } : null;
}
