import {
  createSequenceMap,
  createSlab,
  randomIdentity,
  type SequenceMap,
  type Slab,
} from "../../base/mod.ts";
import type {
  Index,
  Proposal,
  ProposalRefusal,
  RefusedProposal,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { RaftOperation } from "../ports.ts";
import type { DriverPorts } from "./ports.ts";
import {
  encodeOpenSession,
  encodeOperation,
  SESSION_WINDOW,
  sessionResultOf,
  type SessionTable,
} from "./sessions.ts";

/** The outcome of a proposal: its result and log index, or an error. */
export type ProposalOutcome =
  | {
    readonly kind: "applied";
    readonly index: Index;
    readonly result: Uint8Array;
  }
  | { readonly kind: "failed"; readonly error: RaftError };

/** A proposal that waits for its outcome. */
interface PendingProposal {
  readonly operation: RaftOperation;
  readonly deadlineMs: number;
  readonly proposedAtMs: number;
  /** Whether the proposal may still be sent to a leader. */
  readonly isWanted: () => boolean;
  readonly done: (outcome: ProposalOutcome) => void;
  /** How many times it was sent to a leader. */
  attempts: number;
  /** One bit per attempt that may have reached a log; 0 means that none has. */
  open: number;
  /** When it was last sent to a leader; -Infinity if it needs to be sent. */
  sentAtMs: number;
}

/** This node's pending proposals. They use a client session, so resending them is safe. */
export interface Proposals {
  /** 0 before the first proposal. */
  session: number;
  sessionOpen: boolean;
  sessionSentAtMs: number;
  nextSequence: number;
  /** By sequence. */
  readonly waiters: SequenceMap<PendingProposal>;
  /** The sequence numbers added since the last send; some may have completed already. */
  readonly fresh: number[];
  /** Whether older proposals may need to be resent. */
  rescan: boolean;
  /** The buffer into which commands are encoded. */
  readonly slab: Slab;
  /** When to check next for timeouts and lost messages. */
  sweepAtMs: number;
}

/** The maximum number of pending proposals per node; less than the session window. */
const MAX_PENDING_PROPOSALS = 8192;
/** The interval between checks for timeouts and lost messages. */
export const SWEEP_INTERVAL_MS = 50;
/** The proposal id of the command that opens the session. */
const OPEN_SESSION_ID = 0;
/** The number of attempts with distinct ids. Later ones share the last id, so their refusal proves nothing. */
const MAX_ATTEMPTS = 16;

/** Creates an empty table of pending proposals. */
export function createProposals(): Proposals {
  return {
    session: 0,
    sessionOpen: false,
    sessionSentAtMs: -Infinity,
    nextSequence: 1,
    waiters: createSequenceMap(),
    fresh: [],
    rescan: false,
    slab: createSlab(),
    sweepAtMs: Infinity,
  };
}

const always = (): boolean => true;

/** Adds a proposal; `done` is called once. It is no longer sent once `isWanted` returns false. */
export function addProposal(
  pending: Proposals,
  ports: DriverPorts,
  operation: RaftOperation,
  timeoutMs: number,
  done: (outcome: ProposalOutcome) => void,
  isWanted: () => boolean = always,
): void {
  if (pending.waiters.size >= MAX_PENDING_PROPOSALS) {
    const message =
      `${MAX_PENDING_PROPOSALS} proposals of this node are under way; try again`;
    done({ kind: "failed", error: new RaftError("busy", message) });
    return;
  }
  const nowMs = ports.nowMs();
  const sequence = pending.nextSequence++;
  pending.waiters.set(sequence, {
    operation,
    deadlineMs: nowMs + timeoutMs,
    proposedAtMs: nowMs,
    isWanted,
    done,
    attempts: 0,
    open: 0,
    sentAtMs: -Infinity,
  });
  noteFresh(pending, sequence);
  if (pending.sweepAtMs === Infinity) {
    pending.sweepAtMs = nowMs + SWEEP_INTERVAL_MS;
  }
}

/** Records a new proposal. Without a leader the list keeps growing, so a full list is replaced by a rescan. */
function noteFresh(pending: Proposals, sequence: number): void {
  if (pending.fresh.length < MAX_PENDING_PROPOSALS) {
    pending.fresh.push(sequence);
    return;
  }
  pending.fresh.length = 0;
  pending.rescan = true;
}

/**
 * Returns the proposals to pass to the core now. It holds back those a whole session window ahead of the oldest
 * pending one: every member keeps all results from the oldest on, and has room for one window.
 *
 * @param hasLeader Whether a leader is known. Nothing is sent without one.
 */
export function takeUnsentProposals(
  pending: Proposals,
  ports: DriverPorts,
  hasLeader: boolean,
): Proposal[] {
  if (!hasLeader || (!pending.rescan && pending.fresh.length === 0)) return [];
  const nowMs = ports.nowMs();
  if (!pending.sessionOpen) return takeOpenSession(pending, ports, nowMs);
  const proposals: Proposal[] = [];
  const ackedBelow = pending.waiters.lowest ?? pending.nextSequence;
  let isHeldBack = false;
  for (const sequence of pending.rescan ? numbersOf(pending) : pending.fresh) {
    const waiter = pending.waiters.get(sequence);
    if (waiter?.sentAtMs !== -Infinity) continue;
    isHeldBack = sequence >= ackedBelow + SESSION_WINDOW;
    if (isHeldBack) break;
    // The next sweep fails the proposal if it is certainly in no log.
    if (!waiter.isWanted()) continue;
    waiter.sentAtMs = nowMs;
    const attempt = Math.min(waiter.attempts++, MAX_ATTEMPTS - 1);
    waiter.open |= 1 << attempt;
    const command = { session: pending.session, sequence, ackedBelow };
    const data = encodeOperation(command, waiter.operation, pending.slab);
    const id = sequence * MAX_ATTEMPTS + attempt;
    proposals.push({ id, kind: "command", data });
  }
  pending.rescan = isHeldBack;
  pending.fresh.length = 0;
  return proposals;
}

function numbersOf({ waiters }: Proposals): number[] {
  return Array.from(waiters, ([sequence]) => sequence);
}

function takeOpenSession(
  pending: Proposals,
  ports: DriverPorts,
  nowMs: number,
): Proposal[] {
  if (pending.sessionSentAtMs !== -Infinity) return [];
  if (pending.session === 0) pending.session = randomIdentity(ports.random);
  pending.sessionSentAtMs = nowMs;
  const data = encodeOpenSession(pending.session);
  return [{ id: OPEN_SESSION_ID, kind: "command", data }];
}

/** Marks this node's session as open, so that the waiting proposals are sent. */
export function onSessionOpened(pending: Proposals, session: number): void {
  if (session !== pending.session || pending.sessionOpen) return;
  pending.sessionOpen = true;
  pending.rescan = true;
}

/** Completes a proposal of this node that was applied, now or earlier. */
export function onProposalApplied(
  pending: Proposals,
  ports: DriverPorts,
  sequence: number,
  index: Index,
  result: Uint8Array,
  nowMs: number,
): void {
  const waiter = pending.waiters.get(sequence);
  if (!waiter) return;
  pending.waiters.delete(sequence);
  ports.observer.committed?.(nowMs - waiter.proposedAtMs);
  waiter.done({ kind: "applied", index, result });
}

/**
 * Handles an entry that was refused because this node's session had expired. The session's earlier entries were
 * applied and answered here, and later ones will be refused too. So no pending proposal was applied, and all can be
 * resent in a new session.
 */
export function onSessionExpired(pending: Proposals, session: number): void {
  if (session !== pending.session) return;
  pending.session = 0;
  pending.sessionOpen = false;
  for (const [, waiter] of pending.waiters) waiter.open = 0;
  resendProposals(pending);
}

/** Resolves pending proposals from an installed snapshot's sessions: this node never applies those entries. */
export function resolveProposalsFromSnapshot(
  pending: Proposals,
  ports: DriverPorts,
  table: SessionTable,
  index: Index,
): void {
  if (pending.session === 0) return;
  const known = table.sessions.has(pending.session);
  const nowMs = ports.nowMs();
  for (const [sequence, waiter] of pending.waiters) {
    const result = sessionResultOf(table, pending.session, sequence);
    if (result) {
      onProposalApplied(pending, ports, sequence, index, result, nowMs);
    } else if (!known && waiter.open !== 0) {
      pending.waiters.delete(sequence);
      waiter.done({ kind: "failed", error: expiredError() });
    }
  }
  if (known) onSessionOpened(pending, pending.session);
  else onSessionExpired(pending, pending.session);
}

function expiredError(): RaftError {
  const message =
    "The session expired while this node was away; the proposal may have been applied";
  return new RaftError("outcome_unknown", message);
}

/**
 * Handles a refused proposal. A local refusal is certain. A forwarded message may have been duplicated and refused
 * only once, so its outcome stays unknown and it is resent.
 */
export function onProposalRefused(
  pending: Proposals,
  refused: RefusedProposal,
): void {
  const { id, reason, forwarded } = refused;
  if (id === OPEN_SESSION_ID) {
    pending.sessionSentAtMs = -Infinity;
    return;
  }
  const sequence = Math.floor(id / MAX_ATTEMPTS);
  const attempt = id % MAX_ATTEMPTS;
  const waiter = pending.waiters.get(sequence);
  if (!waiter) return;
  // Retried at the next sweep or leader change.
  waiter.sentAtMs = -Infinity;
  const isLast = attempt === MAX_ATTEMPTS - 1;
  if (!forwarded && !isLast) waiter.open &= ~(1 << attempt);
  const certain = reason === "too_large" ||
    (reason === "busy" && waiter.open === 0);
  if (!certain) return;
  pending.waiters.delete(sequence);
  waiter.done({ kind: "failed", error: refusalError(reason, waiter) });
}

function refusalError(
  reason: ProposalRefusal,
  waiter: PendingProposal,
): RaftError {
  if (reason === "too_large") {
    const message =
      `An entry of ${waiter.operation.data.length} bytes exceeds ` +
      "max_entry_size; split it or raise the quota";
    return new RaftError("too_large", message);
  }
  const message =
    "The leader has too many uncommitted entries; try again later";
  return new RaftError("busy", message);
}

/** Marks all pending proposals for resending, for example after a leader change. */
export function resendProposals(pending: Proposals): void {
  for (const [, waiter] of pending.waiters) waiter.sentAtMs = -Infinity;
  pending.sessionSentAtMs = -Infinity;
  pending.rescan = pending.waiters.size > 0;
}

/** Fails the proposals that timed out, and resends those that seem lost. */
export function sweepProposals(
  pending: Proposals,
  nowMs: number,
  resendAfterMs: number,
): void {
  if (nowMs < pending.sweepAtMs) return;
  for (const [sequence, waiter] of pending.waiters) {
    const isOver = nowMs >= waiter.deadlineMs ||
      waiter.open === 0 && !waiter.isWanted();
    if (isOver) {
      pending.waiters.delete(sequence);
      waiter.done({ kind: "failed", error: timeoutError(waiter) });
    } else if (nowMs - waiter.sentAtMs >= resendAfterMs) {
      waiter.sentAtMs = -Infinity;
      pending.rescan = true;
    }
  }
  if (nowMs - pending.sessionSentAtMs >= resendAfterMs) {
    pending.sessionSentAtMs = -Infinity;
  }
  const idle = pending.waiters.size === 0;
  pending.sweepAtMs = idle ? Infinity : nowMs + SWEEP_INTERVAL_MS;
}

function timeoutError(waiter: PendingProposal): RaftError {
  if (waiter.open === 0) {
    const message = "No leader took the proposal in time; nothing happened";
    return new RaftError("no_quorum", message);
  }
  const message =
    "The proposal was not confirmed in time; it may be applied yet";
  return new RaftError("outcome_unknown", message);
}

/** Fails every pending proposal. */
export function failProposals(pending: Proposals, error: RaftError): void {
  const waiters = Array.from(pending.waiters, ([, waiter]) => waiter);
  pending.waiters.dropBelow(pending.nextSequence);
  for (const waiter of waiters) waiter.done({ kind: "failed", error });
}
