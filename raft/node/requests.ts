/**
 * Tracks the administrative requests of this node, membership changes and leadership transfers, until they complete.
 * Unlike proposals, they are neither forwarded nor retried.
 *
 * @module
 */
import {
  type ChangeRefusal,
  type Core,
  type Index,
  MAX_MEMBERS,
  type MembershipOutcome,
  type Term,
  termAt,
  type TransferOutcome,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";

/** The maximum number of pending changes and transfers together. */
const MAX_PENDING_REQUESTS = 64;

/** Called once, with null on success. */
export type RequestDone = (error: RaftError | null) => void;

/** A caller that waits for a request to complete. */
export interface Waiter {
  readonly deadlineMs: number;
  readonly done: RequestDone;
}

interface PendingChange extends Waiter {
  /** The position of its entry, once appended. */
  entry?: { readonly index: Index; readonly term: Term };
}

interface PendingTransfer extends Waiter {
  /** The term in which the transfer was requested. */
  readonly fromTerm: Term;
  /** Whether the core has reported the start. */
  started: boolean;
}

const CHANGE_REFUSALS: Readonly<Record<ChangeRefusal, string>> = {
  not_leader: "this node is not the Raft leader; send the request to the leader",
  not_ready: "the new Raft leader is not ready yet; try again",
  change_pending: "another change is in progress; try again when it is committed",
  transferring: "a leadership transfer is in progress; try again on the new Raft leader",
  stale: "a concurrent change was applied first; check the member list and try again",
  duplicate_member: "a member with this ID already exists; remove it first",
  too_many_members: `the limit of ${MAX_MEMBERS} members is reached; remove one first`,
  unknown_member: "no member has this ID; check the member list",
  not_a_learner: "the member is already a voter",
  not_caught_up: "the learner is too far behind; wait until it has caught up",
  is_leader: "the member is the Raft leader; transfer leadership first",
  last_voter: "the member is the only voter; add another voter first",
  would_lose_quorum: "too few voting nodes would be reachable for a quorum; bring an unreachable voter online first",
};

const TRANSFER_ERRORS: Readonly<Record<Exclude<TransferOutcome, "started">, () => RaftError>> = {
  not_leader: () =>
    new RaftError("not_leader", "Only the Raft leader can transfer leadership; send the request to the leader"),
  no_target: () => new RaftError("membership", "Invalid target for the leadership transfer; specify a reachable voter"),
  failed: () => new RaftError("busy", "The leadership transfer timed out; check which member is the leader"),
};

/** The pending membership changes and leadership transfers. */
export class AdminRequests {
  readonly #changes = new Map<number, PendingChange>();
  /** In request order. */
  #transfers: PendingTransfer[] = [];
  #nextRequestId = 1;

  constructor(private readonly core: Core) {}

  /** Whether the limit is reached. The caller must check this before it adds a request. */
  get isFull(): boolean {
    return this.#all().length >= MAX_PENDING_REQUESTS;
  }

  /** The earliest deadline; Infinity without requests. */
  get deadlineMs(): number {
    return Math.min(...this.#all().map(({ deadlineMs }) => deadlineMs));
  }

  /** Registers a membership change, and returns the request ID to pass to the core. */
  addChange(waiter: Waiter): number {
    this.#changes.set(this.#nextRequestId, waiter);
    return this.#nextRequestId++;
  }

  /** Registers a transfer. Transfers have no ID, so they must be passed to the core in the order of these calls. */
  addTransfer(waiter: Waiter): void {
    this.#transfers.push({ ...waiter, fromTerm: this.core.term, started: false });
  }

  /** Handles the core's decision on a change. One that was appended stays pending until its index commits. */
  onChange(outcome: MembershipOutcome): void {
    const pending = this.#changes.get(outcome.requestId);
    // The request may have timed out already.
    if (!pending) return;
    if (outcome.kind === "appended") {
      pending.entry = outcome;
      return;
    }
    this.#changes.delete(outcome.requestId);
    const { reason } = outcome;
    const { leaderId } = this.core;
    const code = reason === "not_leader" ? reason : "membership";
    // `server.ts` fills in the address of a `not_leader` error.
    const leader = leaderId === 0 ? null : { id: leaderId, address: "" };
    pending.done(new RaftError(code, `The membership was not changed: ${CHANGE_REFUSALS[reason]}`, { leader }));
  }

  /** Handles the core's result for a transfer request, or the transfer's later failure. */
  onTransfer(outcome: TransferOutcome): void {
    // The core runs one transfer at a time, so its timeout fails every request that has started.
    if (outcome === "failed") return this.#endTransfers(({ started }) => started, outcome);
    // Results arrive in request order.
    const oldest = this.#transfers.find(({ started }) => !started);
    if (!oldest) return;
    oldest.started = true;
    if (outcome !== "started") this.#endTransfers((transfer) => transfer === oldest, outcome);
  }

  /** Completes the requests that have finished or timed out. */
  settle(nowMs: number): void {
    this.#settleChanges(nowMs);
    this.#settleTransfers(nowMs);
  }

  #settleChanges(nowMs: number): void {
    const { commit, log } = this.core;
    for (const [requestId, { entry, deadlineMs, done }] of this.#changes) {
      const isDecided = entry !== undefined && commit >= entry.index;
      if (!isDecided && nowMs < deadlineMs) continue;
      this.#changes.delete(requestId);
      const committedTerm = isDecided ? termAt(log, entry.index) : null;
      if (committedTerm === null) {
        // The request timed out, or a snapshot has replaced the entry at its index. The change may have been committed.
        const message = "Timed out waiting for the membership change to be committed; check the " +
          "member list before trying again";
        done(new RaftError("outcome_unknown", message));
      } else if (committedTerm === entry?.term) {
        done(null);
      } else {
        // Another leader's entry was committed at that index.
        done(
          new RaftError(
            "not_leader",
            "The Raft leader changed before the membership change was committed; nothing was changed",
          ),
        );
      }
    }
  }

  /** No message confirms a transfer. It has succeeded once another node leads a later term. */
  #settleTransfers(nowMs: number): void {
    if (this.#transfers.length === 0) return;
    const { leaderId, id, term } = this.core;
    const hasOtherLeader = leaderId !== 0 && leaderId !== id;
    // Success is checked first, so that it wins over a deadline that has passed at the same time.
    this.#endTransfers(({ fromTerm }) => hasOtherLeader && term > fromTerm, "succeeded");
    this.#endTransfers(({ deadlineMs }) => nowMs >= deadlineMs, "failed");
  }

  /** Fails every pending request when the node stops. */
  failAll(error: RaftError): void {
    const pending = this.#all();
    this.#changes.clear();
    this.#transfers = [];
    for (const { done } of pending) done(error);
  }

  #all(): Waiter[] {
    return [...this.#changes.values(), ...this.#transfers];
  }

  #endTransfers(
    matches: (transfer: PendingTransfer) => boolean,
    result: "succeeded" | keyof typeof TRANSFER_ERRORS,
  ): void {
    const ended = this.#transfers.filter(matches);
    this.#transfers = this.#transfers.filter((transfer) => !matches(transfer));
    for (const { done } of ended) done(result === "succeeded" ? null : TRANSFER_ERRORS[result]());
  }
}
