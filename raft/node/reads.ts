/**
 * Tracks this node's linearizable reads. Concurrent reads share one ReadIndex request (see `core/reads.ts`). A read
 * never joins a request that was already sent, because that index may miss a write that completed before the read.
 *
 * @module
 */
import type { Index, ReadOutcome } from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { DriverPorts } from "./driver_ports.ts";
import type { RequestDone, Waiter } from "./requests.ts";

const MAX_PENDING_READS = 16384;
/** The interval between checks for timeouts and lost messages. */
const READ_SWEEP_MS = 20;

/** The pending reads. Each moves from `#queued` to `#requests` to `#ready`, and back to `#queued` for a retry. */
export class Reads {
  /** The number of pending reads in all stages. Only this class writes it. */
  size = 0;
  /** When {@linkcode sweep} is due; Infinity if none is needed. */
  sweepAtMs = Infinity;
  #nextRequestId: number;
  /** Reads for the next request. */
  #queued: Waiter[] = [];
  /** Refused reads. They are retried at the next sweep, when there may be a leader. */
  readonly #refused: Waiter[] = [];
  /** The requests that await the leader's response, by ID, oldest first. */
  readonly #requests = new Map<number, { readers: Waiter[]; readonly sentAtMs: number }>();
  /** Confirmed reads, which wait until `index` is applied. */
  #ready: { readonly index: Index; readers: Waiter[] }[] = [];

  /** @param firstRequestId Random, so that a response meant for an earlier process matches no request. */
  constructor(private readonly ports: DriverPorts, firstRequestId: number) {
    this.#nextRequestId = firstRequestId;
  }

  /** Calls `done` with null when the state machine may be read. */
  add(timeoutMs: number, done: RequestDone): void {
    if (this.size >= MAX_PENDING_READS) {
      return done(
        new RaftError("busy", `Too many reads are pending on this node (limit ${MAX_PENDING_READS}); try again`),
      );
    }
    const nowMs = this.ports.nowMs();
    this.size += 1;
    this.#queued.push({ deadlineMs: nowMs + timeoutMs, done });
    this.sweepAtMs = Math.min(this.sweepAtMs, nowMs + READ_SWEEP_MS);
    this.ports.wake();
  }

  /** Batches all queued reads into one request and returns its id; null without reads. */
  takeRequest(nowMs: number): number | null {
    if (this.#queued.length === 0) return null;
    this.#requests.set(this.#nextRequestId, { readers: this.#queued.splice(0), sentAtMs: nowMs });
    return this.#nextRequestId++;
  }

  /** Handles the confirmation or refusal of a request. */
  onOutcome(outcome: ReadOutcome): void {
    const request = this.#requests.get(outcome.requestId);
    // An unknown request was already answered, or its reads were queued again.
    if (!request) return;
    if (outcome.kind !== "ready") {
      this.#requests.delete(outcome.requestId);
      this.#refused.push(...request.readers);
      return;
    }
    // A confirmed read index is also valid for all earlier requests, whose responses may have been lost.
    for (const [id, { readers }] of this.#requests) {
      if (id > outcome.requestId) return;
      this.#requests.delete(id);
      this.#ready.push({ index: outcome.index, readers });
    }
  }

  /** Completes the reads whose index has been applied. */
  answer(applied: Index): void {
    const due = this.#ready.filter(({ index }) => index <= applied);
    if (due.length === 0) return;
    this.#ready = this.#ready.filter(({ index }) => index > applied);
    for (const { readers } of due) this.#finish(readers, null);
  }

  /** Fails the reads that timed out, and repeats the requests that seem lost. */
  sweep(nowMs: number, resendAfterMs: number): void {
    if (nowMs < this.sweepAtMs) return;

    for (const [id, request] of this.#requests) {
      request.readers = this.#failExpired(request.readers, nowMs, unconfirmedError);
      if (nowMs - request.sentAtMs < resendAfterMs) continue;
      this.#requests.delete(id);
      this.#queued.push(...request.readers);
    }
    // Empty the queue first and prepend to it afterwards, because a failed read's callback may queue another read.
    const waiting = [...this.#queued.splice(0), ...this.#refused.splice(0)];
    this.#queued.unshift(...this.#failExpired(waiting, nowMs, unconfirmedError));
    for (const ready of this.#ready) ready.readers = this.#failExpired(ready.readers, nowMs, behindError);
    this.sweepAtMs = this.size === 0 ? Infinity : nowMs + READ_SWEEP_MS;
  }

  /** Fails the reads whose deadline has passed, and returns the others. */
  #failExpired(readers: readonly Waiter[], nowMs: number, createError: () => RaftError): Waiter[] {
    const expired = readers.filter(({ deadlineMs }) => nowMs >= deadlineMs);
    const remaining = readers.filter(({ deadlineMs }) => nowMs < deadlineMs);
    if (expired.length > 0) this.#finish(expired, createError());
    return remaining;
  }

  /** Fails the reads of every stage when the node stops. */
  failAll(error: RaftError): void {
    const sent = [...this.#requests.values(), ...this.#ready.splice(0)].flatMap(({ readers }) => readers);
    this.#requests.clear();
    this.#finish([...this.#queued.splice(0), ...this.#refused.splice(0), ...sent], error);
  }

  #finish(readers: readonly Waiter[], error: RaftError | null): void {
    this.size -= readers.length;
    for (const { done } of readers) done(error);
  }
}

function behindError(): RaftError {
  return new RaftError(
    "busy",
    "Timed out waiting for this node to catch up with the Raft leader; try again, or read from another node",
  );
}

function unconfirmedError(): RaftError {
  return new RaftError("no_quorum", "Timed out waiting for a Raft leader with a quorum; try again");
}
