import { createHash } from "node:crypto";
import type { ProposeOptions } from "../../raft/mod.ts";
import { Problem, type ProblemCode } from "./problem.ts";

/** The deadline by which a call must start its change. */
export interface CallDeadline {
  /** The remaining time: 0 after the deadline, Infinity if there is none. */
  remainingMs(): number;
  /** Records that an irreversible step was committed. The remaining steps run even if the client has gone. */
  markCommitted(): void;
  /** Whether an irreversible step was committed. */
  hasCommitted(): boolean;
  /**
   * The idempotency key by which the first step can be cancelled until it commits; null afterwards or without a key.
   */
  key(): Uint8Array | null;
}

/** The header with the client's timeout. Clocks differ, so it is a duration and not a timestamp. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";

/** The deadline for work that no client waits for. */
export const NO_CALL_DEADLINE: CallDeadline = {
  remainingMs: () => Infinity,
  markCommitted: () => {},
  hasCommitted: () => false,
  key: () => null,
};

/** The time limit for committing one step, even if the client would wait longer. */
const STEP_TIMEOUT_MS = 5000;

/** The options of {@linkcode createCallDeadline}. */
export interface CallDeadlineOptions {
  readonly nowMs: () => number;
  /** The deadline on the `nowMs` clock; Infinity if the client set none. */
  readonly endMs: number;
  /** Aborted when the client disconnects; null if that is not monitored. */
  readonly signal: AbortSignal | null;
  /** The client's idempotency key; null if it sent none. */
  readonly id: string | null;
}

/**
 * Creates the deadline of a call.
 *
 * @param options The time limit, the abort signal and the idempotency key.
 */
export function createCallDeadline(
  { nowMs, endMs, signal, id }: CallDeadlineOptions,
): CallDeadline {
  let goesOn = false;
  return {
    remainingMs(): number {
      if (goesOn) return Infinity;
      return signal?.aborted ? 0 : Math.max(endMs - nowMs(), 0);
    },
    markCommitted(): void {
      goesOn = true;
    },
    hasCommitted: () => goesOn,
    key: () => goesOn || id === null ? null : shortDigestOf(id),
  };
}

/** The options for proposing a step: no leader receives it after the deadline, and the proposal settles by then. */
export function proposeLimitsFor(
  end: CallDeadline,
): Required<Pick<ProposeOptions, "timeoutMs" | "isWanted">> {
  return {
    timeoutMs: Math.min(STEP_TIMEOUT_MS, end.remainingMs()),
    isWanted: () => end.remainingMs() > 0,
  };
}

/**
 * Refuses to start work that the client no longer waits for.
 *
 * @param end The call's deadline.
 * @throws {Problem} If the deadline has passed.
 */
export function requireTimeLeft(end: CallDeadline): void {
  if (end.remainingMs() > 0) return;
  throw new Problem(
    "no_quorum",
    "The client's timeout expired before the change could start; nothing happened",
  );
}

/** These codes mean that nothing changed, provided that the first step failed. */
const NOTHING_HAPPENED: ReadonlySet<ProblemCode> = new Set([
  "not_leader",
  "no_quorum",
  "busy",
]);

/**
 * Converts the problem of one step to the problem of the whole call.
 *
 * @param problem The step's problem.
 * @param end The call's deadline.
 */
export function problemOfCall(problem: Problem, end: CallDeadline): Problem {
  if (!end.hasCommitted() || !NOTHING_HAPPENED.has(problem.code)) {
    return problem;
  }
  return new Problem(
    "outcome_unknown",
    "Only the first step of the change is committed: no leader accepted the next one. Check the cluster's state and repeat the request",
    { cause: problem },
  );
}

/**
 * Reads the client's timeout.
 *
 * @param request The request.
 * @returns Milliseconds; Infinity without the header.
 * @throws {Problem} If the header is not a number.
 */
export function clientTimeoutOf({ headers }: Pick<Request, "headers">): number {
  const text = headers.get(TIMEOUT_HEADER);
  if (text === null) return Infinity;
  if (/^\d{1,9}$/.test(text)) return Number(text);
  throw new Problem(
    "bad_request",
    "X-Pgraft-Timeout-Ms must be a whole number of milliseconds",
  );
}

/** The size of a short digest. It is part of the format of log entries. */
export const DIGEST_BYTES = 16;

/** Hashes a text to 16 bytes. Idempotency keys are stored in this form. */
export function shortDigestOf(text: string): Uint8Array {
  return createHash("sha256").update(text).digest().subarray(0, DIGEST_BYTES);
}

/**
 * Reads the Idempotency-Key header.
 *
 * @param request The request.
 * @returns The key; null without the header.
 * @throws {Problem} If the key is invalid.
 */
export function idempotencyKeyOf(
  { headers }: Pick<Request, "headers">,
): string | null {
  const id = headers.get("idempotency-key");
  if (id === null || /^[\x21-\x7e]{1,128}$/.test(id)) return id;
  throw new Problem(
    "bad_request",
    "Idempotency-Key must be 1 to 128 visible ASCII characters",
  );
}
