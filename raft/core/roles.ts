/**
 * The transitions between roles: follower, pre-candidate, candidate, leader. Any role can fall back to follower. Only
 * these functions change a node's role or term.
 *
 * ```text
 * follower --timeout--> pre-candidate --quorum of pre-votes--> candidate --quorum of votes--> leader
 *     |                                                            ^
 *     +-------------------- leadership transfer -------------------+
 * ```
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import { appendAsLeader, recountUncommitted } from "./entries.ts";
import { lastIndex } from "./log.ts";
import { refuseHeldVotes, refuseReads } from "./outbox.ts";
import { createProgress, type Progress } from "./progress.ts";
import { configurationOf, type Core, endFastElections, resetElectionDeadline } from "./state.ts";
import type { NodeId, Term } from "./types.ts";

/**
 * Becomes a follower of `leaderId` (0 if unknown) in `term` (paper §5.1). Only a new term clears the vote; otherwise a
 * node that steps down could vote twice in one term.
 */
export function becomeFollower(core: Core, term: Term, leaderId: NodeId): void {
  invariant(term >= core.term, `term ${term} goes back from ${core.term}`);
  const formerLeadership = core.leader;
  const changesRole = core.role !== "follower";
  if (term > core.term) {
    core.term = term;
    core.votedFor = 0;
  }
  core.role = "follower";
  core.leaderId = leaderId;
  core.leader = null;
  core.votes.clear();
  core.transferElection = false;

  // A former leader can no longer confirm its reads. Refusing them lets the callers retry with the next one.
  if (formerLeadership) refuseReads(core, formerLeadership, "no_leader");
  // A follower keeps its deadline: a higher term alone is no sign of a live leader.
  if (changesRole) resetElectionDeadline(core);
  // These requests were waiting for a liveness check of the previous leader, which no longer decides them.
  refuseHeldVotes(core);
}

/** Becomes a pre-candidate, which leaves the term unchanged (dissertation §9.6). */
export function becomePreCandidate(core: Core): void {
  invariant(core.role !== "leader", "a leader can't ask for pre-votes");
  core.role = "pre_candidate";
  // With the old leader's id, this node would refuse the others' pre-votes forever.
  core.leaderId = 0;
  core.transferElection = false;
  core.votes.clear();
  // A pre-vote promises nothing, so unlike a real vote it counts without a disk write.
  core.votes.set(core.id, true);
}

/** Enters a new term with a vote for itself, which counts once it is durable (paper §5.2). */
export function becomeCandidate(core: Core, { transfer }: { readonly transfer: boolean }): void {
  invariant(core.role !== "leader", "a leader can't stand for election");
  core.role = "candidate";
  core.term += 1;
  core.votedFor = core.id;
  core.leaderId = 0;
  core.transferElection = transfer;
  core.votes.clear();
}

/** Becomes the leader and appends a no-op entry, whose commit also commits all earlier ones (paper §5.4.2, §8). */
export function becomeLeader(core: Core): void {
  invariant(core.role === "candidate", `a ${core.role} can't become leader`);
  core.role = "leader";
  core.leaderId = core.id;
  endFastElections(core);
  core.transferElection = false;
  core.votes.clear();

  const termStartIndex = lastIndex(core.log) + 1;
  core.leader = {
    progress: initialProgress(core),
    termStartIndex,
    heartbeatDueMs: core.nowMs,
    commitNotifyDueMs: Infinity,
    dueMs: core.nowMs,
    // Round 0 is reserved for heartbeats that need no response.
    round: 1,
    queuedReads: [],
    readRounds: [],
    transfer: null,
    yieldDueMs: core.nowMs,
    uncommittedBytes: 0,
  };
  // Uncommitted entries of earlier terms count towards the limit on uncommitted bytes too.
  recountUncommitted(core, core.leader);
  appendAsLeader(core, core.leader, "noop", new Uint8Array());
}

/** Starts by assuming that each follower has the leader's whole log. The first rejection corrects that. */
function initialProgress(core: Core): Map<NodeId, Progress> {
  const progress = new Map<NodeId, Progress>();
  const next = lastIndex(core.log) + 1;
  for (const member of configurationOf(core).members) {
    if (member.id === core.id) continue;
    const peer = createProgress(member.id, next, core.nowMs);
    peer.gone = core.gone.has(member.id);
    progress.set(member.id, peer);
  }
  return progress;
}
