// Tests the Raft log in memory. Its base is the last entry that was compacted away, of which only the index and the
// term remain. `savedIndex` is the last entry that was handed to the disk, and `stableIndex` the last that is durable.
// `testEntry(index, term)` builds an entry.

import { assertEquals, assertThrows } from "@std/assert";
import { InvariantError } from "../../base/mod.ts";
import { testEntry } from "../../tests/kits/raft/core/fixtures.ts";
import {
  appendNew,
  appendToLog,
  clearLog,
  conflictByTerm,
  createLog,
  dropLogPrefix,
  ENTRY_OVERHEAD_BYTES,
  entryAt,
  isUpToDate,
  lastIndex,
  lastTerm,
  type Log,
  sliceLog,
  termAt,
  truncateLog,
} from "./log.ts";

const DATA_BYTES = 10;
const ENTRY_BYTES = ENTRY_OVERHEAD_BYTES + DATA_BYTES;
const BASE_INDEX = 3;

/**
 * A durable log:
 *
 *     index  3 (base)  4  5  6  7  8  9
 *     term   1         2  2  3  3  5  5
 */
function sample(): Log {
  const terms = [2, 2, 3, 3, 5, 5];
  return createLog(BASE_INDEX, 1, terms.map((term, i) => testEntry(BASE_INDEX + 1 + i, term, DATA_BYTES)));
}

/** The indexes that `sliceLog()` returns for the sample log. The default limits are too high to matter. */
function slice(
  { from, maxEntries = 9, maxBytes = 9999 }: { from: number; maxEntries?: number; maxBytes?: number },
): number[] {
  return sliceLog(sample(), from, maxEntries, maxBytes).map(({ index }) => index);
}

Deno.test("termAt() returns the terms from the base to the last entry", () => {
  assertEquals(termAt(sample(), BASE_INDEX), 1);
  assertEquals(termAt(sample(), 4), 2);
  assertEquals(termAt(sample(), 9), 5);
});

Deno.test("termAt() returns null outside the log", () => {
  assertEquals(termAt(sample(), BASE_INDEX - 1), null);
  assertEquals(termAt(sample(), 10), null);
});

Deno.test("lastIndex() and lastTerm() describe the last entry", () => {
  assertEquals(lastIndex(sample()), 9);
  assertEquals(lastTerm(sample()), 5);
});

Deno.test("lastIndex() and lastTerm() describe the base of an empty log", () => {
  const log = createLog(BASE_INDEX, 1, []);

  assertEquals(lastIndex(log), BASE_INDEX);
  assertEquals(lastTerm(log), 1);
});

Deno.test("entryAt() throws for an entry that the log does not hold", () => {
  assertThrows(() => entryAt(sample(), BASE_INDEX), InvariantError);
  assertThrows(() => entryAt(sample(), 10), InvariantError);
});

Deno.test("sliceLog() returns the entries from an index to the end", () => {
  assertEquals(slice({ from: 4 }), [4, 5, 6, 7, 8, 9]);
  assertEquals(slice({ from: 10 }), []);
});

Deno.test("sliceLog() stops at the limit of entries", () => {
  assertEquals(slice({ from: 4, maxEntries: 2 }), [4, 5]);
});

Deno.test("sliceLog() stops at the limit of bytes", () => {
  assertEquals(slice({ from: 4, maxBytes: 2 * ENTRY_BYTES }), [4, 5]);
  assertEquals(slice({ from: 4, maxBytes: 3 * ENTRY_BYTES - 1 }), [4, 5]);
});

Deno.test("sliceLog() returns one entry even if that exceeds the limit of bytes", () => {
  assertEquals(slice({ from: 8, maxBytes: 1 }), [8]);
});

Deno.test("sliceLog() throws for a compacted entry", () => {
  assertThrows(() => slice({ from: BASE_INDEX }), InvariantError);
});

Deno.test("appendToLog() throws for any index but the next", () => {
  assertThrows(() => appendToLog(sample(), testEntry(11, 5)), InvariantError);
  assertThrows(() => appendToLog(sample(), testEntry(9, 5)), InvariantError);
});

Deno.test("appendToLog() throws for a lower term than the last entry's", () => {
  assertThrows(() => appendToLog(sample(), testEntry(10, 4)), InvariantError);
});

Deno.test("appendNew() adds an unsaved entry at the next index", () => {
  const log = sample();
  const term = 6;

  const entry = appendNew(log, term, "noop", new Uint8Array());

  assertEquals(entry.index, 10);
  assertEquals(log.savedIndex, 9);
  assertEquals(log.stableIndex, 9);
});

Deno.test("truncateLog() removes the entries from an index on", () => {
  for (const from of [4, 7, 9, 10]) {
    const log = sample();

    truncateLog(log, from);

    const lastKept = from - 1;
    assertEquals(lastIndex(log), lastKept);
    assertEquals(log.savedIndex, lastKept);
    assertEquals(log.stableIndex, lastKept);
    assertEquals(log.sizeBytes, (lastKept - BASE_INDEX) * ENTRY_BYTES);
  }
});

Deno.test("truncateLog() throws for the base", () => {
  assertThrows(() => truncateLog(sample(), BASE_INDEX), InvariantError);
});

Deno.test("dropLogPrefix() makes the last dropped entry the base", () => {
  for (const { index, term } of [{ index: 4, term: 2 }, { index: 7, term: 3 }, { index: 9, term: 5 }]) {
    const log = sample();

    dropLogPrefix(log, index);

    assertEquals(log.baseIndex, index);
    assertEquals(log.baseTerm, term);
    assertEquals(lastIndex(log), 9);
    assertEquals(log.sizeBytes, (9 - index) * ENTRY_BYTES);
  }
});

Deno.test("dropLogPrefix() changes nothing for an index that is already compacted", () => {
  for (const index of [BASE_INDEX - 1, BASE_INDEX]) {
    const log = sample();

    dropLogPrefix(log, index);

    assertEquals(log, sample());
  }
});

Deno.test("dropLogPrefix() throws for an entry that is not durable", () => {
  const log = sample();
  appendToLog(log, testEntry(10, 5));

  assertThrows(() => dropLogPrefix(log, 10), InvariantError);
});

Deno.test("clearLog() leaves a durable, empty log behind the snapshot", () => {
  const log = sample();
  appendToLog(log, testEntry(10, 5));
  const snapshot = { index: 7, term: 4 };

  clearLog(log, snapshot.index, snapshot.term);

  assertEquals(log.baseIndex, snapshot.index);
  assertEquals(log.baseTerm, snapshot.term);
  assertEquals(log.savedIndex, snapshot.index);
  assertEquals(log.stableIndex, snapshot.index);
  assertEquals(log.sizeBytes, 0);
});

Deno.test("isUpToDate() prefers the later last term, whatever the length", () => {
  // Each case is the last entry of another log (Raft paper, section 5.4.1). The sample ends at index 9 of term 5.
  const cases = [
    { index: 1, term: 6, expected: true },
    { index: 99, term: 4, expected: false },
  ];

  for (const { index, term, expected } of cases) {
    assertEquals(isUpToDate(sample(), index, term), expected, `index ${index} of term ${term}`);
  }
});

Deno.test("isUpToDate() compares lengths if the last terms are equal", () => {
  const cases = [
    { index: 8, term: 5, expected: false },
    { index: 9, term: 5, expected: true },
    { index: 10, term: 5, expected: true },
  ];

  for (const { index, term, expected } of cases) {
    assertEquals(isUpToDate(sample(), index, term), expected, `index ${index} of term ${term}`);
  }
});

Deno.test("conflictByTerm() finds the last entry up to an index whose term is not above the given one", () => {
  // In the sample, term 2 ends at index 5, term 3 at index 7, and term 5 at index 9.
  const cases = [
    { index: 9, term: 5, expected: 9 },
    { index: 9, term: 4, expected: 7 },
    { index: 9, term: 3, expected: 7 },
    { index: 8, term: 2, expected: 5 },
    { index: 9, term: 1, expected: BASE_INDEX },
  ];

  for (const { index, term, expected } of cases) {
    assertEquals(conflictByTerm(sample(), index, term), expected, `index ${index} of term ${term}`);
  }
});

Deno.test("conflictByTerm() stays between the base and the last entry", () => {
  const cases = [
    { index: 9, term: 0, expected: BASE_INDEX },
    { index: 1, term: 9, expected: BASE_INDEX },
    { index: 99, term: 9, expected: 9 },
  ];

  for (const { index, term, expected } of cases) {
    assertEquals(conflictByTerm(sample(), index, term), expected, `index ${index} of term ${term}`);
  }
});
