import { invariant } from "../../base/mod.ts";
import { maybeCommit } from "./commit.ts";
import { appendAsLeader } from "./entries.ts";
import { conflictByTerm, entrySize, lastIndex, type Log, sliceLog, termAt } from "./log.ts";
import { maybePromote } from "./membership.ts";
import type { AppendResponse, ForwardRefused, ForwardRequest, Proposal, ProposalRefusal } from "./messages.ts";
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
  WAITING_MEMBER_RATIO,
} from "./types.ts";

/** Sends every member its missing entries, as far as its in-flight window allows (paper §5.3). */
export function replicate(core: Core, leader: LeaderState): void {
  const isDue = core.nowMs >= leader.commitNotifyDueMs;
  if (isDue) leader.commitNotifyDueMs = Infinity;
  for (const progress of leader.progress.values()) {
    replicateTo(core, progress);
    sendCommitIndex(core, leader, progress, isDue);
  }
}

function replicateTo(core: Core, progress: Progress): void {
  const { log } = core;
  const { state } = progress;
  if (state.kind === "snapshot") return;
  if (progress.next <= log.baseIndex) {
    startSendingSnapshot(core, progress);
    return;
  }
  if (state.kind === "probe") {
    if (state.sent) return;
    state.sent = true;
    sendAppend(core, progress, nextEntries(core, progress));
    return;
  }
  if (isBatching(core, progress)) return;
  while (progress.next <= lastIndex(log) && hasRoom(core, progress)) {
    const entries = nextEntries(core, progress);
    sendAppend(core, progress, entries);
    progress.next += entries.length;
    addInflight(progress, progress.next - 1, bytesOf(entries));
  }
}

/**
 * Whether to delay a small append briefly while another is unacknowledged. A message costs sender and receiver more
 * than the entries in it.
 */
function isBatching(core: Core, progress: Progress): boolean {
  const { log } = core;
  const waiting = lastIndex(log) - progress.next + 1;
  const isSmall = waiting > 0 && waiting < APPEND_BATCH_ENTRIES && progress.inflight.length > 0 &&
    bytesOf(sliceLog(log, progress.next, waiting, APPEND_BATCH_BYTES)) < APPEND_BATCH_BYTES;
  if (!isSmall || core.nowMs >= progress.batchDueMs) {
    progress.batchDueMs = Infinity;
    return false;
  }
  progress.batchDueMs = Math.min(progress.batchDueMs, core.nowMs + APPEND_BATCH_DELAY_MS);
  return true;
}

function hasRoom(core: Core, progress: Progress): boolean {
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
  progress.sentCommit = Math.max(progress.sentCommit, Math.min(core.commit, prevIndex + entries.length));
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
function sendCommitIndex(core: Core, leader: LeaderState, progress: Progress, isDue: boolean): void {
  const commit = Math.min(core.commit, progress.match);
  if (commit <= progress.sentCommit || progress.gone) return;
  if (!isDue && core.nowMs >= progress.waitingUntilMs) {
    leader.commitNotifyDueMs = Math.min(leader.commitNotifyDueMs, core.nowMs + COMMIT_NOTIFY_DELAY_MS);
    return;
  }
  progress.sentCommit = commit;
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
  const news = recordAck(progress, response.index);
  leaveProbe(progress);
  if (!news) return;
  maybeCommit(core);
  if (core.leader !== leader) return;
  maybePromote(core, leader, progress);
  continueTransfer(core, leader, progress);
}

function onRejected(core: Core, progress: Progress, response: AppendResponse): void {
  const { hintIndex, hintTerm } = response;
  const hint = conflictByTerm(core.log, hintIndex, hintTerm);
  recordRejection(progress, response.index, hint);
}

/** Resumes pipelining after a successful probe, or when the member no longer needs the snapshot. */
function leaveProbe(progress: Progress): void {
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
  if (core.nowMs - progress.probedAtMs < core.options.heartbeatIntervalMs) return;
  const { state } = progress;
  if (state.kind === "probe") {
    progress.probedAtMs = core.nowMs;
    state.sent = false;
    return;
  }
  if (state.kind !== "replicate" || progress.match >= progress.next - 1) return;
  // The entry before `next` was just compacted, so a snapshot is about to be sent.
  if (progress.next <= core.log.baseIndex) return;
  progress.probedAtMs = core.nowMs;
  if (!hasRoom(core, progress)) freeOneInflight(progress);
  sendAppend(core, progress, []);
}

/** Records that a member waits for results, so that it is notified of commits at once. */
export function noteWaitingMember(core: Core, id: NodeId): void {
  const progress = core.leader?.progress.get(id);
  if (!progress) return;
  progress.waitingUntilMs = core.nowMs + core.options.electionTimeoutMs * WAITING_MEMBER_RATIO;
}

/** Appends proposals on the leader, or forwards them to it. */
export function onPropose(core: Core, proposals: readonly Proposal[]): void {
  if (!core.leader) {
    if (core.leaderId === 0) refuse(core, proposals, "not_leader");
    else forward(core, proposals);
    return;
  }
  for (const proposal of proposals) {
    const reason = appendProposal(core, core.leader, proposal);
    if (reason) refuse(core, [proposal], reason);
  }
}

/** Appends proposals that another member forwarded, and reports the refused ones back. */
export function onForward(core: Core, request: ForwardRequest): void {
  noteWaitingMember(core, request.from);
  const refused = new Map<ProposalRefusal, number[]>();
  for (const proposal of request.proposals) {
    const reason = core.leader ? appendProposal(core, core.leader, proposal) : "not_leader";
    if (!reason) continue;
    refused.set(reason, [...refused.get(reason) ?? [], proposal.id]);
  }
  const { leaderId } = core;
  for (const [reason, ids] of refused) send(core, request.from, { kind: "forward_refused", ids, reason, leaderId });
}

/** Passes the leader's refusal on to the local proposer. */
export function onForwardRefused(core: Core, message: ForwardRefused): void {
  const { reason, leaderId } = message;
  for (const id of message.ids) core.outbox.refused.push({ id, reason, leaderId, forwarded: true });
}

function appendProposal(core: Core, leader: LeaderState, proposal: Proposal): ProposalRefusal | null {
  const { maxEntryBytes, maxUncommittedBytes } = core.options;
  if (proposal.data.length > maxEntryBytes) return "too_large";
  if (leader.transfer) return "transferring";
  if (leader.uncommittedBytes >= maxUncommittedBytes) return "busy";
  appendAsLeader(core, leader, proposal.kind, proposal.data);
  return null;
}

function refuse(core: Core, proposals: readonly Proposal[], reason: ProposalRefusal): void {
  for (const { id } of proposals) {
    const { leaderId } = core;
    core.outbox.refused.push({ id, reason, leaderId, forwarded: false });
  }
}

/** Forwards proposals to the leader in messages of bounded size. */
function forward(core: Core, proposals: readonly Proposal[]): void {
  const { maxAppendBytes } = core.options;
  let batch: Proposal[] = [];
  let bytes = 0;
  for (const proposal of proposals) {
    if (batch.length > 0 && bytes + proposal.data.length > maxAppendBytes) {
      send(core, core.leaderId, { kind: "forward", proposals: batch });
      batch = [];
      bytes = 0;
    }
    batch.push(proposal);
    bytes += proposal.data.length;
  }
  if (batch.length > 0) send(core, core.leaderId, { kind: "forward", proposals: batch });
}
