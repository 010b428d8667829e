import type { Index, ReadOutcome } from "../core/mod.ts";
import { RaftError } from "../errors.ts";

/** Called once: with null when the state machine may be read, or with an error. */
type ReadDone = (error: RaftError | null) => void;

/** A caller that waits for a linearizable read. */
interface ReadWaiter {
  readonly deadlineMs: number;
  readonly done: ReadDone;
}

/** Reads that one request to the leader carries. */
interface ReadRequest {
  readers: readonly ReadWaiter[];
  readonly sentAtMs: number;
}

/** Reads that wait: for the next request, for the leader's answer, or for the machine to catch up. */
export interface Reads {
  nextRequestId: number;
  /** Reads for the next request. */
  queued: ReadWaiter[];
  /** Refused reads. They are retried at the next sweep, when there may be a leader. */
  refused: ReadWaiter[];
  readonly requests: Map<number, ReadRequest>;
  /** Confirmed reads, which wait until `index` is applied. */
  ready: { readonly index: Index; readonly readers: readonly ReadWaiter[] }[];
  waiting: number;
  sweepAtMs: number;
}

/** How many reads of a node may wait. */
const MAX_PENDING_READS = 16384;
/** The interval between checks for timeouts and lost responses. */
const READ_SWEEP_INTERVAL_MS = 20;

/**
 * Creates an empty table of pending reads.
 *
 * @param firstRequestId Random, so that a response meant for an earlier process matches no request.
 */
export function createReads(firstRequestId: number): Reads {
  return {
    nextRequestId: firstRequestId,
    queued: [],
    refused: [],
    requests: new Map(),
    ready: [],
    waiting: 0,
    sweepAtMs: Infinity,
  };
}

/** Queues a read. */
export function addRead(
  reads: Reads,
  nowMs: number,
  deadlineMs: number,
  done: ReadDone,
): void {
  if (reads.waiting >= MAX_PENDING_READS) {
    const message =
      `${MAX_PENDING_READS} reads are pending on this node; try again`;
    done(new RaftError("busy", message));
    return;
  }
  reads.waiting += 1;
  reads.queued.push({ deadlineMs, done });
  if (reads.sweepAtMs === Infinity) {
    reads.sweepAtMs = nowMs + READ_SWEEP_INTERVAL_MS;
  }
}

/** Batches all queued reads into one request and returns its id; null without reads or without a leader. */
export function takeReadRequest(
  reads: Reads,
  nowMs: number,
  hasLeader: boolean,
): number | null {
  if (reads.queued.length === 0 || !hasLeader) return null;
  const requestId = reads.nextRequestId++;
  reads.requests.set(requestId, { readers: reads.queued, sentAtMs: nowMs });
  reads.queued = [];
  return requestId;
}

/** Handles the result of a ReadIndex request. */
export function onReadOutcome(reads: Reads, outcome: ReadOutcome): void {
  const request = reads.requests.get(outcome.requestId);
  if (!request) return;
  if (outcome.kind === "ready") return confirm(reads, outcome);
  reads.requests.delete(outcome.requestId);
  for (const reader of request.readers) reads.refused.push(reader);
}

/** A confirmed read index is also valid for all earlier requests, whose responses may have been lost. */
function confirm(
  reads: Reads,
  { requestId, index }: Extract<ReadOutcome, { kind: "ready" }>,
): void {
  for (const [id, { readers }] of reads.requests) {
    if (id > requestId) return;
    reads.requests.delete(id);
    reads.ready.push({ index, readers });
  }
}

/** Completes the reads whose index has been applied. */
export function answerReads(reads: Reads, applied: Index): void {
  if (reads.ready.length === 0) return;
  const due = reads.ready.filter(({ index }) => index <= applied);
  if (due.length === 0) return;
  reads.ready = reads.ready.filter(({ index }) => index > applied);
  for (const { readers } of due) {
    for (const reader of readers) finish(reads, reader, null);
  }
}

/** Fails the reads that timed out, and repeats the requests that seem lost. */
export function sweepReads(
  reads: Reads,
  nowMs: number,
  resendAfterMs: number,
): void {
  if (nowMs < reads.sweepAtMs) return;
  for (const [requestId, request] of reads.requests) {
    request.readers = failTimedOut(reads, request.readers, nowMs, lateError);
    if (nowMs - request.sentAtMs < resendAfterMs) continue;
    reads.requests.delete(requestId);
    for (const reader of request.readers) reads.queued.push(reader);
  }
  reads.queued.push(...reads.refused);
  reads.refused = [];
  reads.queued = failTimedOut(reads, reads.queued, nowMs, lateError);
  reads.ready = reads.ready.map(({ index, readers }) => ({
    index,
    readers: failTimedOut(reads, readers, nowMs, behindError),
  }));
  const idle = reads.waiting === 0;
  reads.sweepAtMs = idle ? Infinity : nowMs + READ_SWEEP_INTERVAL_MS;
}

/** Fails the reads that are past their deadline, and returns the others. */
function failTimedOut(
  reads: Reads,
  readers: readonly ReadWaiter[],
  nowMs: number,
  error: () => RaftError,
): ReadWaiter[] {
  const inTime: ReadWaiter[] = [];
  for (const reader of readers) {
    if (nowMs < reader.deadlineMs) inTime.push(reader);
    else finish(reads, reader, error());
  }
  return inTime;
}

function behindError(): RaftError {
  const message = "This node has not caught up with the leader in time; " +
    "try again, or read from another node";
  return new RaftError("busy", message);
}

function lateError(): RaftError {
  const message = "No leader with a majority confirmed the read in time; " +
    "try again, or read stale";
  return new RaftError("no_quorum", message);
}

/** Fails every pending read. */
export function failReads(reads: Reads, error: RaftError): void {
  const readers = [
    ...reads.queued,
    ...reads.refused,
    ...[...reads.requests.values()].flatMap((request) => request.readers),
    ...reads.ready.flatMap(({ readers }) => readers),
  ];
  reads.queued = [];
  reads.refused = [];
  reads.requests.clear();
  reads.ready = [];
  for (const reader of readers) finish(reads, reader, error);
}

function finish(
  reads: Reads,
  reader: ReadWaiter,
  error: RaftError | null,
): void {
  reads.waiting -= 1;
  reader.done(error);
}
