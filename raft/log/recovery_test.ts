// Recovery of the Raft log from the bytes of its segment files.
//
// A segment is a header followed by records, in a file that was preallocated with zeros. The header repeats where the
// previous segment ended. Each record says how far the segment was synced when it was written. A log's base is the
// position after which its entries start: a compaction moves it forward, and a reset also drops all entries.

import { assert, assertEquals, assertGreater, assertStringIncludes, assertThrows } from "@std/assert";
import { crc32 } from "node:zlib";
import { dataViewOf, present } from "../../base/mod.ts";
import { storeEntry, TEST_IDENTITY } from "../../tests/kits/raft/file/store_kit.ts";
import { RAFT } from "../../tests/wording/patterns/raft.ts";
import type { LogBatch } from "../ports.ts";
import { CorruptLogError, NewerFormatError } from "./errors.ts";
import { encodeBase, encodeBatch, type LogPosition, RECORD_ALIGNMENT } from "./record.ts";
import { encodeSegmentHeader, logSegmentName } from "./segment_header.ts";
import { recoverSegments, type SegmentBytes } from "./recovery.ts";

const START: LogPosition = { index: 0, term: 0 };
const HEADER_BYTES = 512;

/** What goes into a segment, one record after the other. */
type Part = LogBatch | { readonly compact: LogPosition } | { readonly reset: LogPosition };

interface TestSegment extends SegmentBytes {
  /** Where the last record ends. */
  readonly end: number;
  /** Where each record starts. */
  readonly offsets: readonly number[];
}

interface SegmentOptions {
  /** The log's last entry when the segment was started. */
  readonly last?: LogPosition;
  readonly base?: LogPosition;
  /** Where the previous segment's last record ends. */
  readonly previousEnd?: number;
  /** How many records were synced. The default is all. */
  readonly syncedRecords?: number;
}

/** A record with the entries at these indexes. */
function batchOfTerm(term: number, indexes: readonly number[]): LogBatch {
  return { hardState: null, entries: indexes.map((index) => storeEntry(index, term)) };
}

/** A log's base, and the indexes and terms of its entries. */
interface Outline {
  readonly base: LogPosition;
  readonly indexes: readonly number[];
  readonly terms: readonly number[];
}

function outlineOf(log: ReturnType<typeof recoverSegments>): Outline {
  const { base, entries } = present(log, "log");
  return { base, indexes: entries.map(({ index }) => index), terms: entries.map(({ term }) => term) };
}

const REPLAYS: readonly { name: string; records: readonly Part[]; expected: Outline }[] = [
  {
    name: "nothing",
    records: [],
    expected: { base: START, indexes: [], terms: [] },
  },
  {
    name: "appends",
    records: [batchOfTerm(1, [1, 2]), batchOfTerm(2, [3])],
    expected: { base: START, indexes: [1, 2, 3], terms: [1, 1, 2] },
  },
  {
    name: "an overwrite",
    records: [batchOfTerm(1, [1, 2, 3]), batchOfTerm(2, [2])],
    expected: { base: START, indexes: [1, 2], terms: [1, 2] },
  },
  {
    name: "an overwrite of all",
    records: [batchOfTerm(1, [1, 2, 3]), batchOfTerm(2, [1])],
    expected: { base: START, indexes: [1], terms: [2] },
  },
  {
    name: "a compaction",
    records: [batchOfTerm(1, [1, 2, 3, 4]), { compact: { index: 3, term: 1 } }],
    expected: { base: { index: 3, term: 1 }, indexes: [4], terms: [1] },
  },
  {
    name: "a compaction of all",
    records: [batchOfTerm(1, [1, 2, 3, 4]), { compact: { index: 4, term: 1 } }, batchOfTerm(2, [5])],
    expected: { base: { index: 4, term: 1 }, indexes: [5], terms: [2] },
  },
  {
    name: "a compaction and an overwrite",
    records: [batchOfTerm(1, [1, 2, 3, 4]), { compact: { index: 2, term: 1 } }, batchOfTerm(2, [3])],
    expected: { base: { index: 2, term: 1 }, indexes: [3], terms: [2] },
  },
  {
    name: "a reset forward",
    records: [batchOfTerm(1, [1, 2, 3, 4]), { reset: { index: 9, term: 3 } }, batchOfTerm(3, [10, 11])],
    expected: { base: { index: 9, term: 3 }, indexes: [10, 11], terms: [3, 3] },
  },
  {
    name: "a reset backward",
    records: [batchOfTerm(1, [1, 2, 3, 4]), { reset: { index: 2, term: 2 } }, batchOfTerm(2, [3])],
    expected: { base: { index: 2, term: 2 }, indexes: [3], terms: [2] },
  },
];

for (const { name, records, expected } of REPLAYS) {
  Deno.test(`recoverSegments() replays ${name}`, () => {
    const log = recoverSegments([buildSegment(1, records)]);

    assertEquals(outlineOf(log), expected);
  });
}

Deno.test("recoverSegments() returns null if there is no segment", () => {
  assertEquals(recoverSegments([]), null);
});

Deno.test("recoverSegments() returns null if the first segment was never written", () => {
  const blank = { name: logSegmentName(1), sequence: 1, bytes: new Uint8Array(4096) };

  assertEquals(recoverSegments([blank]), null);
});

Deno.test("recoverSegments() reports a missing segment if only a later, blank one exists", () => {
  const bytes = new Uint8Array(4096);
  const name = logSegmentName(4);
  const error = assertThrows(() => recoverSegments([{ name: `d/${name}`, sequence: 4, bytes }]), CorruptLogError);

  assertEquals(error.file, `d/${logSegmentName(3)}`);
});

/** Segment 1 has entries 1 to 5 in two records. Segment 2 overwrites entry 5 in term 2, and adds entry 6. */
function twoSegments(): [TestSegment, TestSegment] {
  const first = buildSegment(1, [batchOfTerm(1, [1, 2, 3]), batchOfTerm(1, [4, 5])]);
  const last = { index: 5, term: 1 };
  const head = { last, previousEnd: first.end };
  return [first, buildSegment(2, [batchOfTerm(2, [5, 6])], head)];
}

Deno.test("recoverSegments() continues across segments", () => {
  const log = present(recoverSegments(twoSegments()), "log");

  assertEquals(log.entries.map(({ term }) => term), [1, 1, 1, 1, 2, 2]);
  assertEquals(log.segments, [{ sequence: 1, maxIndex: 5 }, { sequence: 2, maxIndex: 6 }]);
});

Deno.test("recoverSegments() names a missing first segment", () => {
  const [, second] = twoSegments();

  const error = assertThrows(() => recoverSegments([second]), CorruptLogError);

  assertEquals(error.file, logSegmentName(1));
});

Deno.test("recoverSegments() names a segment that is missing between two others", () => {
  const [first] = twoSegments();
  const third = buildSegment(3, [], { last: { index: 6, term: 2 } });

  const error = assertThrows(() => recoverSegments([first, third]), CorruptLogError);

  assertEquals(error.file, logSegmentName(2));
});

Deno.test("recoverSegments() tolerates a missing segment whose entries were all compacted", () => {
  const last = { index: 5, term: 1 };
  const second = buildSegment(2, [batchOfTerm(2, [6, 7]), { compact: last }], { last });

  const log = recoverSegments([second]);

  assertEquals(outlineOf(log), { base: last, indexes: [6, 7], terms: [2, 2] });
});

Deno.test("recoverSegments() tolerates a missing segment before a reset", () => {
  const last = { index: 5, term: 1 };
  const second = buildSegment(2, [{ reset: { index: 3, term: 2 } }, batchOfTerm(2, [4])], { last });

  const log = recoverSegments([second]);

  assertEquals(outlineOf(log), { base: { index: 3, term: 2 }, indexes: [4], terms: [2] });
});

Deno.test("recoverSegments() names a missing segment whose last entry was not compacted", () => {
  const last = { index: 5, term: 1 };
  const second = buildSegment(2, [batchOfTerm(2, [6, 7]), { compact: { index: 4, term: 1 } }], { last });

  const error = assertThrows(() => recoverSegments([second]), CorruptLogError);

  assertEquals(error.file, logSegmentName(1));
});

Deno.test("recoverSegments() skips a segment left by an interrupted compaction", () => {
  // The compaction up to entry 5 has removed segment 2, but not segment 1.
  const leftover = buildSegment(1, [batchOfTerm(1, [1, 2, 3])]);
  const last = { index: 5, term: 1 };
  const third = buildSegment(3, [batchOfTerm(1, [6])], { last, base: last });
  const log = present(recoverSegments([leftover, third]), "log");

  assertEquals(log.leftover, [1]);
  assertEquals(log.base, last);
});

Deno.test("recoverSegments() refuses a segment that ends early while another follows", () => {
  const [first, second] = twoSegments();
  const offset = present(first.offsets[1], "offset");

  first.bytes.fill(0, offset);
  const error = assertThrows(() => recoverSegments([first, second]), CorruptLogError);

  assertEquals(error.file, first.name);
  assertEquals(error.offset, offset);
});

Deno.test("recoverSegments() rejects a segment whose end differs from the next segment's header", () => {
  const [first] = twoSegments();
  const last = { index: 5, term: 1 };
  const second = buildSegment(2, [], { last, previousEnd: first.end - RECORD_ALIGNMENT });

  const error = assertThrows(() => recoverSegments([first, second]), CorruptLogError);

  assertEquals(error.file, first.name);
});

Deno.test("recoverSegments() truncates a torn last record, and reports its offset", () => {
  const segment = buildSegment(1, [batchOfTerm(1, [1, 2, 3]), batchOfTerm(1, [4, 5])]);
  const offset = present(segment.offsets[1], "offset");
  // The write stops within the record's 32-byte header, at its end, or within the entries.
  for (const kept of [1, 10, 31, 32, 60, 100]) {
    const bytes = segment.bytes.slice().fill(0, offset + kept);

    const { entries, tail } = present(recoverSegments([{ ...segment, bytes }]), "log");

    assertEquals(entries.length, 3);
    assert(tail.tornReason !== null);
    assertEquals(tail.end, offset);
    // No intact record says that more than the header was synced.
    assertEquals(tail.durable, HEADER_BYTES);
    // `usedEnd` is where the nonzero bytes end.
    assertGreater(tail.usedEnd, offset);
    assert(tail.usedEnd <= offset + kept);
  }
});

Deno.test("recoverSegments() refuses a blank record that a later one proves durable", () => {
  const parts = [batchOfTerm(1, [1]), batchOfTerm(1, [2]), batchOfTerm(1, [3])];
  // Each record is synced before the next is written, so the third says that the second was on the disk.
  const segment = buildSegment(1, parts);
  const [, second, third] = segment.offsets;

  segment.bytes.fill(0, second, third);
  const error = assertThrows(() => recoverSegments([segment]), CorruptLogError);

  assertEquals(error.file, segment.name);
  assertEquals(error.offset, second);
});

Deno.test("recoverSegments() truncates unsynced records that reached the disk out of order", () => {
  const hardState = { term: 1, votedFor: 1, commit: 1 };
  const unsynced: LogBatch = { hardState, entries: [] };
  const segment = buildSegment(1, [batchOfTerm(1, [1]), unsynced, batchOfTerm(1, [2])], { syncedRecords: 1 });
  const [, second, third] = segment.offsets;

  segment.bytes.fill(0, second, third);
  const log = present(recoverSegments([segment]), "log");

  assertEquals(log.entries.length, 1);
  assertEquals(log.tail.end, second);
});

Deno.test("recoverSegments() keeps all records when garbage follows the last one", () => {
  const segment = buildSegment(1, [batchOfTerm(1, [1])]);
  // Any nonzero byte in the preallocated space will do.
  const garbageAt = segment.end + 5000;
  segment.bytes[garbageAt] = 64;

  const log = present(recoverSegments([segment]), "log");

  assertEquals(log.entries.length, 1);
  assertEquals(log.tail.usedEnd, garbageAt + 1);
  assert(log.tail.tornReason !== null);
});

Deno.test("recoverSegments() refuses a torn header before records that were durable", () => {
  const segment = buildSegment(1, [batchOfTerm(1, [1])]);
  segment.bytes.fill(0, 0, HEADER_BYTES);

  const error = assertThrows(() => recoverSegments([segment]), CorruptLogError);

  assertEquals(error.offset, 0);
});

Deno.test("recoverSegments() refuses a commit index beyond the log", () => {
  const hardState = { term: 1, votedFor: 1, commit: 4 };
  const segment = buildSegment(1, [{ ...batchOfTerm(1, [1, 2, 3]), hardState }]);

  const error = assertThrows(() => recoverSegments([segment]), CorruptLogError);

  assertStringIncludes(error.message, "up to 4");
});

Deno.test("recoverSegments() rejects a gap between entries", () => {
  const segment = buildSegment(1, [batchOfTerm(1, [1]), batchOfTerm(1, [3])]);

  const error = assertThrows(() => recoverSegments([segment]), CorruptLogError);

  assertEquals(error.offset, segment.offsets[1]);
});

Deno.test("recoverSegments() rejects a segment from another incarnation (data directory) of the node", () => {
  const [first, second] = twoSegments();
  const bytes = encodeSegmentHeader({
    identity: { ...TEST_IDENTITY, incarnation: TEST_IDENTITY.incarnation + 1 },
    sequence: 2,
    previousEnd: first.end,
    hardState: { term: 1, votedFor: 1, commit: 0 },
    base: START,
    last: { index: 5, term: 1 },
  });

  second.bytes.set(bytes);

  const error = assertThrows(() => recoverSegments([first, second]), CorruptLogError);

  assertEquals(error.file, second.name);
});

Deno.test("recoverSegments() rejects a renamed segment", () => {
  const renamed = { ...buildSegment(1, []), name: logSegmentName(2), sequence: 2 };

  const error = assertThrows(() => recoverSegments([renamed]), CorruptLogError);

  assertEquals(error.file, logSegmentName(2));
});

/** Overwrites the format version in a segment's header, and fixes the header's checksum. */
function setFormatVersion({ bytes }: SegmentBytes, version: number): void {
  const versionAt = 8;
  const checksumAt = 504;
  dataViewOf(bytes).setUint32(versionAt, version, true);
  dataViewOf(bytes).setUint32(checksumAt, crc32(bytes.subarray(0, checksumAt)), true);
}

Deno.test("recoverSegments() names the format version of a segment that a newer program wrote", () => {
  const segment = buildSegment(1, [batchOfTerm(1, [1])]);
  setFormatVersion(segment, 9);

  const error = assertThrows(() => recoverSegments([segment]), NewerFormatError);

  assertStringIncludes(error.message, "version 9");
  assertStringIncludes(error.message, RAFT.newerFormat);
});

/** Builds segment number `sequence`. */
function buildSegment(sequence: number, parts: readonly Part[], options: SegmentOptions = {}): TestSegment {
  const { last = START, base = START, previousEnd = 0, syncedRecords = Infinity } = options;
  const bytes = new Uint8Array(16 * 1024);
  bytes.set(encodeSegmentHeader({
    identity: TEST_IDENTITY,
    sequence,
    previousEnd,
    hardState: { term: 1, votedFor: 1, commit: 0 },
    base,
    last,
  }));
  let end = HEADER_BYTES;
  let durable = HEADER_BYTES;
  const offsets: number[] = [];
  for (const part of parts) {
    const record = encodePart(part, { sequence, offset: end, durable });
    offsets.push(end);
    bytes.set(record, end);
    end += record.length;
    if (offsets.length <= syncedRecords) durable = end;
  }
  return { name: logSegmentName(sequence), sequence, bytes, end, offsets };
}

function encodePart(part: Part, position: Parameters<typeof encodeBatch>[1]): Uint8Array {
  if ("compact" in part) return encodeBase("compact", part.compact, position);
  if ("reset" in part) return encodeBase("reset", part.reset, position);
  return encodeBatch(part, position);
}
