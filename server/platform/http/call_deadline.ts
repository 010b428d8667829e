/**
 * Deadlines for API calls that change the cluster.
 *
 * A change must not start after its client has given up, because the operator may have acted on the timeout. But once
 * its first step is committed, it must not stop halfway, so the deadline no longer applies. A step is one Raft
 * proposal; a change may need several.
 *
 * @module
 */
import type { ProposeOptions } from "../../../raft/mod.ts";
import { shortDigestOf } from "./digest.ts";
import { Problem, type ProblemCode } from "./problem.ts";

/** The header with the client's timeout. Clocks differ, so it is a duration and not a timestamp. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time limit for committing one step, even if the client would wait longer. */
const STEP_TIMEOUT_MS = 5000;
/** These codes mean that nothing changed, provided that the first step failed. */
const NOTHING_HAPPENED: ReadonlySet<ProblemCode> = new Set(["not_leader", "no_quorum", "busy"]);

/** The deadline by which a call must start its change. */
export interface CallDeadline {
  /** The remaining time: 0 after the deadline, Infinity if there is none. */
  remainingMs(): number;
  /** Records that an irreversible step was committed. The remaining steps run even if the client has disconnected. */
  markCommitted(): void;
  /** Whether an irreversible step was committed. */
  hasCommitted(): boolean;
  /**
   * The idempotency key by which the first step can be cancelled until it commits; null afterwards or without a key.
   */
  key(): Uint8Array | null;
}

/** The deadline for work that no client waits for. */
export const NO_CALL_DEADLINE: CallDeadline = {
  remainingMs: () => Infinity,
  markCommitted: () => {},
  hasCommitted: () => false,
  key: () => null,
};

interface CallDeadlineOptions {
  readonly nowMs: () => number;
  /** The deadline on the `nowMs` clock; Infinity if the client set none. */
  readonly endMs: number;
  /** Aborted when the client disconnects; null if that is not monitored. */
  readonly signal: AbortSignal | null;
  /** The client's idempotency key; null if it sent none. */
  readonly id: string | null;
  /** The caller's named token. Revoking it before the first commit expires the deadline. */
  readonly named?: { isValid(): boolean } | undefined;
}

/** Creates the deadline of a call. */
export function createCallDeadline({ nowMs, endMs, signal, id, named }: CallDeadlineOptions): CallDeadline {
  let hasCommitted = false;
  return {
    remainingMs(): number {
      if (hasCommitted) return Infinity;
      const hasDisconnected = signal?.aborted === true;
      const isRevoked = named?.isValid() === false;
      if (hasDisconnected || isRevoked) return 0;
      return Math.max(endMs - nowMs(), 0);
    },
    markCommitted(): void {
      hasCommitted = true;
    },
    hasCommitted: () => hasCommitted,
    key: () => hasCommitted || id === null ? null : shortDigestOf(id),
  };
}

/** The options for proposing a step: no leader receives it after the deadline, and the proposal settles by then. */
export function proposeLimitsFor(deadline: CallDeadline): Required<Pick<ProposeOptions, "timeoutMs" | "isWanted">> {
  return { timeoutMs: Math.min(STEP_TIMEOUT_MS, deadline.remainingMs()), isWanted: () => deadline.remainingMs() > 0 };
}

/**
 * Refuses to start work that the client no longer waits for.
 *
 * @throws {Problem} If the deadline has passed.
 */
export function requireTimeLeft(deadline: CallDeadline): void {
  if (deadline.remainingMs() > 0) return;
  throw new Problem("no_quorum", "The client's timeout expired before the change could start; nothing was changed");
}

/**
 * Converts the problem of one step to the problem of the whole call. Once an earlier step has committed, a code that
 * tells the client that nothing changed would be false, so it becomes `outcome_unknown`.
 */
export function problemOfCall(problem: Problem, deadline: CallDeadline): Problem {
  if (!deadline.hasCommitted() || !NOTHING_HAPPENED.has(problem.code)) return problem;
  return new Problem(
    "outcome_unknown",
    "Only the first step of the change was committed: no Raft leader accepted the next one. Check the cluster's state and retry the request",
    { cause: problem },
  );
}

/**
 * Reads the client's timeout in milliseconds; Infinity without the header.
 *
 * @throws {Problem} If the header is not a number.
 */
export function clientTimeoutOf({ headers }: Pick<Request, "headers">): number {
  const text = headers.get(TIMEOUT_HEADER);
  if (text === null) return Infinity;
  if (/^\d{1,9}$/.test(text)) return Number(text);
  throw new Problem("bad_request", "X-Pgraft-Timeout-Ms must be an integer number of milliseconds");
}
