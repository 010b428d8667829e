import type { Random } from "../../base/mod.ts";

/** Bytes that somebody hostile sends. */
export type Bytes = Uint8Array<ArrayBuffer>;

/** One way in: how its inputs are made, and what takes them. */
export interface FuzzVector {
  readonly name: string;
  /** How many batches come this way, measured against the target's other ways. */
  readonly weight: number;
  /** Whether its inputs may change the target's state: those who have proved themselves only. */
  readonly mayChange: boolean;
  /** Makes an input; the same one for the same numbers. */
  make(random: Random): Bytes;
  /** Hands it over. Throws when what must hold does not. */
  take(input: Bytes): void | Promise<void>;
}

/** What is attacked, in this process. */
export interface FuzzTarget extends AsyncDisposable {
  readonly ways: readonly FuzzVector[];
  /** All that only those may change who have proved themselves, as text. */
  state(): string;
  /** Sees that a well-behaved client gets right answers, and that nothing is left of those before it. */
  examine(): Promise<void>;
}

/** Makes a {@linkcode FuzzVector}; one that changes nothing, unless it says so. */
export function fuzzVector(
  name: string,
  weight: number,
  { make, take, mayChange = false }:
    & Pick<FuzzVector, "make" | "take">
    & Partial<Pick<FuzzVector, "mayChange">>,
): FuzzVector {
  return { name, weight, mayChange, make, take };
}

/** What must hold does not. */
export class FuzzFinding extends Error {
  override readonly name = "FuzzFinding";
}

/**
 * Says that something must hold.
 *
 * @param holds Whether it does.
 * @param message What is wrong if not.
 * @throws {FuzzFinding} When it does not.
 */
export function must(holds: boolean, message: string): asserts holds {
  if (!holds) throw new FuzzFinding(message);
}

/** An answer may repeat what it is about, and write each byte of that as an escape of JSON. */
const REPEAT_RATIO = 6;

/**
 * Says how much may come back.
 *
 * @param maxBytes What may, whatever was sent.
 * @param input What was sent.
 */
export function maxResponseBytesFor(
  maxBytes: number,
  input: Uint8Array,
): number {
  return maxBytes + REPEAT_RATIO * input.length;
}

const PATIENCE_MS = 15_000;
const LOOK_MS = 5;

/**
 * Waits for what must come to be.
 *
 * @param what What that is.
 * @param isSo Whether it is so.
 * @throws {FuzzFinding} When it never is.
 */
export async function untilTarget(
  what: string,
  isSo: () => boolean | Promise<boolean>,
): Promise<void> {
  const deadlineMs = performance.now() + PATIENCE_MS;
  while (!await isSo()) {
    must(performance.now() < deadlineMs, `Never so: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, LOOK_MS));
  }
}

/**
 * Waits for an answer that must come.
 *
 * @param what Whose.
 * @param answer It.
 * @throws {FuzzFinding} When it does not.
 */
export async function inTime<T>(what: string, answer: Promise<T>): Promise<T> {
  const late = Promise.withResolvers<never>();
  const timer = setTimeout(
    () => late.reject(new FuzzFinding(`Never came: ${what}`)),
    PATIENCE_MS,
  );
  try {
    return await Promise.race([answer, late.promise]);
  } finally {
    clearTimeout(timer);
  }
}
