/**
 * Linearizable reads without a log entry (ReadIndex, dissertation §6.4).
 *
 * A leader may have been deposed without knowing it. So it notes its commit index, and sends a round of heartbeats. If
 * a quorum responds, no newer leader had been elected when the read began, and the read may run once that index is
 * applied. There are no leases, so this does not depend on clocks.
 *
 * @module
 */
import type { ReadIndexRequest, ReadIndexResponse } from "./messages.ts";
import { refuseRead, send } from "./outbox.ts";
import type { Progress } from "./progress.ts";
import { majorityValue } from "./quorum.ts";
import { noteWaitingMember } from "./replication.ts";
import { configurationOf, type Core, type LeaderState, type PendingRead } from "./state.ts";
import { type Index, retryIntervalMs } from "./types.ts";

/** The `from` of a read that this node requested. */
const LOCAL = 0;

/** Handles a local read: a leader queues it, and a follower asks its leader. The outcome appears in `outbox.reads`. */
export function onRead(core: Core, requestId: number): void {
  const read: PendingRead = { requestId, from: LOCAL };
  if (core.leader) {
    queueRead(core, core.leader, read);
    return;
  }
  if (core.leaderId === 0) {
    refuseRead(core, read, "no_leader");
    return;
  }
  send(core, core.leaderId, { kind: "read_index", requestId });
}

/** Handles a follower's ReadIndex request (dissertation §6.4). */
export function onReadIndex(core: Core, request: ReadIndexRequest): void {
  const read = { requestId: request.requestId, from: request.from };
  // The follower must apply the read index before it can answer, so it needs to hear of commits promptly.
  noteWaitingMember(core, request.from);
  if (core.leader) queueRead(core, core.leader, read);
  else refuseRead(core, read, "no_leader");
}

/** Handles a ReadIndex response. Its term is irrelevant: a quorum confirmed it after the read began. */
export function onReadIndexResponse(core: Core, response: ReadIndexResponse): void {
  const { requestId, index } = response;
  const isConfirmed = index > 0;
  if (isConfirmed) core.outbox.reads.push({ kind: "ready", requestId, index });
  else core.outbox.reads.push({ kind: "refused", requestId, reason: "no_leader" });
}

function queueRead(core: Core, leader: LeaderState, read: PendingRead): void {
  if (leader.queuedReads.length >= core.options.maxPendingReads) {
    refuseRead(core, read, "busy");
    return;
  }
  leader.queuedReads.push(read);
}

/**
 * Returns one value per voter, for {@linkcode majorityValue}: `own` for this node, and `valueOf(progress)` for the
 * others. A voter without a progress record gets `-Infinity`, so it raises the quorum size but never helps to reach it.
 */
export function perVoter(
  core: Core,
  leader: LeaderState,
  own: number,
  valueOf: (progress: Progress) => number,
): number[] {
  const values: number[] = [];
  for (const member of configurationOf(core).members) {
    if (member.role === "learner") continue;
    const progress = leader.progress.get(member.id);
    if (member.id === core.id) values.push(own);
    else values.push(progress ? valueOf(progress) : -Infinity);
  }
  return values;
}

/**
 * Assigns the queued reads to a new heartbeat round. One round runs at a time, which batches reads. The leader knows
 * the commit index only after it has committed an entry of its own term. Returns whether a round started; the caller
 * must then send heartbeats.
 */
export function beginReadRound(core: Core, leader: LeaderState): boolean {
  if (leader.queuedReads.length === 0) return false;
  if (core.commit < leader.termStartIndex) return false;

  // Wait for the previous round, unless it has taken so long that its heartbeats were probably lost.
  const pending = leader.readRounds.at(-1);
  const isRoundInFlight = pending !== undefined && core.nowMs - pending.sentAtMs < retryIntervalMs(core.options);
  if (isRoundInFlight) return false;

  // The reads need a new round number: a response that was sent before they began proves nothing.
  leader.round += 1;
  leader.readRounds.push({
    round: leader.round,
    index: core.commit,
    sentAtMs: core.nowMs,
    reads: leader.queuedReads.splice(0),
  });
  return true;
}

/** Answers the reads of every round that a quorum has acknowledged. A later round also confirms all earlier ones. */
export function confirmReads(core: Core, leader: LeaderState): void {
  if (leader.readRounds.length === 0) return;
  const confirmed = majorityValue(perVoter(core, leader, leader.round, (progress) => progress.ackedRound));
  while (leader.readRounds[0] && leader.readRounds[0].round <= confirmed) {
    const { reads, index } = leader.readRounds[0];
    leader.readRounds.shift();
    for (const read of reads) answerRead(core, read, index);
  }
}

function answerRead(core: Core, read: PendingRead, index: Index): void {
  const { requestId, from } = read;
  if (from === LOCAL) {
    core.outbox.reads.push({ kind: "ready", requestId, index });
    return;
  }
  send(core, from, { kind: "read_index_response", requestId, index });
}
