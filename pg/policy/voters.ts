/**
 * The policy's view of the Raft voters: whether they form a quorum, which of them should lead (R7), and how their votes
 * follow the primary to another site (R47).
 *
 * Only the primary's site should vote, so that a broken link between the sites cannot take away its Raft quorum.
 *
 * @module
 */
import {
  activeSite,
  type ClusterState,
  isReleasedReplica,
  type Locality,
  mayVote,
  type MemberId,
  primaryId,
  siteOf,
} from "../cluster/mod.ts";
import { currentReport, type PolicyInput } from "./decision.ts";

/** After this many election timeouts, the other nodes have reported whether they have lost the primary too. */
const CUT_OFF_TIMEOUTS = 3;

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
  /** The node whose view this is. */
  readonly localId: MemberId;
}

/** Whether the reachable voters, less those in `without`, are a majority of all voters. */
export function hasVoterQuorum(
  voters: readonly Voter[],
  without: readonly MemberId[],
): boolean {
  const remaining = voters.filter(({ id, isReached }) => isReached && !without.includes(id));
  return remaining.length > voters.length / 2;
}

/**
 * The voter to which a leader that is cut off from the primary should transfer the leadership; null if there is none.
 * If another voter still reaches the primary, only a link has failed, and a failover would be needless (R7).
 *
 * @param cutOffMs How long the leader has received no data from the primary's node.
 */
export function betterConnectedLeader(
  state: ClusterState,
  voters: readonly Voter[],
  { observations, settings }: PolicyInput,
  cutOffMs: number,
): MemberId | null {
  if (state.phase.kind !== "open") return null;
  // A transfer blocks proposals for up to an election timeout, and must not delay a failover.
  const isDue = cutOffMs >= CUT_OFF_TIMEOUTS * settings.staleMs && cutOffMs + settings.staleMs < settings.failoverMs;
  if (!isDue) return null;

  const primary = primaryId(state);
  const candidate = voters.find(({ id, isReached }) => {
    const report = currentReport(observations, id);
    if (!isReached || report === null) return false;
    const unreached = report.unreachedNodes ?? [];
    return !unreached.includes(primary) && hasVoterQuorum(voters, unreached);
  });
  return candidate?.id ?? null;
}

/** One change of the Raft group: make member `id` a voter, transfer the leadership to it, or make it a learner. */
export interface VoteChange {
  readonly kind: "promote" | "transfer" | "demote";
  readonly id: MemberId;
}

/**
 * The next change that takes a read replica's vote (R52), or moves the votes to the primary's site; null if none is
 * due. It depends only on the current state, so a new leader continues where the last one stopped.
 */
export function nextVoteChange(state: ClusterState, nodes: readonly PlacedNode[], leader: MemberId): VoteChange | null {
  // Until the new primary accepts clients, the cluster may still fall back to the old site.
  if (state.phase.kind !== "open") return null;
  const others = nodes.filter(({ id }) => mayVote(state.members.get(id)));
  const replica = nodes.find(({ id, isVoter }) => isVoter && isReleasedReplica(state, id));
  const remaining = nodes.filter((node) => node.isVoter && node !== replica);
  // A replica keeps its vote for as long as the quorum depends on it.
  if (!replica || !hasVoterQuorum(remaining, [])) return nextSiteChange(activeSite(state), others, leader);

  if (replica.id !== leader) return { kind: "demote", id: replica.id };
  const successor = others.find(({ isVoter, isReached }) => isVoter && isReached);
  return successor ? { kind: "transfer", id: successor.id } : null;
}

function nextSiteChange(site: string | null, nodes: readonly PlacedNode[], leader: MemberId): VoteChange | null {
  const local = nodes.filter((node) => siteOf(node) === site);
  const remote = nodes.filter((node) => siteOf(node) !== site);
  if (remote.length === 0) return null;

  // First, every local node gets a vote. An unreachable one comes last, and blocks the steps below until it returns.
  const learners = local.filter(({ isVoter }) => !isVoter);
  const learner = learners.find(({ isReached }) => isReached) ?? learners[0];
  if (learner) return { kind: "promote", id: learner.id };

  // Second, the leadership moves, so that the leader does not have to demote itself.
  const successor = local.find(({ isReached }) => isReached);
  const isLeaderRemote = remote.some(({ id }) => id === leader);
  if (successor && isLeaderRemote) return { kind: "transfer", id: successor.id };

  // Last, the remote nodes lose their votes. Unreachable ones go first, because the quorum cannot depend on them.
  const voters = remote.filter(({ isVoter }) => isVoter);
  const voter = voters.find(({ isReached }) => !isReached) ?? voters[0];
  return voter ? { kind: "demote", id: voter.id } : null;
}
