/**
 * The core's entry point. It dispatches each input, after discarding messages of a stale term or incarnation.
 *
 * An incarnation identifies one data directory of a member. A fast election is one that starts without waiting for the
 * election timeout, because there is evidence that the cluster has no leader.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import { onAppend, onHeartbeat, onLeaderContact } from "./append.ts";
import { maybeCommit } from "./commit.ts";
import { memberOf, votersOf } from "./configuration.ts";
import type { CoreInput } from "./effects.ts";
import {
  grantHeldVotes,
  isCredibleRemovalNotice,
  onOwnVoteDurable,
  onVoteRequest,
  onVoteResponse,
  scheduleFastElection,
  startElection,
  startTransferElection,
} from "./election.ts";
import { onHeartbeatResponse } from "./heartbeat.ts";
import { onMembershipChange } from "./membership.ts";
import type { Message } from "./messages.ts";
import { refuseHeldVotes, send, sendReply } from "./outbox.ts";
import { becomeProbe } from "./progress.ts";
import { majority } from "./quorum.ts";
import { onRead, onReadIndex, onReadIndexResponse } from "./reads.ts";
import { onAppendResponse } from "./replication.ts";
import { onForward, onForwardRefused, onPropose } from "./proposals.ts";
import { becomeFollower } from "./roles.ts";
import {
  onChunkFailed,
  onChunkRead,
  onChunkWritten,
  onSnapshotChunk,
  onSnapshotInstalled,
  onSnapshotResponse,
  onSnapshotTaken,
} from "./snapshots.ts";
import { configurationOf, type Core, endFastElections, resetElectionDeadline } from "./state.ts";
import { startTransfer } from "./transfer.ts";
import { assertCoreOptions, type CoreOptions, type NodeId } from "./types.ts";
import { onTime } from "./timers.ts";

/**
 * Processes one input. This is the core's only entry point. Effects accumulate until `drain` returns them.
 *
 * @param core The core; modified in place.
 * @param nowMs Monotonic time; never goes back.
 * @param input The input to process.
 */
export function step(core: Core, nowMs: number, input: CoreInput): void {
  core.nowMs = Math.max(core.nowMs, nowMs);
  // Timers run first, so that a leader that was paused steps down before it acts on the input.
  onTime(core);
  switch (input.kind) {
    case "tick":
      return;
    case "retune":
      return setCoreOptions(core, input.options);
    case "message":
      return onMessage(core, input.message);
    case "propose":
      return onPropose(core, input.proposals);
    case "persisted":
      return onPersisted(core, input.seq);
    case "read":
      return onRead(core, input.requestId);
    case "change":
      return onMembershipChange(core, input);
    case "transfer":
      core.outbox.transfers.push(startTransfer(core, input.target));
      return;
    case "campaign":
      return onCampaign(core);
    case "bootstrapped":
      return scheduleFastElection(core);
    case "peer_gone":
      return onPeerGone(core, input.peer);
    case "peer_present":
      return onPeerPresent(core, input.peer);
    case "snapshot_taken":
      return onSnapshotTaken(core, input.snapshot);
    case "chunk_read":
      return onChunkRead(core, input);
    case "chunk_written":
      return onChunkWritten(core, input);
    case "chunk_failed":
      return onChunkFailed(core, input.index);
    case "installed":
      return onSnapshotInstalled(core, input.snapshot);
  }
}

/**
 * Passes a peer's message through two filters, and then to the handler of its kind. The first drops what is meant for
 * another node or incarnation, and responses that must not count. The second drops a message of an older term, and
 * makes this node a follower in a newer one.
 *
 * So a handler may assume that the message is of the current term. The exceptions are listed in {@linkcode enterTerm}:
 * requests for votes, granted pre-votes, removal notices, forwarded proposals and reads. Only the leader of a term
 * sends appends, heartbeats and snapshot chunks, so each of those also counts as contact with it.
 */
function onMessage(core: Core, message: Message): void {
  if (!hasExpectedIncarnations(core, message) || !enterTerm(core, message)) return;
  switch (message.kind) {
    case "pre_vote":
    case "vote":
      return onVoteRequest(core, message);
    case "pre_vote_response":
    case "vote_response":
      return onVoteResponse(core, message);
    case "append":
      onLeaderContact(core, message);
      return onAppend(core, message);
    case "append_response":
      return onAppendResponse(core, message);
    case "heartbeat":
      onLeaderContact(core, message);
      return onHeartbeat(core, message);
    case "heartbeat_response":
      return onHeartbeatResponse(core, message);
    case "snapshot_chunk":
      onLeaderContact(core, message);
      return onSnapshotChunk(core, message);
    case "snapshot_response":
      return onSnapshotResponse(core, message);
    case "timeout_now":
      return startTransferElection(core);
    case "transfer_request":
      startTransfer(core, message.from);
      return;
    case "forward":
      return onForward(core, message);
    case "forward_refused":
      return onForwardRefused(core, message);
    case "read_index":
      return onReadIndex(core, message);
    case "read_index_response":
      return onReadIndexResponse(core, message);
  }
}

/**
 * Whether a message is for this incarnation and, if it is a response, from the incarnation in the configuration. Votes
 * and acknowledgements of a wiped member's old incarnation must not count, because the disk that backed them is lost
 * (docs/internals/rules.md, R34).
 */
function hasExpectedIncarnations(core: Core, message: Message): boolean {
  if (message.to !== core.id || message.from === core.id) return false;
  const { toIncarnation } = message;
  // A sender that does not know the incarnation passes 0.
  const isForOtherIncarnation = toIncarnation !== 0 && toIncarnation !== core.incarnation;
  if (isForOtherIncarnation) return false;
  switch (message.kind) {
    case "pre_vote_response":
    case "vote_response":
    case "append_response":
    case "heartbeat_response":
    case "snapshot_response": {
      const member = memberOf(configurationOf(core), message.from);
      return member?.incarnation === message.fromIncarnation;
    }
    default:
      // Any other sender is accepted: this node's configuration may be too old to include the current leader.
      return true;
  }
}

/** Compares terms and adopts a higher one (paper §5.1). Returns whether to process the message. */
function enterTerm(core: Core, message: Message): boolean {
  switch (message.kind) {
    // Vote requests handle the term themselves: a voter with a live leader does not adopt it.
    case "pre_vote":
    case "vote":
    // These messages do not depend on the term.
    case "forward":
    case "forward_refused":
    case "read_index":
    case "read_index_response":
      return true;
    case "pre_vote_response":
      // A granted pre-vote carries the term that this node has only proposed, so it is no reason to step down.
      if (message.granted) return true;
      // The cluster ignores the term of a removed node, so it may never reach it.
      if (message.term < core.term && isCredibleRemovalNotice(core, message)) return true;
      break;
  }

  if (message.term < core.term) {
    notifyStaleLeader(core, message);
    return false;
  }
  if (message.term > core.term) {
    // A leader that is transferring leadership expects the new term. Read this before stepping down clears it.
    const isDeposed = core.leader !== null && core.leader.transfer === null;
    becomeFollower(core, message.term, 0);
    // The others may still follow this node, and would reject the candidate for a whole timeout. So campaign again at
    // once. Contact with any new leader cancels this.
    if (isDeposed) scheduleFastElection(core);
  }
  return true;
}

/** Sends the current term to a deposed leader, which might not learn of it otherwise. */
function notifyStaleLeader(core: Core, message: Message): void {
  if (message.kind !== "append" && message.kind !== "heartbeat") return;
  sendReply(core, message, core.term, { kind: "heartbeat_response", round: 0 });
}

/** Asks the leader for a leadership transfer, or starts an election if there is no leader. */
function onCampaign(core: Core): void {
  if (core.role === "leader") return;
  if (core.leaderId === 0) startElection(core);
  else send(core, core.leaderId, { kind: "transfer_request" });
}

/** Advances the durable index and releases the messages that waited for the write. */
function onPersisted(core: Core, seq: number): void {
  while (core.persists[0] && core.persists[0].seq <= seq) {
    const persist = core.persists.shift();
    if (!persist) break;
    const { log } = core;
    log.stableIndex = Math.max(log.stableIndex, persist.lastIndex);
    invariant(log.stableIndex <= log.savedIndex, `entry ${log.stableIndex} is durable but was never written`);
    if (persist.hardState) core.durableHardState = persist.hardState;
    for (const message of persist.messages) core.outbox.messages.push(message);
  }

  // The node's own vote and entries count only now, and may complete a quorum.
  onOwnVoteDurable(core);
  maybeCommit(core);
}

/** Replaces the options. Shorter timeouts apply at once; promises made to the leader keep their old expiry. */
function setCoreOptions(core: Core, options: CoreOptions): void {
  assertCoreOptions(options);
  core.options = options;
  const { leader } = core;
  if (!leader) {
    resetElectionDeadline(core);
    return;
  }
  const dueMs = core.nowMs + options.heartbeatIntervalMs;
  leader.heartbeatDueMs = Math.min(leader.heartbeatDueMs, dueMs);
  leader.dueMs = Math.min(leader.dueMs, leader.heartbeatDueMs);
}

function isFollowerOf(core: Core, peer: NodeId): boolean {
  return core.role === "follower" && core.leaderId === peer;
}

/** A peer's process is down: its stream broke and a reconnect was refused. */
function onPeerGone(core: Core, peer: NodeId): void {
  core.gone.add(peer);
  const progress = core.leader?.progress.get(peer);
  if (progress) {
    progress.gone = true;
    // Stop pipelining: the appends in flight are lost. A snapshot transfer is abandoned at its next retry.
    if (progress.state.kind !== "snapshot") becomeProbe(progress);
  }

  if (!isFollowerOf(core, peer)) return;
  // The leader is down, so neither this node nor the candidates that asked for its vote need to wait for the timeout.
  scheduleFastElection(core);
  grantHeldVotes(core);
}

/** A peer is reachable, or there is no evidence that its process is down. */
function onPeerPresent(core: Core, peer: NodeId): void {
  const wasGone = core.gone.delete(peer);
  const progress = core.leader?.progress.get(peer);
  if (progress) progress.gone = false;
  campaignIfQuorumConnected(core, peer);
  if (!isFollowerOf(core, peer)) return;

  // The leader is alive after all, so cancel whatever assumed that it was down.
  refuseHeldVotes(core);
  const wasFalseAlarm = wasGone && core.fast;
  if (!wasFalseAlarm) return;
  endFastElections(core);
  resetElectionDeadline(core);
}

/**
 * Campaigns as soon as a quorum has connected after startup: if all nodes have restarted, there is no leader to wait
 * for. If there is one, the pre-vote fails harmlessly.
 */
function campaignIfQuorumConnected(core: Core, peer: NodeId): void {
  if (core.arrived === null || core.leaderId !== 0) return;
  const arrived = core.arrived.add(peer);
  const voters = votersOf(configurationOf(core));
  const connected = voters.filter((id) => id === core.id || arrived.has(id));
  if (connected.length < majority(voters.length)) return;
  core.arrived = null;
  scheduleFastElection(core);
}
