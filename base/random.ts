/**
 * Random numbers. Code that the simulators run takes a {@linkcode Random}, so that a seed reproduces a run. Secrets and
 * unique names always come from the system's cryptographic generator.
 *
 * @module
 */

const UINT32_RANGE = 2 ** 32;
const UINT24_RANGE = 2 ** 24;

/** A source of random numbers. */
export interface Random {
  /** Returns a number from 0 (inclusive) to 1 (exclusive). */
  next(): number;
}

/** The state of a {@linkcode seededRandom}: one number that changes with each draw. */
export interface RandomState {
  /** The generator's 32-bit state. */
  state: number;
}

/** Advances a small deterministic generator (mulberry32), and returns a number in [0, 1). */
export function nextRandom(random: RandomState): number {
  random.state = (random.state + 0x6d2b79f5) | 0;
  let t = Math.imul(random.state ^ (random.state >>> 15), 1 | random.state);
  t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
  return ((t ^ (t >>> 14)) >>> 0) / UINT32_RANGE;
}

/**
 * Creates a deterministic random source from a seed.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { seededRandom } from "./random.ts";
 *
 * const first = seededRandom(7).next();
 * const again = seededRandom(7).next();
 * assertEquals(first, again);
 * ```
 */
export function seededRandom(seed: number): Random {
  const random: RandomState = { state: seed | 0 };
  return { next: () => nextRandom(random) };
}

/**
 * Creates a source of unpredictable random numbers.
 *
 * @returns The source, backed by the platform's cryptographic generator.
 */
export function systemRandom(): Random {
  const buffer = new Uint32Array(1);
  return {
    next: () => {
      crypto.getRandomValues(buffer);
      return (buffer[0] ?? 0) / UINT32_RANGE;
    },
  };
}

/** Draws an integer in [0, below). */
export function randomBelow(random: Random, below: number): number {
  return Math.floor(random.next() * below);
}

/** Draws an identity of 48 random bits, never 0. */
export function randomIdentity(random: Random): number {
  const high = randomBelow(random, UINT24_RANGE);
  const low = randomBelow(random, UINT24_RANGE);
  return Math.max(1, high * UINT24_RANGE + low);
}

/** Generates cryptographically secure random bytes, as hexadecimal digits. */
export function randomHex(bytes: number): string {
  return crypto.getRandomValues(new Uint8Array(bytes)).toHex();
}

/** Generates eight hexadecimal digits that make a name unique. */
export function randomId(): string {
  return randomHex(4);
}
