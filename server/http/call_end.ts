import { createHash } from "node:crypto";
import type { ProposeOptions } from "../../raft/mod.ts";
import { Problem, type ProblemCode } from "./problem.ts";

/** Until when a call may begin to change something. */
export interface CallEnd {
  /** How long that is: 0 once it has ended, Infinity where no caller sets an end. */
  leftMs(): number;
  /** Takes that a step was committed which nobody takes back: the others follow, with or without the caller. */
  goOn(): void;
  /** Whether there was such a step. */
  goesOn(): boolean;
  /** Under what its first step is committed, by which it can be cancelled until then; null for none, and after it. */
  key(): Uint8Array | null;
}

/** The header by which a caller says how long it waits from now on; clocks differ, so it is no time of day. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";

/** The end of what nobody outside waits for. */
export const NO_END: CallEnd = {
  leftMs: () => Infinity,
  goOn: () => {},
  goesOn: () => false,
  key: () => null,
};

/** How long a step of a call may take to be committed, where its caller waits longer. */
const STEP_TIMEOUT_MS = 5000;

/** What is known of a call's end. */
export interface CallEndOptions {
  readonly nowMs: () => number;
  /** When it ends, as `nowMs` counts; Infinity when the caller did not say. */
  readonly endMs: number;
  /** Aborted when the caller has hung up; null where nobody looks. */
  readonly signal: AbortSignal | null;
  /** By what its caller knows it; null where it gave no key. */
  readonly id: string | null;
}

/**
 * Makes the end of a call.
 *
 * @param options What is known of it.
 */
export function createCallEnd(
  { nowMs, endMs, signal, id }: CallEndOptions,
): CallEnd {
  let goesOn = false;
  return {
    leftMs(): number {
      if (goesOn) return Infinity;
      return signal?.aborted ? 0 : Math.max(endMs - nowMs(), 0);
    },
    goOn(): void {
      goesOn = true;
    },
    goesOn: () => goesOn,
    key: () => goesOn || id === null ? null : digestOf(id),
  };
}

/** How a step of a call is proposed: no leader is given it after the call's end, and its outcome is known by then. */
export function withinCall(
  end: CallEnd,
): Required<Pick<ProposeOptions, "timeoutMs" | "isWanted">> {
  return {
    timeoutMs: Math.min(STEP_TIMEOUT_MS, end.leftMs()),
    isWanted: () => end.leftMs() > 0,
  };
}

/**
 * Refuses to begin what nobody waits for any more.
 *
 * @param end The call's end.
 * @throws {Problem} When the call has ended.
 */
export function requireTime(end: CallEnd): void {
  if (end.leftMs() > 0) return;
  throw new Problem(
    "no_quorum",
    "The client's timeout expired before the change could start; nothing happened",
  );
}

/** After these nothing has happened, if it was the first step that failed. */
const NOTHING_HAPPENED: ReadonlySet<ProblemCode> = new Set([
  "not_leader",
  "no_quorum",
  "busy",
]);

/**
 * Says what a problem means for a call as a whole.
 *
 * @param problem What went wrong with a step.
 * @param end The call's end.
 */
export function problemOfCall(problem: Problem, end: CallEnd): Problem {
  if (!end.goesOn() || !NOTHING_HAPPENED.has(problem.code)) return problem;
  return new Problem(
    "outcome_unknown",
    "Only the first step of the change is committed: no leader accepted the next one. Check the cluster's state and repeat the request",
    { cause: problem },
  );
}

/**
 * Reads how long a caller waits.
 *
 * @param request Its request.
 * @returns Milliseconds; Infinity when it does not say.
 * @throws {Problem} When the header is no number.
 */
export function patienceOf({ headers }: Request): number {
  const text = headers.get(TIMEOUT_HEADER);
  if (text === null) return Infinity;
  if (/^\d{1,9}$/.test(text)) return Number(text);
  throw new Problem(
    "bad_request",
    "X-Pgraft-Timeout-Ms must be a whole number of milliseconds",
  );
}

const DIGEST_BYTES = 16;

/** Makes 16 bytes that stand for a text: for a call's id they are its key. */
export function digestOf(text: string): Uint8Array {
  return createHash("sha256").update(text).digest().subarray(0, DIGEST_BYTES);
}

/**
 * Reads by what a caller knows its change.
 *
 * @param request Its request.
 * @returns The id; null when it gives none.
 * @throws {Problem} When the header is no id.
 */
export function changeIdOf({ headers }: Request): string | null {
  const id = headers.get("idempotency-key");
  if (id === null || /^[\x21-\x7e]{1,128}$/.test(id)) return id;
  throw new Problem(
    "bad_request",
    "Idempotency-Key must be 1 to 128 visible ASCII characters",
  );
}
