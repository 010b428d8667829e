import { systemClock, waitForChange } from "../../../base/mod.ts";
import type { ProposeOptions, RaftServer } from "../../../raft/mod.ts";
import { encodeKvOperation } from "../../kv/operation.ts";
import {
  type CallDeadline,
  Problem,
  proposeLimitsFor,
} from "../http/problem.ts";
import { encodePartOperation, type PartOperation } from "./envelope.ts";
import {
  BEGUN_FINGERPRINT,
  CANCELLED_FINGERPRINT,
  IDEMPOTENCY_OK,
} from "./idempotency.ts";

/** Commits an operation and returns the result of applying it on this node. */
export type ProposePart = (
  operation: PartOperation,
  options: ProposeOptions,
) => Promise<Uint8Array>;

/** Creates a function that proposes operations directly to Raft, without metrics or tracing. */
export function createPartProposer(
  raft: Pick<RaftServer, "proposeOperation">,
): ProposePart {
  return async (operation, options) => {
    const data = encodePartOperation(operation);
    const change = { kind: "config_change", data } as const;
    return (await raft.proposeOperation(change, options)).result;
  };
}

/** An operation without effect. */
const NO_OP: Pick<PartOperation, "part" | "data"> = {
  part: "kv",
  data: encodeKvOperation({
    type: "transaction",
    comparisons: [],
    success: [],
    failure: [],
  }),
};

/**
 * Commits one step of a call. The first step carries the call's idempotency key, so it has no effect under that key
 * after a cancellation or after the same step of another attempt.
 *
 * @param propose Commits an operation.
 * @param step The operation.
 * @param end The call's deadline.
 * @returns The part's result.
 * @throws {Problem} When the call was cancelled.
 */
export async function proposeStep(
  propose: ProposePart,
  step: Pick<PartOperation, "part" | "data">,
  end: CallDeadline,
): Promise<Uint8Array> {
  const key = end.key();
  if (key !== null) {
    // With a random fingerprint, an attempt never gets the stored result of another, which may have covered less.
    const fingerprint = crypto.getRandomValues(new Uint8Array(key.length));
    const operation = { ...step, once: { key, fingerprint } };
    const said = await propose(operation, proposeLimitsFor(end));
    if (said[0] === IDEMPOTENCY_OK) {
      end.markCommitted();
      return said.subarray(1);
    }
    await throwIfCancelled(propose, end);
  }
  const result = await propose({ ...step, once: null }, proposeLimitsFor(end));
  end.markCommitted();
  return result;
}

/**
 * Marks the start of a membership or leadership change, which is not a state machine operation itself. The call can
 * be cancelled until the marker is committed.
 *
 * @param propose Commits an operation.
 * @param end The call's deadline.
 * @throws {Problem} When the call was cancelled.
 */
export async function beginCall(
  propose: ProposePart,
  end: CallDeadline,
): Promise<void> {
  const key = end.key();
  if (key === null) return;
  const operation = { ...NO_OP, once: { key, fingerprint: BEGUN_FINGERPRINT } };
  const said = await propose(operation, proposeLimitsFor(end));
  if (said[0] !== IDEMPOTENCY_OK) await throwIfCancelled(propose, end);
}

/**
 * Cancels a change, unless its first step is already committed.
 *
 * @param propose Commits an operation.
 * @param key The change's idempotency key.
 * @param end The deadline of the cancelling call.
 * @returns Whether the change is cancelled.
 */
export async function cancelChange(
  propose: ProposePart,
  key: Uint8Array,
  end: CallDeadline,
): Promise<boolean> {
  const operation = {
    ...NO_OP,
    once: { key, fingerprint: CANCELLED_FINGERPRINT },
  };
  return (await propose(operation, proposeLimitsFor(end)))[0] ===
    IDEMPOTENCY_OK;
}

/**
 * For a call whose idempotency key is already taken: throws if a cancellation took it.
 *
 * @param propose Commits an operation.
 * @param end The call's deadline.
 * @throws {Problem} If the call was cancelled.
 */
export async function throwIfCancelled(
  propose: ProposePart,
  end: CallDeadline,
): Promise<void> {
  const key = end.key();
  if (key === null || !await cancelChange(propose, key, end)) return;
  throw new Problem("conflict", "The change was cancelled; nothing happened");
}

/**
 * Waits for a condition that changes only when entries are applied.
 *
 * @param node The node.
 * @param holds The condition.
 * @param timeoutMs The time limit.
 * @param signal Ends the wait early.
 * @returns Whether the condition holds at the end.
 */
export async function whenApplied(
  { raft }: { readonly raft: Pick<RaftServer, "onChange"> },
  holds: () => boolean,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<boolean> {
  if (holds()) return true;
  const limits = { clock: systemClock(), timeoutMs, signal };
  await waitForChange(raft.onChange, holds, limits);
  return holds();
}
