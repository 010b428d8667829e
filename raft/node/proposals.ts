/**
 * Tracks this node's proposals until they are applied, and resends those that may have been lost.
 *
 * Each has a sequence number in a client session, so a duplicate is applied only once (see `sessions.ts`). A failure
 * must tell the caller whether the operation can still take effect. For that, each proposal records which of its
 * attempts may have reached a log.
 *
 * ```text
 * add --> unsent --takeUnsent--> sent --onApplied--> completed
 *           ^                     |
 *           +---------------------+  refused, unanswered for too long, or the leader changed
 * ```
 *
 * @module
 */
import { randomIdentity, SequenceMap, Slab } from "../../base/mod.ts";
import type { Index, Proposal, RefusedProposal } from "../core/mod.ts";
import { RaftError, type RaftErrorCode } from "../errors.ts";
import type { RaftOperation } from "../ports.ts";
import type { DriverPorts } from "./driver_ports.ts";
import { encodeOpenSession, encodeOperation } from "./session_command.ts";
import { SESSION_WINDOW, type Sessions } from "./sessions.ts";
import type { AppliedOperation } from "./types.ts";

/** The maximum number of pending proposals per node. It is below `SESSION_WINDOW`, the limit on results per session. */
const MAX_PENDING_PROPOSALS = 8192;
/** The interval between checks for timeouts and lost messages. */
export const PROPOSAL_SWEEP_MS = 50;
/** The proposal id of the command that opens the session. */
const OPEN_SESSION_ID = 0;
/** The number of attempts with distinct ids. Later ones share the last id, so their refusal proves nothing. */
const MAX_ATTEMPTS = 16;
/** The send time of a request that is not sent yet. */
const UNSENT = -Infinity;

interface PendingProposal {
  readonly operation: RaftOperation;
  readonly deadlineMs: number;
  readonly proposedAtMs: number;
  readonly isWanted: () => boolean;
  readonly done: (outcome: AppliedOperation | RaftError) => void;
  /** How many times it was sent to a leader. */
  attempts: number;
  /** One bit per attempt that may have reached a log; 0 means that none has. */
  unresolvedAttempts: number;
  sentAtMs: number;
}

/** Returns the ID that the core sees. It includes the attempt, so that a refusal rules out only that one. */
function encodeProposalId(sequence: number, attempt: number): number {
  return sequence * MAX_ATTEMPTS + attempt;
}

function decodeProposalId(id: number): { sequence: number; attempt: number } {
  return { sequence: Math.floor(id / MAX_ATTEMPTS), attempt: id % MAX_ATTEMPTS };
}

/** Whether any attempt may have reached a log. If so, a failure must not claim that nothing happened. */
function mayTakeEffect(waiter: PendingProposal): boolean {
  return waiter.unresolvedAttempts !== 0;
}

const always = (): boolean => true;

/** This node's pending proposals. They use a client session, so resending them is safe. */
export class Proposals {
  /** The ID of this node's session; 0 before the first proposal, and after the session has expired. */
  session = 0;
  /** When {@linkcode sweep} is due. */
  sweepAtMs = Infinity;
  /** By sequence number. */
  readonly #pending = new SequenceMap<PendingProposal>();
  /** The sequence numbers added since the last send; some may have completed already. */
  readonly #newSequences: number[] = [];
  /** Provides the buffers of encoded commands. */
  readonly #slab = new Slab();
  #isSessionOpen = false;
  #sessionSentAtMs = UNSENT;
  #nextSequence = 1;
  /** Whether `takeUnsent` must look at all pending proposals, and not only at `#newSequences`. */
  #needsRescan = false;

  constructor(private readonly ports: DriverPorts) {}

  get size(): number {
    return this.#pending.size;
  }

  /** Queues a proposal. `done` is called exactly once. The proposal is no longer sent once `isWanted` returns false. */
  add(
    operation: RaftOperation,
    timeoutMs: number,
    done: PendingProposal["done"],
    isWanted: () => boolean = always,
  ): void {
    if (this.size >= MAX_PENDING_PROPOSALS) {
      return done(
        new RaftError(
          "busy",
          `Too many Raft proposals are pending on this node (limit ${MAX_PENDING_PROPOSALS}); try again`,
        ),
      );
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
      unresolvedAttempts: 0,
      sentAtMs: UNSENT,
    });
    this.#newSequences.push(sequence);
    // Without a leader the list keeps growing, so a full list is replaced by a rescan.
    if (this.#newSequences.length > MAX_PENDING_PROPOSALS) {
      this.#newSequences.length = 0;
      this.#needsRescan = true;
    }
    this.sweepAtMs = Math.min(this.sweepAtMs, nowMs + PROPOSAL_SWEEP_MS);
    this.ports.wake();
  }

  /**
   * Returns the proposals to send to the leader now. It holds back those that are a full session window ahead of the
   * oldest pending one, because every member must keep all results from the oldest on.
   */
  takeUnsent(): Proposal[] {
    if (!this.#needsRescan && this.#newSequences.length === 0) return [];
    const nowMs = this.ports.nowMs();
    if (!this.#isSessionOpen) return this.#takeOpenSession(nowMs);

    const proposals: Proposal[] = [];
    // No caller waits for a result below this sequence number, so the members may forget those results.
    const ackedBelow = this.#pending.lowest ?? this.#nextSequence;
    const sequences = this.#needsRescan ? Array.from(this.#pending, ([sequence]) => sequence) : this.#newSequences;
    let isHeldBack = false;
    for (const sequence of sequences) {
      const waiter = this.#pending.get(sequence);
      if (waiter === undefined || waiter.sentAtMs !== UNSENT) continue;
      isHeldBack = sequence >= ackedBelow + SESSION_WINDOW;
      if (isHeldBack) break;
      // The next sweep fails the proposal if it is certainly in no log.
      if (!waiter.isWanted()) continue;

      waiter.sentAtMs = nowMs;
      const attempt = Math.min(waiter.attempts, MAX_ATTEMPTS - 1);
      waiter.attempts += 1;
      waiter.unresolvedAttempts |= 1 << attempt;
      const data = encodeOperation({ session: this.session, sequence, ackedBelow }, waiter.operation, this.#slab);
      proposals.push({ id: encodeProposalId(sequence, attempt), kind: "command", data });
    }
    this.#needsRescan = isHeldBack;
    this.#newSequences.length = 0;
    return proposals;
  }

  /** Returns the command that opens the session, unless it is in flight. All proposals wait until it is applied. */
  #takeOpenSession(nowMs: number): Proposal[] {
    if (this.#sessionSentAtMs !== UNSENT) return [];
    this.session ||= randomIdentity(this.ports.random);
    this.#sessionSentAtMs = nowMs;
    return [{ id: OPEN_SESSION_ID, kind: "command", data: encodeOpenSession(this.session) }];
  }

  /** Releases the waiting proposals once this node's session is open. Other nodes' sessions are ignored. */
  onSessionOpened(session: number): void {
    if (session !== this.session || this.#isSessionOpen) return;
    this.#isSessionOpen = true;
    this.#needsRescan = true;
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
    for (const [, waiter] of this.#pending) waiter.unresolvedAttempts = 0;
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
    if (!results) return this.#onSessionMissing();
    for (const [sequence] of this.#pending) {
      // A proposal without a result was not applied up to the snapshot, and stays pending.
      const result = results.get(sequence);
      if (result) this.onApplied(sequence, { index, result }, this.ports.nowMs());
    }
    this.onSessionOpened(this.session);
  }

  /**
   * Handles a snapshot without this node's session. A proposal may have been applied before the session expired, so
   * resending it in a new session could apply it twice. Such proposals must fail before the others are resent.
   */
  #onSessionMissing(): void {
    const message = "The Raft session expired while this node was disconnected; the change may have been applied";
    for (const [sequence, waiter] of this.#pending) {
      if (mayTakeEffect(waiter)) this.#fail(sequence, "outcome_unknown", message);
    }
    this.onSessionExpired(this.session);
  }

  /**
   * Handles a refused attempt. After a local refusal, the attempt is certainly in no log. A forwarded message may have
   * been duplicated and refused only once, so its outcome stays unknown.
   */
  onRefused({ id, reason, forwarded }: RefusedProposal): void {
    if (id === OPEN_SESSION_ID) {
      this.#sessionSentAtMs = UNSENT;
      return;
    }
    const { sequence, attempt } = decodeProposalId(id);
    const waiter = this.#pending.get(sequence);
    if (!waiter) return;
    // Retried at the next sweep or leader change.
    waiter.sentAtMs = UNSENT;
    const hasUniqueId = attempt < MAX_ATTEMPTS - 1;
    if (!forwarded && hasUniqueId) waiter.unresolvedAttempts &= ~(1 << attempt);
    if (reason === "too_large") {
      this.#fail(
        sequence,
        reason,
        `An entry of ${waiter.operation.data.length} bytes exceeds max_entry_size; split it or raise the limit`,
      );
    } else if (reason === "busy" && !mayTakeEffect(waiter)) {
      // "busy" invites the caller to retry, which is safe only if no earlier attempt can still be applied.
      this.#fail(sequence, reason, "The Raft leader has too many uncommitted entries; try again later");
    }
  }

  /** Marks all pending proposals for sending again. */
  resend(): void {
    for (const [, waiter] of this.#pending) waiter.sentAtMs = UNSENT;
    this.#sessionSentAtMs = UNSENT;
    this.#needsRescan = this.size > 0;
  }

  /** Fails the proposals that timed out, and resends those that seem lost. */
  sweep(nowMs: number, resendAfterMs: number): void {
    if (nowMs < this.sweepAtMs) return;
    for (const [sequence, waiter] of this.#pending) {
      const isLate = nowMs >= waiter.deadlineMs;
      if (!mayTakeEffect(waiter) && (isLate || !waiter.isWanted())) {
        // The proposal is in no log, so the caller can be given a definite failure.
        this.#fail(sequence, "no_quorum", "Timed out waiting for a Raft leader; nothing was changed");
      } else if (isLate) {
        // An attempt may be in a log, and cannot be withdrawn.
        this.#fail(
          sequence,
          "outcome_unknown",
          "Timed out waiting for the change to be committed; it may still be applied",
        );
      } else if (nowMs - waiter.sentAtMs >= resendAfterMs) {
        // The attempt seems lost. Refused proposals also get here, because `UNSENT` is infinitely long ago.
        waiter.sentAtMs = UNSENT;
        this.#needsRescan = true;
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

  /** Fails every pending proposal when the node stops. Those already sent may still be applied by the others. */
  failAll(error: RaftError): void {
    const waiters = [...this.#pending];
    this.#pending.dropBelow(this.#nextSequence);
    for (const [, { done }] of waiters) done(error);
  }
}
