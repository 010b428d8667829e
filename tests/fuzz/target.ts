import type { Random } from "../../base/mod.ts";

/** A fuzz input. */
export type Bytes = Uint8Array<ArrayBuffer>;

/** An entry point of a target, with a generator for its inputs. */
export interface FuzzVector {
  readonly name: string;
  /** The share of batches, relative to the target's other vectors. */
  readonly weight: number;
  /** Whether the inputs may change the target's state. True only for authenticated callers. */
  readonly mayChange: boolean;
  /** Generates an input deterministically from `random`. */
  make(random: Random): Bytes;
  /** Passes an input to the target. Throws if an invariant is violated. */
  take(input: Bytes): void | Promise<void>;
}

/** A component under test, running in this process. */
export interface FuzzTarget extends AsyncDisposable {
  readonly ways: readonly FuzzVector[];
  /** Returns, as text, the state that only authenticated callers may change. */
  state(): string;
  /** Checks that a well-behaved client gets correct responses and that earlier clients leaked nothing. */
  examine(): Promise<void>;
}

/** Creates a {@linkcode FuzzVector}. `mayChange` defaults to false. */
export function fuzzVector(
  name: string,
  weight: number,
  { make, take, mayChange = false }: Pick<FuzzVector, "make" | "take"> & Partial<Pick<FuzzVector, "mayChange">>,
): FuzzVector {
  return { name, weight, mayChange, make, take };
}

/** A violated invariant. */
export class FuzzFinding extends Error {
  override readonly name = "FuzzFinding";
}

/**
 * Asserts an invariant.
 *
 * @param holds The condition.
 * @param message The failure message.
 * @throws {FuzzFinding} When the condition is false.
 */
export function must(holds: boolean, message: string): asserts holds {
  if (!holds) throw new FuzzFinding(message);
}

/** A response may echo the input, with each byte as a six-character JSON escape. */
const REPEAT_RATIO = 6;

/**
 * Returns the response size limit for an input.
 *
 * @param maxBytes The part of the limit that does not depend on the input.
 */
export function maxResponseBytesFor(maxBytes: number, input: Uint8Array): number {
  return maxBytes + REPEAT_RATIO * input.length;
}

const TIMEOUT_MS = 15_000;
const LOOK_MS = 5;

/**
 * Waits for a condition.
 *
 * @param what A description for the timeout message.
 * @param isSo The condition.
 * @throws {FuzzFinding} On timeout.
 */
export async function untilTarget(what: string, isSo: () => boolean | Promise<boolean>): Promise<void> {
  const deadlineMs = performance.now() + TIMEOUT_MS;
  while (!await isSo()) {
    must(performance.now() < deadlineMs, `Never so: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

/**
 * Waits for a response, with a timeout.
 *
 * @param what A description for the timeout message.
 * @param answer The pending response.
 * @throws {FuzzFinding} On timeout.
 */
export async function inTime<T>(what: string, answer: Promise<T>): Promise<T> {
  const late = Promise.withResolvers<never>();
  const timer = setTimeout(() => late.reject(new FuzzFinding(`Never came: ${what}`)), TIMEOUT_MS);
  try {
    return await Promise.race([answer, late.promise]);
  } finally {
    clearTimeout(timer);
  }
}
