/**
 * The leader's side of log replication (paper §5.3): sending entries and the commit index, and handling the responses.
 * `progress.ts` describes the state kept for each follower, and `append.ts` is the follower's side.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import { maybeCommit } from "./commit.ts";
import { conflictByTerm, entrySize, lastIndex, type Log, sliceLog, termAt } from "./log.ts";
import { maybePromote } from "./membership.ts";
import type { AppendResponse } from "./messages.ts";
import { send } from "./outbox.ts";
import {
  addInflight,
  becomeReplicate,
  freeOneInflight,
  type Progress,
  recordAck,
  recordRejection,
} from "./progress.ts";
import { startSendingSnapshot } from "./snapshots.ts";
import type { Core, LeaderState } from "./state.ts";
import { continueTransfer } from "./transfer.ts";
import {
  APPEND_BATCH_BYTES,
  APPEND_BATCH_DELAY_MS,
  APPEND_BATCH_ENTRIES,
  COMMIT_NOTIFY_DELAY_MS,
  type Entry,
  type NodeId,
  retryIntervalMs,
  WAITING_MEMBER_RATIO,
} from "./types.ts";

/** Sends every member its missing entries, as far as its in-flight window allows (paper §5.3). */
export function replicate(core: Core, leader: LeaderState): void {
  const isNotifyDue = core.nowMs >= leader.commitNotifyDueMs;
  if (isNotifyDue) leader.commitNotifyDueMs = Infinity;
  for (const progress of leader.progress.values()) {
    // Appends go first: they carry the commit index, which often saves the separate notification.
    replicateTo(core, progress);
    sendCommitIndex(core, leader, progress, isNotifyDue);
  }
}

/** Sends one member what its state calls for: a snapshot, a single probing append, or a pipeline of appends. */
function replicateTo(core: Core, progress: Progress): void {
  const { log } = core;
  const { state } = progress;
  // A snapshot transfer is driven by its own responses and retries.
  if (state.kind === "snapshot") return;
  const isNextCompacted = progress.next <= log.baseIndex;
  if (isNextCompacted) {
    startSendingSnapshot(core, progress);
    return;
  }

  if (state.kind === "probe") {
    // The last common entry is unknown, so wait for the response before sending more.
    if (state.sent) return;
    state.sent = true;
    sendAppend(core, progress, nextEntries(core, progress));
    return;
  }

  // Pipeline: assume that each append will be accepted. If one is lost, the follower rejects the next.
  if (delayForBatching(core, progress)) return;
  while (progress.next <= lastIndex(log) && hasInflightCapacity(core, progress)) {
    const entries = nextEntries(core, progress);
    sendAppend(core, progress, entries);
    progress.next += entries.length;
    addInflight(progress, progress.next - 1, bytesOf(entries));
  }
}

/**
 * Decides whether to delay a small append while another is unacknowledged, and sets or clears `batchDueMs` to match.
 * Batching pays off because a message costs sender and receiver more than the entries in it.
 */
function delayForBatching(core: Core, progress: Progress): boolean {
  const isAwaitingAck = progress.inflight.length > 0;
  const isOverdue = core.nowMs >= progress.batchDueMs;
  if (!isAwaitingAck || isOverdue || !hasSmallBacklog(core.log, progress)) {
    progress.batchDueMs = Infinity;
    return false;
  }
  // The first delayed entry sets the deadline. Later ones must not extend it.
  progress.batchDueMs = Math.min(progress.batchDueMs, core.nowMs + APPEND_BATCH_DELAY_MS);
  return true;
}

/** Whether there are unsent entries, but less than a full batch. */
function hasSmallBacklog(log: Log, progress: Progress): boolean {
  const unsent = lastIndex(log) - progress.next + 1;
  if (unsent <= 0 || unsent >= APPEND_BATCH_ENTRIES) return false;
  return bytesOf(sliceLog(log, progress.next, unsent, APPEND_BATCH_BYTES)) < APPEND_BATCH_BYTES;
}

function hasInflightCapacity(core: Core, progress: Progress): boolean {
  const { maxInflightMessages, maxInflightBytes } = core.options;
  return progress.inflight.length < maxInflightMessages && progress.inflightBytes < maxInflightBytes;
}

function nextEntries(core: Core, progress: Progress): Entry[] {
  const { maxAppendEntries, maxAppendBytes } = core.options;
  return sliceLog(core.log, progress.next, maxAppendEntries, maxAppendBytes);
}

function bytesOf(entries: readonly Entry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entrySize(entry);
  return bytes;
}

function sendAppend(core: Core, progress: Progress, entries: readonly Entry[]): void {
  const prevIndex = progress.next - 1;
  send(core, progress.id, {
    kind: "append",
    prevIndex,
    prevTerm: termOf(core.log, prevIndex),
    entries,
    commit: core.commit,
  });
  // The follower commits no further than the last entry that this append verifies.
  const conveyedCommit = Math.min(core.commit, prevIndex + entries.length);
  progress.sentCommit = Math.max(progress.sentCommit, conveyedCommit);
}

function termOf(log: Log, index: number): number {
  const term = termAt(log, index);
  invariant(term !== null, `the log does not reach ${index}`);
  return term;
}

/**
 * Sends a member the new commit index: at once if it waits for a result, otherwise after a short delay in which an
 * append may carry the index.
 */
function sendCommitIndex(core: Core, leader: LeaderState, progress: Progress, isNotifyDue: boolean): void {
  // A heartbeat does no log matching. Beyond `match`, the follower might commit a deposed leader's entries.
  const commit = Math.min(core.commit, progress.match);
  if (commit <= progress.sentCommit || progress.gone) return;
  const isMemberWaiting = core.nowMs < progress.waitingUntilMs;
  if (!isNotifyDue && !isMemberWaiting) {
    leader.commitNotifyDueMs = Math.min(leader.commitNotifyDueMs, core.nowMs + COMMIT_NOTIFY_DELAY_MS);
    return;
  }
  progress.sentCommit = commit;
  // Round 0 asks for no response. If the message is lost, the next regular heartbeat repeats the index.
  send(core, progress.id, { kind: "heartbeat", commit, round: 0 });
}

/** Handles a follower's AppendEntries response (paper §5.3). */
export function onAppendResponse(core: Core, response: AppendResponse): void {
  const { leader } = core;
  const progress = leader?.progress.get(response.from);
  if (!leader || !progress) return;
  progress.lastContactMs = core.nowMs;
  if (!response.ok) {
    onRejected(core, progress, response);
    return;
  }

  invariant(
    response.index <= lastIndex(core.log),
    `member ${progress.id} acknowledged ${response.index} beyond the log's end`,
  );
  const hasAdvanced = recordAck(progress, response.index);
  // Even an acknowledgement of nothing new shows that the logs match, so this precedes the early return.
  resumePipelining(progress);
  if (!hasAdvanced) return;

  maybeCommit(core);
  // Committing its own removal makes a leader step down.
  if (core.leader !== leader) return;
  maybePromote(core, leader, progress);
  continueTransfer(core, leader, progress);
}

/**
 * Chooses where to probe next. The follower's entries up to `hintIndex` have a term of at most `hintTerm`, so the
 * leader's entries with a higher term cannot match. As both sides skip like this, finding the last common entry takes
 * about one round trip per term instead of one per entry.
 */
function onRejected(core: Core, progress: Progress, response: AppendResponse): void {
  const { hintIndex, hintTerm } = response;
  const hint = conflictByTerm(core.log, hintIndex, hintTerm);
  recordRejection(progress, response.index, hint);
}

/** Resumes pipelining after a successful probe, or when the member no longer needs the snapshot. */
function resumePipelining(progress: Progress): void {
  const { state } = progress;
  if (state.kind === "probe") becomeReplicate(progress);
  if (state.kind === "snapshot" && progress.match >= state.snapshot.index) becomeReplicate(progress);
}

/**
 * Sends an empty append to a member that stopped acknowledging. If an earlier append was lost, the member rejects this
 * one and goes back to the probe state.
 */
export function probeIfStalled(core: Core, progress: Progress): void {
  // Rate limit: reads can make heartbeats very frequent, and a probe may carry a full append.
  if (core.nowMs - progress.probedAtMs < retryIntervalMs(core.options)) return;

  const { state } = progress;
  if (state.kind === "probe") {
    // The probe or its response may have been lost. Let `replicateTo` repeat it.
    progress.probedAtMs = core.nowMs;
    state.sent = false;
    return;
  }
  // Snapshot chunks have their own retry timer.
  if (state.kind === "snapshot") return;
  const hasAcknowledgedAll = progress.match >= progress.next - 1;
  if (hasAcknowledgedAll) return;
  // The entry before `next` was just compacted, so a snapshot is about to be sent.
  if (progress.next <= core.log.baseIndex) return;
  progress.probedAtMs = core.nowMs;
  if (!hasInflightCapacity(core, progress)) freeOneInflight(progress);
  sendAppend(core, progress, []);
}

/** Records that a member waits for results, so that it is notified of commits at once. */
export function noteWaitingMember(core: Core, id: NodeId): void {
  const progress = core.leader?.progress.get(id);
  if (!progress) return;
  progress.waitingUntilMs = core.nowMs + core.options.electionTimeoutMs * WAITING_MEMBER_RATIO;
}
