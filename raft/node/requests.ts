/**
 * The calls that wait for the group: proposals, linearizable reads, membership changes and leadership transfers.
 *
 * @module
 */
import { randomIdentity, SequenceMap, Slab } from "../../base/mod.ts";
import {
  type ChangeRefusal,
  type Core,
  type Index,
  MAX_MEMBERS,
  type MembershipOutcome,
  type Proposal,
  type ReadOutcome,
  type RefusedProposal,
  type Term,
  termAt,
  type TransferOutcome,
} from "../core/mod.ts";
import { RaftError, type RaftErrorCode } from "../errors.ts";
import type { RaftOperation } from "../ports.ts";
import { encodeOpenSession, encodeOperation, SESSION_WINDOW, type Sessions } from "./sessions.ts";
import type { AppliedOperation, DriverPorts } from "./types.ts";

/** The maximum number of pending proposals per node; less than the session window. */
const MAX_PENDING_PROPOSALS = 8192;
const MAX_PENDING_READS = 16384;
/** The maximum number of pending changes and transfers together. */
const MAX_PENDING_OPERATIONS = 64;
/** The intervals between checks for timeouts and lost messages. */
export const PROPOSAL_SWEEP_MS = 50;
const READ_SWEEP_MS = 20;
/** The proposal id of the command that opens the session. */
const OPEN_SESSION_ID = 0;
/** The number of attempts with distinct ids. Later ones share the last id, so their refusal proves nothing. */
const MAX_ATTEMPTS = 16;
/** The send time of a request that is not sent yet. */
const UNSENT = -Infinity;

/** Called once, with null on success. */
export type RequestDone = (error: RaftError | null) => void;

interface PendingProposal {
  readonly operation: RaftOperation;
  readonly deadlineMs: number;
  readonly proposedAtMs: number;
  readonly isWanted: () => boolean;
  readonly done: (outcome: AppliedOperation | RaftError) => void;
  /** How many times it was sent to a leader. */
  attempts: number;
  /** One bit per attempt that may have reached a log; 0 means that none has. */
  open: number;
  sentAtMs: number;
}

const always = (): boolean => true;

/** This node's pending proposals. They use a client session, so resending them is safe. */
export class Proposals {
  /** 0 before the first proposal. */
  session = 0;
  sweepAtMs = Infinity;
  /** By sequence number. */
  readonly #pending = new SequenceMap<PendingProposal>();
  /** The sequence numbers added since the last send; some may have completed already. */
  readonly #fresh: number[] = [];
  readonly #slab = new Slab();
  #isSessionOpen = false;
  #sessionSentAtMs = UNSENT;
  #nextSequence = 1;
  /** Whether older proposals may need to be resent. */
  #rescan = false;

  constructor(private readonly ports: DriverPorts) {}

  get size(): number {
    return this.#pending.size;
  }

  /** `done` is called once. The proposal is no longer sent once `isWanted` returns false. */
  add(
    operation: RaftOperation,
    timeoutMs: number,
    done: PendingProposal["done"],
    isWanted: () => boolean = always,
  ): void {
    if (this.size >= MAX_PENDING_PROPOSALS) {
      return done(new RaftError("busy", `${MAX_PENDING_PROPOSALS} proposals of this node are under way; try again`));
    }
    const nowMs = this.ports.nowMs();
    const sequence = this.#nextSequence++;
    this.#pending.set(sequence, {
      operation,
      deadlineMs: nowMs + timeoutMs,
      proposedAtMs: nowMs,
      isWanted,
      done,
      attempts: 0,
      open: 0,
      sentAtMs: UNSENT,
    });
    // Without a leader the list keeps growing, so a full list is replaced by a rescan.
    if (this.#fresh.push(sequence) > MAX_PENDING_PROPOSALS) {
      this.#fresh.length = 0;
      this.#rescan = true;
    }
    this.sweepAtMs = Math.min(this.sweepAtMs, nowMs + PROPOSAL_SWEEP_MS);
    this.ports.wake();
  }

  /**
   * Returns the proposals to send to the leader now. It holds back those a whole session window ahead of the oldest
   * pending one: every member keeps all results from the oldest on, and has room for one window.
   */
  takeUnsent(): Proposal[] {
    if (!this.#rescan && this.#fresh.length === 0) return [];
    const nowMs = this.ports.nowMs();
    if (!this.#isSessionOpen) return this.#takeOpenSession(nowMs);
    const proposals: Proposal[] = [];
    const ackedBelow = this.#pending.lowest ?? this.#nextSequence;
    const sequences = this.#rescan ? Array.from(this.#pending, ([sequence]) => sequence) : this.#fresh;
    let isHeldBack = false;
    for (const sequence of sequences) {
      const waiter = this.#pending.get(sequence);
      if (waiter?.sentAtMs !== UNSENT) continue;
      isHeldBack = sequence >= ackedBelow + SESSION_WINDOW;
      if (isHeldBack) break;
      // The next sweep fails the proposal if it is certainly in no log.
      if (!waiter.isWanted()) continue;
      waiter.sentAtMs = nowMs;
      const attempt = Math.min(waiter.attempts++, MAX_ATTEMPTS - 1);
      waiter.open |= 1 << attempt;
      const data = encodeOperation({ session: this.session, sequence, ackedBelow }, waiter.operation, this.#slab);
      proposals.push({ id: sequence * MAX_ATTEMPTS + attempt, kind: "command", data });
    }
    this.#rescan = isHeldBack;
    this.#fresh.length = 0;
    return proposals;
  }

  #takeOpenSession(nowMs: number): Proposal[] {
    if (this.#sessionSentAtMs !== UNSENT) return [];
    this.session ||= randomIdentity(this.ports.random);
    this.#sessionSentAtMs = nowMs;
    return [{ id: OPEN_SESSION_ID, kind: "command", data: encodeOpenSession(this.session) }];
  }

  onSessionOpened(session: number): void {
    if (session !== this.session || this.#isSessionOpen) return;
    this.#isSessionOpen = true;
    this.#rescan = true;
  }

  /**
   * Handles an entry that was refused because its session had expired. The session's earlier entries were applied and
   * answered here, and later ones will be refused too. So no pending proposal was applied, and all can be resent in a
   * new session.
   */
  onSessionExpired(session: number): void {
    if (session !== this.session) return;
    this.session = 0;
    this.#isSessionOpen = false;
    for (const [, waiter] of this.#pending) waiter.open = 0;
    this.resend();
  }

  /** Completes a proposal of this node that was applied, now or earlier. */
  onApplied(sequence: number, applied: AppliedOperation, nowMs: number): void {
    const waiter = this.#pending.get(sequence);
    if (!waiter) return;
    this.#pending.delete(sequence);
    this.ports.observer.committed?.(nowMs - waiter.proposedAtMs);
    waiter.done(applied);
  }

  /** Completes proposals from an installed snapshot's sessions: this node never applies those entries. */
  onSnapshot(sessions: Sessions, index: Index): void {
    if (this.session === 0) return;
    const results = sessions.resultsOf(this.session);
    for (const [sequence, waiter] of this.#pending) {
      const result = results?.get(sequence);
      if (result) {
        this.onApplied(sequence, { index, result }, this.ports.nowMs());
      } else if (!results && waiter.open !== 0) {
        this.#fail(
          sequence,
          "outcome_unknown",
          "The session expired while this node was away; the proposal may have been applied",
        );
      }
    }
    if (results) this.onSessionOpened(this.session);
    else this.onSessionExpired(this.session);
  }

  /**
   * A local refusal is certain. A forwarded message may have been duplicated and refused only once, so its outcome
   * stays unknown and it is resent.
   */
  onRefused({ id, reason, forwarded }: RefusedProposal): void {
    if (id === OPEN_SESSION_ID) {
      this.#sessionSentAtMs = UNSENT;
      return;
    }
    const sequence = Math.floor(id / MAX_ATTEMPTS);
    const attempt = id % MAX_ATTEMPTS;
    const waiter = this.#pending.get(sequence);
    if (!waiter) return;
    // Retried at the next sweep or leader change.
    waiter.sentAtMs = UNSENT;
    if (!forwarded && attempt < MAX_ATTEMPTS - 1) waiter.open &= ~(1 << attempt);
    if (reason === "too_large") {
      this.#fail(
        sequence,
        reason,
        `An entry of ${waiter.operation.data.length} bytes exceeds max_entry_size; split it or raise the quota`,
      );
    } else if (reason === "busy" && waiter.open === 0) {
      this.#fail(sequence, reason, "The leader has too many uncommitted entries; try again later");
    }
  }

  resend(): void {
    for (const [, waiter] of this.#pending) waiter.sentAtMs = UNSENT;
    this.#sessionSentAtMs = UNSENT;
    this.#rescan = this.size > 0;
  }

  /** Fails the proposals that timed out, and resends those that seem lost. */
  sweep(nowMs: number, resendAfterMs: number): void {
    if (nowMs < this.sweepAtMs) return;
    for (const [sequence, waiter] of this.#pending) {
      const isLate = nowMs >= waiter.deadlineMs;
      if (waiter.open === 0 && (isLate || !waiter.isWanted())) {
        this.#fail(sequence, "no_quorum", "No leader took the proposal in time; nothing happened");
      } else if (isLate) {
        this.#fail(sequence, "outcome_unknown", "The proposal was not confirmed in time; it may be applied yet");
      } else if (nowMs - waiter.sentAtMs >= resendAfterMs) {
        waiter.sentAtMs = UNSENT;
        this.#rescan = true;
      }
    }
    if (nowMs - this.#sessionSentAtMs >= resendAfterMs) this.#sessionSentAtMs = UNSENT;
    this.sweepAtMs = this.size === 0 ? Infinity : nowMs + PROPOSAL_SWEEP_MS;
  }

  #fail(sequence: number, code: RaftErrorCode, message: string): void {
    const waiter = this.#pending.get(sequence);
    this.#pending.delete(sequence);
    waiter?.done(new RaftError(code, message));
  }

  failAll(error: RaftError): void {
    const waiters = [...this.#pending];
    this.#pending.dropBelow(this.#nextSequence);
    for (const [, { done }] of waiters) done(error);
  }
}

export interface Waiter {
  readonly deadlineMs: number;
  readonly done: RequestDone;
}

/**
 * Linearizable reads (ReadIndex). A read waits for the next request, then for the leader's answer, then for the apply.
 */
export class Reads {
  size = 0;
  sweepAtMs = Infinity;
  #nextRequestId: number;
  /** Reads for the next request. */
  #queued: Waiter[] = [];
  /** Refused reads. They are retried at the next sweep, when there may be a leader. */
  readonly #refused: Waiter[] = [];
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
      return done(new RaftError("busy", `${MAX_PENDING_READS} reads are pending on this node; try again`));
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

  onOutcome(outcome: ReadOutcome): void {
    const request = this.#requests.get(outcome.requestId);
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
    const expire = (readers: Waiter[], error: () => RaftError): Waiter[] => {
      const late = readers.filter(({ deadlineMs }) => nowMs >= deadlineMs);
      const inTime = readers.filter(({ deadlineMs }) => nowMs < deadlineMs);
      if (late.length > 0) this.#finish(late, error());
      return inTime;
    };
    for (const [id, request] of this.#requests) {
      request.readers = expire(request.readers, unconfirmedError);
      if (nowMs - request.sentAtMs < resendAfterMs) continue;
      this.#requests.delete(id);
      this.#queued.push(...request.readers);
    }
    // A callback may queue another read.
    const waiting = [...this.#queued.splice(0), ...this.#refused.splice(0)];
    this.#queued.unshift(...expire(waiting, unconfirmedError));
    for (const ready of this.#ready) ready.readers = expire(ready.readers, behindError);
    this.sweepAtMs = this.size === 0 ? Infinity : nowMs + READ_SWEEP_MS;
  }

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
    "This node has not caught up with the leader in time; try again, or read from another node",
  );
}

function unconfirmedError(): RaftError {
  return new RaftError("no_quorum", "No leader with a majority has answered in time; try again");
}

interface PendingChange extends Waiter {
  /** The position of its entry, once appended. */
  entry?: { readonly index: Index; readonly term: Term };
}

interface PendingTransfer extends Waiter {
  readonly fromTerm: Term;
  /** Whether the core has reported the start. */
  started: boolean;
}

const CHANGE_REFUSALS: Readonly<Record<ChangeRefusal, string>> = {
  not_leader: "this node is not the leader; ask the leader",
  not_ready: "the leader has not committed an entry of its term yet; try again",
  change_pending: "another change is under way; try again when it is committed",
  transferring: "leadership is being handed over; ask the next leader",
  stale: "another change came first; check the members and try again",
  duplicate_member: "a member with this id exists; remove it first",
  too_many_members: `there are ${MAX_MEMBERS} members already; remove one first`,
  unknown_member: "no member has this id; look at the list of members",
  not_a_learner: "the member votes already",
  not_caught_up: "the learner is too far behind; wait until it has caught up",
  is_leader: "it is the leader; transfer the leadership first",
  last_voter: "it is the only voter; add another one first",
  would_lose_quorum: "too few of the voters would be alive afterwards; bring one back first",
};

const TRANSFER_ERRORS: Readonly<Record<Exclude<TransferOutcome, "started">, [RaftErrorCode, string]>> = {
  not_leader: ["not_leader", "Only the leader can transfer leadership; ask the leader"],
  no_target: ["membership", "There is no such voter to transfer leadership to; name one that is alive"],
  failed: ["busy", "The leadership transfer timed out; check which member is the leader"],
};

/** The pending membership changes and leadership transfers. */
export class Operations {
  readonly #changes = new Map<number, PendingChange>();
  /** In request order. */
  #transfers: PendingTransfer[] = [];
  #nextRequestId = 1;

  constructor(private readonly core: Core) {}

  get isFull(): boolean {
    return this.#all().length >= MAX_PENDING_OPERATIONS;
  }

  /** The earliest deadline. */
  get deadlineMs(): number {
    return Math.min(...this.#all().map(({ deadlineMs }) => deadlineMs));
  }

  /** Returns the request id for the core. */
  addChange(waiter: Waiter): number {
    this.#changes.set(this.#nextRequestId, waiter);
    return this.#nextRequestId++;
  }

  addTransfer(waiter: Waiter): void {
    this.#transfers.push({ ...waiter, fromTerm: this.core.term, started: false });
  }

  onChange(outcome: MembershipOutcome): void {
    const pending = this.#changes.get(outcome.requestId);
    if (!pending) return;
    if (outcome.kind === "appended") {
      pending.entry = outcome;
      return;
    }
    this.#changes.delete(outcome.requestId);
    const { reason } = outcome;
    const { leaderId } = this.core;
    const code = reason === "not_leader" ? reason : "membership";
    const leader = leaderId === 0 ? null : { id: leaderId, address: "" };
    pending.done(new RaftError(code, `The membership was not changed: ${CHANGE_REFUSALS[reason]}`, { leader }));
  }

  /** Handles the core's result for a transfer request, or the transfer's later failure. */
  onTransfer(outcome: TransferOutcome): void {
    if (outcome === "failed") return this.#endTransfers(({ started }) => started, outcome);
    // Results arrive in request order.
    const asked = this.#transfers.find(({ started }) => !started);
    if (!asked) return;
    asked.started = true;
    if (outcome !== "started") this.#endTransfers((each) => each === asked, outcome);
  }

  /** Completes the operations that have finished or timed out. */
  settle(nowMs: number): void {
    const { commit, log, leaderId, id, term } = this.core;
    for (const [requestId, { entry, deadlineMs, done }] of this.#changes) {
      const isDecided = entry !== undefined && commit >= entry.index;
      if (!isDecided && nowMs < deadlineMs) continue;
      this.#changes.delete(requestId);
      if (!isDecided) {
        done(
          new RaftError(
            "outcome_unknown",
            "The change was not confirmed in time; look at the members before trying again",
          ),
        );
      } else if (termAt(log, entry.index) !== entry.term) {
        done(new RaftError("not_leader", "The change was lost with its leader; nothing happened"));
      } else done(null);
    }
    if (this.#transfers.length === 0) return;
    const hasOtherLeader = leaderId !== 0 && leaderId !== id;
    this.#endTransfers(({ fromTerm }) => hasOtherLeader && term > fromTerm, null);
    this.#endTransfers(({ deadlineMs }) => nowMs >= deadlineMs, "failed");
  }

  failAll(error: RaftError): void {
    const pending = this.#all();
    this.#changes.clear();
    this.#transfers = [];
    for (const { done } of pending) done(error);
  }

  #all(): Waiter[] {
    return [...this.#changes.values(), ...this.#transfers];
  }

  #endTransfers(matches: (transfer: PendingTransfer) => boolean, failure: keyof typeof TRANSFER_ERRORS | null): void {
    const ended = this.#transfers.filter(matches);
    this.#transfers = this.#transfers.filter((transfer) => !matches(transfer));
    for (const { done } of ended) done(failure && new RaftError(...TRANSFER_ERRORS[failure]));
  }
}
