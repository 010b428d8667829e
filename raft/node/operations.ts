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

/** Called once, with null on success. */
export type OperationDone = (error: RaftError | null) => void;

/** A pending membership change. */
interface PendingMembershipChange {
  readonly deadlineMs: number;
  readonly done: OperationDone;
  /** The position of its entry, once appended. */
  entry: { readonly index: Index; readonly term: Term } | null;
}

/** A pending leadership transfer. */
interface PendingTransfer {
  readonly deadlineMs: number;
  readonly fromTerm: Term;
  readonly done: OperationDone;
  /** Whether the core has reported the start. */
  started: boolean;
}

/** The pending membership changes and leadership transfers. */
export interface PendingOperations {
  nextRequestId: number;
  readonly changes: Map<number, PendingMembershipChange>;
  /** In request order. */
  transfers: PendingTransfer[];
}

/** The maximum number of pending changes and transfers together. */
const MAX_PENDING_OPERATIONS = 64;

const REFUSALS: Readonly<Record<ChangeRefusal, string>> = {
  not_leader: "this node is not the leader; ask the leader",
  not_ready: "the leader has not committed an entry of its term yet; try again",
  change_pending: "another change is under way; try again when it is committed",
  transferring: "leadership is being handed over; ask the next leader",
  stale: "another change came first; check the members and try again",
  duplicate_member: "a member with this id exists; remove it first",
  too_many_members:
    `there are ${MAX_MEMBERS} members already; remove one first`,
  unknown_member: "no member has this id; look at the list of members",
  not_a_learner: "the member votes already",
  not_caught_up: "the learner is too far behind; wait until it has caught up",
  last_voter: "it is the only voter; add another one first",
  would_lose_quorum:
    "too few of the voters would be alive afterwards; bring one back first",
};

/** Creates an empty table of pending operations. */
export function createPendingOperations(): PendingOperations {
  return { nextRequestId: 1, changes: new Map(), transfers: [] };
}

/** Whether another operation fits. */
export function hasRoomForOperation(operations: PendingOperations): boolean {
  return operations.changes.size + operations.transfers.length <
    MAX_PENDING_OPERATIONS;
}

/** Handles the core's result for a membership change. */
export function onChangeOutcome(
  operations: PendingOperations,
  core: Core,
  outcome: MembershipOutcome,
): void {
  const pending = operations.changes.get(outcome.requestId);
  if (!pending) return;
  if (outcome.kind === "appended") {
    pending.entry = { index: outcome.index, term: outcome.term };
    return;
  }
  operations.changes.delete(outcome.requestId);
  const { reason } = outcome;
  const message = `The membership was not changed: ${REFUSALS[reason]}`;
  const code = reason === "not_leader" ? "not_leader" : "membership";
  const leader = core.leaderId === 0
    ? null
    : { id: core.leaderId, address: "" };
  pending.done(new RaftError(code, message, { leader }));
}

/** Handles the core's result for a transfer request, or the transfer's later failure. */
export function onTransferOutcome(
  operations: PendingOperations,
  outcome: TransferOutcome,
): void {
  if (outcome === "failed") {
    endTransfers(operations, ({ started }) => started, transferError(outcome));
    return;
  }
  // Results arrive in request order.
  const asked = operations.transfers.find(({ started }) => !started);
  if (!asked) return;
  asked.started = true;
  if (outcome === "started") return;
  endTransfers(operations, (each) => each === asked, transferError(outcome));
}

function endTransfers(
  operations: PendingOperations,
  isMeant: (transfer: PendingTransfer) => boolean,
  error: RaftError | null,
): void {
  const meant = operations.transfers.filter(isMeant);
  operations.transfers = operations.transfers.filter((transfer) =>
    !isMeant(transfer)
  );
  for (const { done } of meant) done(error);
}

function transferError(
  outcome: Exclude<TransferOutcome, "started">,
): RaftError {
  switch (outcome) {
    case "not_leader":
      return new RaftError(
        "not_leader",
        "Only the leader can transfer leadership; ask the leader",
      );
    case "no_target":
      return new RaftError(
        "membership",
        "There is no such voter to transfer leadership to; name one that is alive",
      );
    case "failed":
      return new RaftError(
        "busy",
        "The leadership transfer timed out; check which member is the leader",
      );
  }
}

/** Completes the operations that have finished or timed out. */
export function settleOperations(
  operations: PendingOperations,
  core: Core,
  nowMs: number,
): void {
  for (const [id, pending] of operations.changes) {
    const settled = settleChange(pending, core, nowMs);
    if (settled === "open") continue;
    operations.changes.delete(id);
    pending.done(settled);
  }
  if (operations.transfers.length === 0) return;
  const isLed = core.leaderId !== 0 && core.leaderId !== core.id;
  const handedOver = ({ fromTerm }: PendingTransfer): boolean =>
    isLed && core.term > fromTerm;
  endTransfers(operations, handedOver, null);
  const isLate = ({ deadlineMs }: PendingTransfer): boolean =>
    nowMs >= deadlineMs;
  endTransfers(operations, isLate, transferError("failed"));
}

function settleChange(
  pending: PendingMembershipChange,
  core: Core,
  nowMs: number,
): RaftError | null | "open" {
  const { entry } = pending;
  if (entry && core.commit >= entry.index) {
    if (termAt(core.log, entry.index) === entry.term) return null;
    const message = "The change was lost with its leader; nothing happened";
    return new RaftError("not_leader", message);
  }
  if (nowMs < pending.deadlineMs) return "open";
  const message =
    "The change was not confirmed in time; look at the members before trying again";
  return new RaftError("outcome_unknown", message);
}

/** The earliest deadline of a pending operation. */
export function operationsDeadlineMs(operations: PendingOperations): number {
  let deadlineMs = Infinity;
  for (
    const pending of [...operations.changes.values(), ...operations.transfers]
  ) {
    deadlineMs = Math.min(deadlineMs, pending.deadlineMs);
  }
  return deadlineMs;
}

/** Fails every pending operation. */
export function failOperations(
  operations: PendingOperations,
  error: RaftError,
): void {
  const pending = [
    ...operations.changes.values(),
    ...operations.transfers.splice(0),
  ];
  operations.changes.clear();
  for (const { done } of pending) done(error);
}
