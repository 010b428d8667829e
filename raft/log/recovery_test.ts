import { assert, assertEquals, assertThrows } from "@std/assert";
import { crc32 } from "node:zlib";
import { dataViewOf, present } from "../../base/mod.ts";
import { storeEntries, TEST_IDENTITY } from "../../tests/kits/raft/file/store_kit.ts";
import { RAFT } from "../../tests/wording/patterns/raft.ts";
import type { LogBatch } from "../ports.ts";
import { CorruptLogError, NewerFormatError } from "./errors.ts";
import { encodeBase, encodeBatch, type LogPosition } from "./record.ts";
import { encodeSegmentHeader, logSegmentName } from "./segment_header.ts";
import { recoverSegments, type SegmentBytes } from "./recovery.ts";

const START: LogPosition = { index: 0, term: 0 };

/** What goes into a segment, one record after the other. */
type Part = LogBatch | { readonly compact: LogPosition } | { readonly reset: LogPosition };

interface TestSegment extends SegmentBytes {
  readonly end: number;
  readonly offsets: readonly number[];
}

/** Builds a segment with a 512-byte header. The records from number `unsyncedFrom` on were not synced. */
function buildSegment(
  sequence: number,
  parts: readonly Part[],
  head: { last?: LogPosition; base?: LogPosition; previousEnd?: number } = {},
  unsyncedFrom = Infinity,
): TestSegment {
  const bytes = new Uint8Array(16 * 1024);
  bytes.set(encodeSegmentHeader({
    identity: TEST_IDENTITY,
    sequence,
    previousEnd: head.previousEnd ?? 0,
    hardState: { term: 1, votedFor: 1, commit: 0 },
    base: head.base ?? START,
    last: head.last ?? START,
  }));
  let end = 512;
  let durable = 512;
  const offsets: number[] = [];
  parts.forEach((part, index) => {
    const position = { sequence, offset: end, durable };
    const record = "compact" in part
      ? encodeBase("compact", part.compact, position)
      : "reset" in part
      ? encodeBase("reset", part.reset, position)
      : encodeBatch(part, position);
    offsets.push(end);
    bytes.set(record, end);
    end += record.length;
    if (index < unsyncedFrom) durable = end;
  });
  return { name: logSegmentName(sequence), sequence, bytes, end, offsets };
}

function batch(first: number, last: number, term: number): LogBatch {
  return { hardState: null, entries: storeEntries(first, last, term) };
}

/** Recovers a log, and formats it as "base| entries", each as index:term. */
function recoveredLog(segments: readonly SegmentBytes[]): string {
  const log = present(recoverSegments(segments), "log");
  const terms = log.entries.map((entry) => `${entry.index}:${entry.term}`);
  return `${log.base.index}:${log.base.term}| ${terms.join(" ")}`;
}

function corruptionIn(segments: readonly SegmentBytes[]): CorruptLogError {
  return assertThrows(() => recoverSegments(segments), CorruptLogError);
}

const REPLAYS: readonly (readonly [string, readonly Part[], string])[] = [
  ["nothing", [], "0:0| "],
  ["appends", [batch(1, 2, 1), batch(3, 3, 2)], "0:0| 1:1 2:1 3:2"],
  ["an overwrite", [batch(1, 3, 1), batch(2, 2, 2)], "0:0| 1:1 2:2"],
  ["an overwrite of all", [batch(1, 3, 1), batch(1, 1, 2)], "0:0| 1:2"],
  ["a compaction", [batch(1, 4, 1), { compact: { index: 3, term: 1 } }], "3:1| 4:1"],
  ["a compaction of all", [batch(1, 4, 1), { compact: { index: 4, term: 1 } }, batch(5, 5, 2)], "4:1| 5:2"],
  [
    "a compaction and an overwrite",
    [batch(1, 4, 1), { compact: { index: 2, term: 1 } }, batch(3, 3, 2)],
    "2:1| 3:2",
  ],
  ["a reset forward", [batch(1, 4, 1), { reset: { index: 9, term: 3 } }, batch(10, 11, 3)], "9:3| 10:3 11:3"],
  ["a reset backward", [batch(1, 4, 1), { reset: { index: 2, term: 2 } }, batch(3, 3, 2)], "2:2| 3:2"],
];

for (const [what, parts, expected] of REPLAYS) {
  Deno.test(`recoverSegments() replays ${what}`, () => {
    assertEquals(recoveredLog([buildSegment(1, parts)]), expected);
  });
}

Deno.test("recoverSegments() returns null if no segment was ever written", () => {
  assertEquals(recoverSegments([]), null);
  const blank = new Uint8Array(4096);
  const only = { name: logSegmentName(1), sequence: 1, bytes: blank };
  assertEquals(recoverSegments([only]), null);
});

Deno.test("recoverSegments() reports a missing segment if only a later, blank one exists", () => {
  const bytes = new Uint8Array(4096);
  const name = logSegmentName(4);
  const error = corruptionIn([{ name: `d/${name}`, sequence: 4, bytes }]);

  assertEquals(error.file, `d/${logSegmentName(3)}`);
});

function twoSegments(): [TestSegment, TestSegment] {
  const first = buildSegment(1, [batch(1, 3, 1), batch(4, 5, 1)]);
  const last = { index: 5, term: 1 };
  const head = { last, previousEnd: first.end };
  return [first, buildSegment(2, [batch(5, 6, 2)], head)];
}

Deno.test("recoverSegments() continues across segments", () => {
  const log = present(recoverSegments(twoSegments()), "log");
  assertEquals(log.entries.map(({ term }) => term), [1, 1, 1, 1, 2, 2]);
  assertEquals(log.segments, [{ sequence: 1, maxIndex: 5 }, { sequence: 2, maxIndex: 6 }]);
});

Deno.test("recoverSegments() names a missing segment", () => {
  const [first, second] = twoSegments();
  assertEquals(corruptionIn([second]).file, logSegmentName(1));

  const third = buildSegment(3, [], { last: { index: 6, term: 2 } });
  assertEquals(corruptionIn([first, third]).file, logSegmentName(2));
});

Deno.test("recoverSegments() tolerates a missing segment only if a compaction or reset covers it", () => {
  const last = { index: 5, term: 1 };
  const compact = { compact: { index: 5, term: 1 } };
  const more = [batch(6, 7, 2), compact];
  assertEquals(recoveredLog([buildSegment(2, more, { last })]), "5:1| 6:2 7:2");

  const reset = [{ reset: { index: 3, term: 2 } }, batch(4, 4, 2)];
  assertEquals(recoveredLog([buildSegment(2, reset, { last })]), "3:2| 4:2");

  const early = [batch(6, 7, 2), { compact: { index: 4, term: 1 } }];
  assertEquals(corruptionIn([buildSegment(2, early, { last })]).file, logSegmentName(1));
});

Deno.test("recoverSegments() skips a segment left by an interrupted compaction", () => {
  const leftover = buildSegment(1, [batch(1, 3, 1)]);
  const last = { index: 5, term: 1 };
  const third = buildSegment(3, [batch(6, 6, 1)], { last, base: last });
  const log = present(recoverSegments([leftover, third]), "log");

  assertEquals(log.leftover, [1]);
  assertEquals(log.base, last);
});

Deno.test("recoverSegments() refuses a segment that ends early while another follows", () => {
  const [first, second] = twoSegments();
  const offset = present(first.offsets[1], "offset");

  first.bytes.fill(0, offset);
  const error = corruptionIn([first, second]);

  assertEquals([error.file, error.offset], [first.name, offset]);
});

Deno.test("recoverSegments() rejects a segment whose end differs from the next segment's header", () => {
  const [first] = twoSegments();
  const last = { index: 5, term: 1 };
  const second = buildSegment(2, [], { last, previousEnd: first.end - 32 });

  assertEquals(corruptionIn([first, second]).file, first.name);
});

Deno.test("recoverSegments() truncates a torn last record, and reports its offset", () => {
  const segment = buildSegment(1, [batch(1, 3, 1), batch(4, 5, 1)]);
  const offset = present(segment.offsets[1], "offset");
  for (const kept of [1, 10, 31, 32, 60, 100]) {
    const bytes = segment.bytes.slice();

    bytes.fill(0, offset + kept);
    const log = present(recoverSegments([{ ...segment, bytes }]), "log");

    assertEquals(log.entries.length, 3);
    assert(log.tail.tornReason !== null);
    assertEquals([log.tail.end, log.tail.durable], [offset, 512]);
    assert(log.tail.usedEnd > offset && log.tail.usedEnd <= offset + kept);
  }
});

Deno.test("recoverSegments() refuses a blank record that a later one proves durable", () => {
  const parts = [batch(1, 1, 1), batch(2, 2, 1), batch(3, 3, 1)];
  const segment = buildSegment(1, parts);
  const [, second, third] = segment.offsets;

  segment.bytes.fill(0, second, third);
  const error = corruptionIn([segment]);

  assertEquals([error.file, error.offset], [segment.name, second]);
});

Deno.test("recoverSegments() truncates unsynced records that reached the disk out of order", () => {
  const hardState = { term: 1, votedFor: 1, commit: 1 };
  const unsynced: LogBatch = { hardState, entries: [] };
  const segment = buildSegment(1, [batch(1, 1, 1), unsynced, batch(2, 2, 1)], {}, 1);
  const [, second, third] = segment.offsets;

  segment.bytes.fill(0, second, third);
  const log = present(recoverSegments([segment]), "log");

  assertEquals(log.entries.length, 1);
  assertEquals(log.tail.end, second);
});

Deno.test("recoverSegments() keeps all records when garbage follows the last one", () => {
  const segment = buildSegment(1, [batch(1, 1, 1)]);

  segment.bytes[segment.end + 5000] = 64;
  const log = present(recoverSegments([segment]), "log");

  assertEquals(log.entries.length, 1);
  assertEquals(log.tail.usedEnd, segment.end + 5001);
  assert(log.tail.tornReason !== null);
});

Deno.test("recoverSegments() refuses a torn header before records that were durable", () => {
  const segment = buildSegment(1, [batch(1, 1, 1)]);
  segment.bytes.fill(0, 0, 512);

  assertEquals(corruptionIn([segment]).offset, 0);
});

Deno.test("recoverSegments() refuses a commit index beyond the log", () => {
  const hardState = { term: 1, votedFor: 1, commit: 4 };
  const error = corruptionIn([buildSegment(1, [{ hardState, entries: storeEntries(1, 3, 1) }])]);

  assert(error.message.includes("up to 4"), error.message);
});

Deno.test("recoverSegments() rejects a gap between entries", () => {
  const segment = buildSegment(1, [batch(1, 1, 1), batch(3, 3, 1)]);
  const secondRecordOffset = 640;

  assertEquals(corruptionIn([segment]).offset, secondRecordOffset);
});

Deno.test("recoverSegments() rejects a segment of another incarnation", () => {
  const [first, second] = twoSegments();
  const bytes = encodeSegmentHeader({
    identity: { ...TEST_IDENTITY, incarnation: 1 },
    sequence: 2,
    previousEnd: first.end,
    hardState: { term: 1, votedFor: 1, commit: 0 },
    base: START,
    last: { index: 5, term: 1 },
  });

  second.bytes.set(bytes);

  assertEquals(corruptionIn([first, second]).file, second.name);
});

Deno.test("recoverSegments() rejects a renamed segment", () => {
  const renamed = { ...buildSegment(1, []), name: logSegmentName(2), sequence: 2 };
  assertEquals(corruptionIn([renamed]).file, logSegmentName(2));
});

Deno.test("recoverSegments() names versions when a newer program wrote a segment", () => {
  const { bytes, name, sequence } = buildSegment(1, [batch(1, 1, 1)]);
  const view = dataViewOf(bytes);

  // Set the header's format version to 9, and fix its checksum.
  view.setUint32(8, 9, true);
  view.setUint32(504, crc32(bytes.subarray(0, 504)), true);
  const run = (): unknown => recoverSegments([{ bytes, name, sequence }]);
  const error = assertThrows(run, NewerFormatError);

  assert(error.message.includes("version 9"), error.message);
  assert(error.message.includes(RAFT.newerFormat), error.message);
});
