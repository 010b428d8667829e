import { invariant } from "../../base/mod.ts";
import { onAppend, onHeartbeat, onLeaderContact } from "./append.ts";
import { maybeCommit } from "./commit.ts";
import { onSnapshotTaken } from "./compaction.ts";
import { latestConfiguration, memberOf } from "./configuration.ts";
import type { CoreInput } from "./effects.ts";
import {
  onOwnVoteDurable,
  onVoteRequest,
  onVoteResponse,
  scheduleFastElection,
  startElection,
  startTransferElection,
} from "./election.ts";
import { onForward, onForwardRefused, onPropose } from "./forward.ts";
import { onHeartbeatResponse } from "./heartbeat.ts";
import { onMembershipChange } from "./membership.ts";
import type { Message } from "./messages.ts";
import { send, sendReply } from "./outbox.ts";
import { onPeerGone, onPeerPresent } from "./peer_liveness.ts";
import { onRead, onReadIndex, onReadIndexResponse } from "./reads.ts";
import { onAppendResponse } from "./replication.ts";
import { becomeFollower } from "./roles.ts";
import { setCoreOptions } from "./set_options.ts";
import {
  onChunkFailed,
  onChunkWritten,
  onSnapshotChunk,
  onSnapshotInstalled,
} from "./snapshot_receive.ts";
import { onChunkRead, onSnapshotResponse } from "./snapshot_send.ts";
import type { Core } from "./state.ts";
import { onTime } from "./timers.ts";
import { startTransfer } from "./transfer.ts";

/**
 * Processes one input. This is the core's only entry point. Effects accumulate until `drain` returns them.
 *
 * @param core The core; modified in place.
 * @param nowMs Monotonic time; never goes back.
 * @param input The input to process.
 */
export function step(core: Core, nowMs: number, input: CoreInput): void {
  core.nowMs = Math.max(core.nowMs, nowMs);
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
    case "founded":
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

function onMessage(core: Core, message: Message): void {
  if (!hasExpectedIncarnations(core, message) || !enterTerm(core, message)) {
    return;
  }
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
 * Whether a message is for this incarnation and, if it is a response, from the incarnation in the configuration.
 * Votes and acknowledgements of a wiped member's old incarnation must not count (docs/rules.md, R34).
 */
function hasExpectedIncarnations(core: Core, message: Message): boolean {
  if (message.to !== core.id || message.from === core.id) return false;
  const { toIncarnation } = message;
  if (toIncarnation !== 0 && toIncarnation !== core.incarnation) return false;
  switch (message.kind) {
    case "pre_vote_response":
    case "vote_response":
    case "append_response":
    case "heartbeat_response":
    case "snapshot_response": {
      const { configuration } = latestConfiguration(core.configurations);
      const member = memberOf(configuration, message.from);
      return member?.incarnation === message.fromIncarnation;
    }
    default:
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
      if (message.granted) return true;
      break;
  }
  if (message.term < core.term) {
    answerOldLeader(core, message);
    return false;
  }
  if (message.term > core.term) becomeFollower(core, message.term, 0);
  return true;
}

/** Sends the current term to a deposed leader, which might not learn of it otherwise. */
function answerOldLeader(core: Core, message: Message): void {
  if (message.kind !== "append" && message.kind !== "heartbeat") return;
  sendReply(core, message, core.term, {
    kind: "heartbeat_response",
    round: 0,
  });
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
    invariant(
      log.stableIndex <= log.savedIndex,
      `entry ${log.stableIndex} is durable but was never written`,
    );
    if (persist.hardState) core.durableHardState = persist.hardState;
    for (const message of persist.messages) core.outbox.messages.push(message);
  }
  onOwnVoteDurable(core);
  maybeCommit(core);
}
