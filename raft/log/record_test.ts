// The records of the Raft log's segment files. A batch record holds entries and a hard state (term, vote and commit
// index). A compact or reset record holds the log's new base, the position after which it starts.
//
// Segments are preallocated with zeros. Recovery must tell a "torn" record, whose write was interrupted and which can
// be dropped, from a "damaged" one, which was complete and may have been acknowledged. A place at which
// nothing was written is "blank".

import { assert, assertEquals, assertNotEquals, assertThrows } from "@std/assert";
import { dataViewOf, InvariantError, seededRandom } from "../../base/mod.ts";
import { storeEntries, storeEntry } from "../../tests/kits/raft/file/store_kit.ts";
import type { HardState } from "../core/mod.ts";
import type { LogBatch } from "../ports.ts";
import { trailingZerosStart } from "./format.ts";
import {
  BASE_RECORD_BYTES,
  batchBytes,
  decodeBase,
  decodeBatch,
  encodeBase,
  encodeBatch,
  inspectRecord,
  MAX_RECORD_ENTRY_BYTES,
} from "./record.ts";

/** An arbitrary place for the records: the segment's number, the offset, and how far the segment was synced. */
const POSITION = { sequence: 3, offset: 544, durable: 512 };
/** Here and below, large numbers check that no field is cut to 32 bits. */
const HARD_STATE: HardState = { term: 2 ** 40 + 5, votedFor: 3, commit: 9 };
const SECTOR_BYTES = 512;
const RECORD_ALIGNMENT = 32;
/** These bytes of a record's header hold nothing, and are not read. */
const UNUSED_HEADER_BYTES = [28, 29, 30];

/** Puts a record where it belongs in an otherwise empty segment. */
function inSegment(record: Uint8Array, size = 64 * 1024): Uint8Array {
  const bytes = new Uint8Array(size);
  bytes.set(record, POSITION.offset);
  return bytes;
}

/** What `inspectRecord()` finds at a position of a segment. */
function stateAt(segment: Uint8Array, { offset, sequence }: typeof POSITION): string {
  return inspectRecord(segment, dataViewOf(segment), offset, sequence).state;
}

/** Turns the entries' data into arrays, so that the kind of byte array does not matter to a comparison. */
function comparable(entries: LogBatch["entries"]): unknown[] {
  return entries.map((entry) => ({ ...entry, data: [...entry.data] }));
}

// The builders take (index, term, bytes) and (first index, last index, term, bytes).
const ZEROS = { ...storeEntry(7, 2), data: new Uint8Array(3000) };
const BATCHES: readonly (readonly [string, LogBatch])[] = [
  ["only a hard state", { hardState: HARD_STATE, entries: [] }],
  ["nothing", { hardState: null, entries: [] }],
  ["one entry", { hardState: null, entries: [storeEntry(1, 1)] }],
  ["an empty entry", { hardState: null, entries: [storeEntry(1, 1, 0)] }],
  ["all kinds", {
    hardState: HARD_STATE,
    entries: [
      { ...storeEntry(2 ** 45, 5), kind: "noop" },
      { ...storeEntry(2 ** 45 + 1, 2 ** 33), kind: "configuration" },
      storeEntry(2 ** 45 + 2, 2 ** 33, 1000),
    ],
  }],
  ["zeros", { hardState: null, entries: [ZEROS, storeEntry(8, 2)] }],
  ["many entries", { hardState: HARD_STATE, entries: storeEntries(5, 90, 4, 33) }],
];

for (const [contents, batch] of BATCHES) {
  Deno.test(`a batch of ${contents} survives encoding and decoding`, () => {
    const segment = inSegment(encodeBatch(batch, POSITION));

    const decoded = decodeBatch(segment, dataViewOf(segment), POSITION.offset);

    assertEquals(decoded.hardState, batch.hardState);
    assertEquals(comparable(decoded.entries), comparable(batch.entries));
  });

  Deno.test(`a batch of ${contents} has the aligned size that batchBytes() predicts`, () => {
    const record = encodeBatch(batch, POSITION);

    assertEquals(record.length, batchBytes(batch));
    assertEquals(record.length % RECORD_ALIGNMENT, 0);
  });

  Deno.test(`inspectRecord() reads the header of a batch of ${contents}`, () => {
    const record = encodeBatch(batch, POSITION);
    const segment = inSegment(record);

    const inspection = inspectRecord(segment, dataViewOf(segment), POSITION.offset, POSITION.sequence);

    assert(inspection.state === "record");
    assertEquals(inspection.header.durable, POSITION.durable);
    assertEquals(inspection.header.sizeBytes, record.length);
  });

  Deno.test(`any flipped bit in a batch of ${contents} is reported as damage`, () => {
    const record = encodeBatch(batch, POSITION);

    for (const [at, byte] of record.entries()) {
      if (UNUSED_HEADER_BYTES.includes(at)) continue;
      for (let bit = 0; bit < 8; bit++) {
        const flipped = record.with(at, byte ^ (1 << bit));

        assertEquals(stateAt(inSegment(flipped), POSITION), "damaged", `byte ${at}, bit ${bit}`);
      }
    }
  });

  Deno.test(`a batch of ${contents} that is cut off at any byte is not reported as damaged`, () => {
    const record = encodeBatch(batch, POSITION);

    for (let end = 0; end < record.length; end++) {
      const state = stateAt(inSegment(record.subarray(0, end)), POSITION);

      assert(state === "torn" || state === "blank", `${state} at ${end}`);
    }
  });

  Deno.test(`a batch of ${contents} that lacks random sectors is not reported as damaged`, () => {
    const record = encodeBatch(batch, POSITION);
    const random = seededRandom(4);

    for (let round = 0; round < 200; round++) {
      const segment = inSegment(record);
      // A sector that did not reach the disk still has its zeros.
      for (let start = SECTOR_BYTES; start < trailingZerosStart(segment, 0); start += SECTOR_BYTES) {
        if (random.next() < 0.4) segment.fill(0, start, start + SECTOR_BYTES);
      }

      assertNotEquals(stateAt(segment, POSITION), "damaged", `round ${round}`);
    }
  });
}

Deno.test("a torn record whose beginning is zeroed is not reported as damaged", () => {
  const record = encodeBatch({ hardState: null, entries: [ZEROS] }, POSITION);
  // The last byte was never written.
  record[record.length - 1] = 0;

  for (let end = 0; end <= record.length; end++) {
    record.fill(0, 0, end);
    const state = stateAt(inSegment(record), POSITION);

    assert(state === "torn" || state === "blank", `${state} at ${end}`);
  }
});

for (const kind of ["compact", "reset"] as const) {
  Deno.test(`a ${kind} record survives encoding and decoding`, () => {
    const base = { index: 2 ** 50 + 1, term: 2 ** 35 };

    const record = encodeBase(kind, base, POSITION);
    const segment = inSegment(record);
    const inspection = inspectRecord(segment, dataViewOf(segment), POSITION.offset, POSITION.sequence);

    assertEquals(record.length, BASE_RECORD_BYTES);
    assert(inspection.state === "record");
    assertEquals(inspection.header.kind, kind);
    assertEquals(decodeBase(dataViewOf(segment), POSITION.offset), base);
  });
}

Deno.test("a record is valid only at the segment and offset where it was written", () => {
  const record = encodeBase("reset", { index: 1, term: 1 }, POSITION);
  const otherOffset = { ...POSITION, offset: 1024 };
  const otherSegment = { ...POSITION, sequence: POSITION.sequence + 1 };
  const segment = inSegment(record, 4096);
  segment.set(record, otherOffset.offset);

  assertEquals(stateAt(segment, POSITION), "record");
  assertEquals(stateAt(segment, otherOffset), "damaged");
  assertEquals(stateAt(segment, otherSegment), "damaged");
});

Deno.test("encodeBatch() refuses an entry over the limit", () => {
  const large = { ...storeEntry(1, 1), data: new Uint8Array(MAX_RECORD_ENTRY_BYTES + 1) };

  assertThrows(() => encodeBatch({ hardState: null, entries: [large] }, POSITION), RangeError);
});

Deno.test("encodeBatch() refuses a gap between entries", () => {
  const entries = [storeEntry(1, 1), storeEntry(3, 1)];

  assertThrows(() => encodeBatch({ hardState: null, entries }, POSITION), InvariantError);
});

Deno.test("trailingZerosStart() finds the end of the nonzero bytes, however a view is aligned", () => {
  for (let alignment = 0; alignment <= 8; alignment++) {
    for (const used of [0, 1, 5, 8, 9, 31, 64]) {
      const bytes = new Uint8Array(200).subarray(alignment, alignment + 64);
      if (used > 0) bytes[used - 1] = 1;

      assertEquals(trailingZerosStart(bytes, 0), used);
      const searchStopsAt = 7;
      assertEquals(trailingZerosStart(bytes, searchStopsAt), Math.max(searchStopsAt, used));
    }
  }
});
