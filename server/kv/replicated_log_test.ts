// Tests the append-only log that applications can store in the cluster. Its positions start at 1, and each entry has
// the Raft term of its append. Beyond its retention limits, it drops its oldest entries, but never the newest.

import { assertEquals, assertThrows } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { type LogEntry, ReplicatedLog } from "./replicated_log.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const UNLIMITED = 1e9;
const TERM = 1;

interface Retention {
  readonly maxEntries?: number;
  readonly maxBytes?: number;
}

function logOf({ maxEntries = UNLIMITED, maxBytes = UNLIMITED }: Retention = {}): ReplicatedLog {
  return new ReplicatedLog(maxEntries, () => maxBytes);
}

function allEntries(log: ReplicatedLog): LogEntry[] {
  return log.readRange(1, { limit: UNLIMITED, maxBytes: UNLIMITED });
}

function positionsOf(entries: LogEntry[]): number[] {
  return entries.map(({ position }) => position);
}

function restore(log: ReplicatedLog, pieces: Iterable<Uint8Array>): ReplicatedLog {
  const restoring = log.restore();
  for (const piece of pieces) restoring.piece(piece);
  restoring.done();
  return log;
}

/** A log, and an array as its model. `append()` adds random entries to both, and asserts that they agree. */
function logWithModel(
  { maxEntries = UNLIMITED, maxBytes = UNLIMITED }: Retention,
  seed: number,
): { log: ReplicatedLog; model: LogEntry[]; append(count: number): void } {
  const random = seededRandom(seed);
  const log = logOf({ maxEntries, maxBytes });
  const model: LogEntry[] = [];
  const isModelOverLimit = (): boolean =>
    model.length > maxEntries || model.reduce((sum, { data }) => sum + data.length, 0) > maxBytes;

  function append(count: number): void {
    for (let i = 0; i < count; i++) {
      // Mostly small entries, and rarely a large one. The exact sizes are arbitrary.
      const isLarge = randomBelow(random, 200) === 0;
      const size = randomBelow(random, isLarge ? 150_000 : 60);
      const data = String.fromCharCode(randomBelow(random, 256)).repeat(size);
      const position = (model.at(-1)?.position ?? 0) + 1;
      const term = Math.ceil(position / 100);
      model.push({ position, term, data });
      while (model.length > 1 && isModelOverLimit()) model.shift();

      assertEquals(log.append(data, term), position);
      assertEquals(log.firstPosition(), model[0]?.position);
    }
  }
  return { log, model, append };
}

const RETENTIONS: [name: string, retention: Retention][] = [
  ["one entry", { maxEntries: 1 }],
  ["50 entries", { maxEntries: 50 }],
  ["no bytes", { maxBytes: 0 }],
  ["300 kB", { maxBytes: 300_000 }],
  ["5000 entries", { maxEntries: 5000 }],
];

// Each row uses its index as the seed.
for (const [seed, [name, retention]] of RETENTIONS.entries()) {
  Deno.test(`a snapshot of a log that retains ${name} is independent of appends between its pieces`, () => {
    const { log, model, append } = logWithModel(retention, seed);

    // The first snapshot is of the empty log.
    for (let round = 0; round < 4; round++) {
      const entriesAtStart = [...model];

      const snapshot = log.snapshot();
      append(1);
      const pieces: Uint8Array[] = [];
      for (const piece of snapshot) {
        pieces.push(piece);
        append(100);
      }
      append(1000);
      const copy = restore(logOf(retention), pieces);

      assertEquals(allEntries(copy), entriesAtStart);
      assertEquals(copy.lastPosition(), entriesAtStart.at(-1)?.position ?? 0);
      assertEquals(allEntries(log), model);
    }
  });
}

Deno.test("a restored log continues exactly like the original", () => {
  // The long entries of the original reach the limit of bytes first, and the short ones after it that of entries.
  const retention = { maxEntries: 700, maxBytes: 6000 };
  const log = logOf(retention);
  for (let i = 0; i < 3000; i++) log.append(`entry ${i}`, TERM);

  const copy = restore(logOf(retention), log.snapshot());

  for (let i = 0; i < 1000; i++) {
    assertEquals(copy.append(`${i}`, TERM + 1), log.append(`${i}`, TERM + 1));
    assertEquals(copy.firstPosition(), log.firstPosition());
  }
  assertEquals(allEntries(copy), allEntries(log));
});

Deno.test("a truncated snapshot leaves the log unchanged", async (t) => {
  const origin = logOf();
  // Large enough for a snapshot of several pieces.
  for (let i = 0; i < 5; i++) origin.append("x".repeat(40_000), TERM);
  const withoutLastPiece = [...origin.snapshot()].slice(0, -1);
  const log = logOf();
  log.append("old", TERM);

  const error = assertThrows(() => restore(log, withoutLastPiece), RangeError, "the data is truncated");

  await assertWording(t, error.message);
  assertEquals(allEntries(log), [{ position: 1, term: TERM, data: "old" }]);
});

Deno.test("an empty log has nothing to read", () => {
  const log = logOf({ maxEntries: 3 });

  assertEquals(log.read(1), null);
  assertEquals(log.readRange(1), []);
  assertEquals(log.firstPosition(), 1);
  assertEquals(log.lastPosition(), 0);
});

/** A log that has dropped "one", and has "two", "three" and "four" of term 7 at the positions 2, 3 and 4. */
function logOfTwoToFour(): ReplicatedLog {
  const log = logOf({ maxEntries: 3 });
  for (const word of ["one", "two", "three", "four"]) log.append(word, 7);
  return log;
}

Deno.test("a log keeps its positions when it drops an entry", () => {
  const log = logOfTwoToFour();

  assertEquals(log.firstPosition(), 2);
  assertEquals(log.lastPosition(), 4);
});

Deno.test("read() returns the entry at a position", () => {
  assertEquals(logOfTwoToFour().read(4), { position: 4, term: 7, data: "four" });
});

Deno.test("read() returns null for a position that is dropped, unwritten or invalid", () => {
  const log = logOfTwoToFour();

  for (const position of [1, 5, 0, 1.5]) assertEquals(log.read(position), null, `position ${position}`);
});

Deno.test("readRange() skips dropped entries", () => {
  assertEquals(positionsOf(logOfTwoToFour().readRange(1)), [2, 3, 4]);
});

Deno.test("readRange() returns at most `limit` entries", () => {
  assertEquals(positionsOf(logOfTwoToFour().readRange(3, { limit: 1 })), [3]);
});

Deno.test("readRange() stops at `maxBytes`", () => {
  const maxBytes = "two".length + "three".length;

  assertEquals(positionsOf(logOfTwoToFour().readRange(2, { maxBytes })), [2, 3]);
});

Deno.test("readRange() returns one entry even if it exceeds `maxBytes`", () => {
  assertEquals(positionsOf(logOfTwoToFour().readRange(3, { maxBytes: 1 })), [3]);
});

Deno.test("readRange() returns nothing beyond the last position", () => {
  assertEquals(logOfTwoToFour().readRange(5), []);
});
