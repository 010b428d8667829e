import { type Random, randomBelow } from "../../base/mod.ts";
import type { Bytes } from "./target.ts";

const ENCODER = new TextEncoder();

/** Numbers at and beyond the bounds of lengths, counts and ids. */
export const EDGES: readonly number[] = [
  0,
  1,
  3,
  4,
  5,
  7,
  8,
  255,
  256,
  1000,
  1001,
  4096,
  9999,
  10_000,
  10_001,
  65_535,
  65_536,
  2 ** 31 - 1,
  2 ** 31,
  2 ** 32 - 1,
];

/** Strings that commonly trigger parser bugs. */
const SPECIALS: readonly string[] = [
  "",
  "\0",
  "\r\n",
  "\r\n\r\n",
  "'",
  "''",
  '"',
  "\\",
  "%",
  "%00",
  "%ff",
  "%2e%2e%2f",
  "../../",
  "//",
  "?",
  "#",
  ";",
  ",",
  "-1",
  "1e999",
  "NaN",
  "9007199254740993",
  "null",
  "__proto__",
  "constructor",
  "\u{1f600}",
  "\ud800",
  "\ufeff",
  "$$",
  "${x}",
  "--",
  "/*",
];

/** Characters whose long runs can make a regular expression backtrack. */
const RUNS = [" ", "\t", "'", '"', "(", ",", ";", "/", "%", "0", "a", "\\"] as const;
const MAX_RUN = 8000;
const MAX_CHANGES = 4;
const MAX_NOISE_BYTES = 300;
const MAX_FLOOD_BYTES = 100_000;
/** One in this many draws produces a very large input. */
const FLOOD_RATIO = 200;

/** Picks a random element. */
export function draw<T>(random: Random, from: readonly [T, ...T[]]): T;
export function draw<T>(random: Random, from: readonly T[]): T | undefined;
export function draw<T>(random: Random, from: readonly T[]): T | undefined {
  return from[randomBelow(random, from.length)];
}

/** Returns true with a probability of 1 in `count`. */
export function oneIn(random: Random, count: number): boolean {
  return randomBelow(random, count) === 0;
}

/** Encodes text as UTF-8. Lone surrogates become U+FFFD. */
export function fuzzBytes(text: string): Bytes {
  return ENCODER.encode(text);
}

export function join(...parts: readonly Uint8Array[]): Bytes {
  const size = parts.reduce((sum, part) => sum + part.length, 0);
  const bytes = new Uint8Array(size);
  let at = 0;
  for (const part of parts) {
    bytes.set(part, at);
    at += part.length;
  }
  return bytes;
}

/** Generates random bytes. */
export function noise(random: Random, maxBytes = MAX_NOISE_BYTES): Bytes {
  const bytes = new Uint8Array(randomBelow(random, maxBytes));
  for (const at of bytes.keys()) bytes[at] = randomBelow(random, 256);
  return bytes;
}

/** Generates a run of one character. */
export function runOf(random: Random): string {
  const most = oneIn(random, 10) ? MAX_RUN : 20;
  return draw(random, RUNS).repeat(randomBelow(random, most));
}

/** Generates a string of special sequences or, rarely, a very long string. */
export function oddText(random: Random): string {
  if (oneIn(random, FLOOD_RATIO)) return "a".repeat(MAX_FLOOD_BYTES);
  const count = 1 + randomBelow(random, 3);
  return Array.from({ length: count }, () => draw(random, SPECIALS)).join("");
}

/** Picks a random range to mutate. */
function span(random: Random, { length }: Uint8Array): [number, number] {
  const start = randomBelow(random, length + 1);
  const longest = oneIn(random, 4) ? length - start : 16;
  const end = start + randomBelow(random, Math.min(longest, length - start) + 1);
  return [start, end];
}

type Change = (random: Random, bytes: Bytes) => Bytes;

const flipBit: Change = (random, bytes) => {
  const at = randomBelow(random, bytes.length);
  const flipped = bytes.slice();
  if (at < bytes.length) {
    flipped[at] = (bytes[at] ?? 0) ^ 1 << randomBelow(random, 8);
  }
  return flipped;
};

const cutOff: Change = (random, bytes) => bytes.slice(0, randomBelow(random, bytes.length + 1));

const leaveOut: Change = (random, bytes) => {
  const [start, end] = span(random, bytes);
  return join(bytes.subarray(0, start), bytes.subarray(end));
};

const duplicate: Change = (random, bytes) => {
  const [start, end] = span(random, bytes);
  return join(bytes.subarray(0, end), bytes.subarray(start));
};

const swap: Change = (random, bytes) => {
  const [first, middle] = span(random, bytes);
  const last = middle + randomBelow(random, bytes.length - middle + 1);
  return join(
    bytes.subarray(0, first),
    bytes.subarray(middle, last),
    bytes.subarray(first, middle),
    bytes.subarray(last),
  );
};

const insert: Change = (random, bytes) => {
  const at = randomBelow(random, bytes.length + 1);
  const texts = [oddText, runOf] as const;
  const foreign = oneIn(random, 2) ? noise(random) : fuzzBytes(draw(random, texts)(random));
  return join(bytes.subarray(0, at), foreign, bytes.subarray(at));
};

const append: Change = (random, bytes) => join(bytes, noise(random));

/** Writes a boundary value at a random offset, to hit lengths, counts and ids. */
const setNumber: Change = (random, bytes) => {
  const size = draw(random, [1, 2, 4, 4, 8]);
  if (bytes.length < size) return bytes;
  const changed = bytes.slice();
  const view = new DataView(changed.buffer);
  const at = randomBelow(random, bytes.length - size + 1);
  const near = bytes.length - at + randomBelow(random, 3) - 1;
  const value = oneIn(random, 3) ? near : draw(random, EDGES) ?? 0;
  if (size === 1) view.setUint8(at, value);
  else if (size === 2) view.setUint16(at, value);
  else view.setUint32(at + size - 4, value);
  if (size === 8) view.setUint32(at, oneIn(random, 4) ? 2 ** 21 : 0);
  return changed;
};

const flood: Change = (random, bytes) => {
  if (!oneIn(random, FLOOD_RATIO)) return bytes;
  const [start, end] = span(random, bytes);
  if (start === end) return bytes;
  const piece = bytes.subarray(start, end);
  const times = Math.floor(MAX_FLOOD_BYTES / piece.length);
  const many = Array<Uint8Array>(randomBelow(random, times)).fill(piece);
  return join(bytes.subarray(0, end), ...many, bytes.subarray(end));
};

const CHANGES = [
  flipBit,
  flipBit,
  setNumber,
  setNumber,
  cutOff,
  leaveOut,
  duplicate,
  swap,
  insert,
  append,
  flood,
] as const;

/**
 * Applies up to {@linkcode MAX_CHANGES} random mutations, possibly none.
 *
 * @param random The source of randomness.
 * @param bytes A valid input.
 * @returns The mutated input.
 */
export function mutate(random: Random, bytes: Bytes): Bytes {
  let changed = bytes;
  for (let left = randomBelow(random, MAX_CHANGES + 1); left > 0; left--) {
    changed = draw(random, CHANGES)(random, changed);
  }
  return changed;
}

const MAX_DEPTH = 5000;

/** Generates an unusual JSON value. */
export function oddValue(random: Random): unknown {
  switch (randomBelow(random, 10)) {
    case 0:
      return null;
    case 1:
      return oneIn(random, 2);
    case 2:
      return draw(random, EDGES);
    case 3:
      return -(draw(random, EDGES) ?? 0) - random.next();
    case 4:
      return 2 ** randomBelow(random, 70);
    case 5:
      return [];
    case 6:
      return { [oddText(random)]: oddText(random) };
    case 7:
      return [oddText(random), 0];
    default:
      return oddText(random);
  }
}

/** Mutates a JSON value by replacing, adding and removing parts. */
export function mutateValue(random: Random, value: unknown): unknown {
  if (oneIn(random, 8)) return oddValue(random);
  if (Array.isArray(value)) {
    const items = value.map((one) => mutateValue(random, one));
    return oneIn(random, 6) ? [...items, ...items, oddValue(random)] : items;
  }
  if (typeof value !== "object" || value === null) return value;
  const fields = Object.entries(value).filter(() => !oneIn(random, 12)).map((
    [name, one],
  ) => [name, mutateValue(random, one)]);
  if (oneIn(random, 10)) fields.push([oddText(random), oddValue(random)]);
  return Object.fromEntries(fields);
}

/** Encodes a value as JSON, sometimes malformed or very deeply nested. */
export function jsonOf(random: Random, value: unknown): Bytes {
  const text = JSON.stringify(value) ?? "";
  if (oneIn(random, 100)) {
    const depth = randomBelow(random, MAX_DEPTH);
    const inner = `${"[".repeat(depth)}${text}${"]".repeat(depth)}`;
    return fuzzBytes(oneIn(random, 2) ? inner : `{"a":${inner}}`);
  }
  if (oneIn(random, 50)) return fuzzBytes(text.replace("{", `{"__proto__":1,`));
  return oneIn(random, 10) ? mutate(random, fuzzBytes(text)) : fuzzBytes(text);
}
