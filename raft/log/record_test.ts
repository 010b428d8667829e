import { assert, assertEquals, assertThrows } from "@std/assert";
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

/** Where the records are written: the segment, the offset, and how far the segment was synced. */
const POSITION = { sequence: 3, offset: 544, durable: 512 };
const HARD_STATE: HardState = { term: 2 ** 40 + 5, votedFor: 3, commit: 9 };

/** Puts a record where it belongs in an otherwise empty segment. */
function inSegment(record: Uint8Array, size = 64 * 1024): Uint8Array {
  const bytes = new Uint8Array(size);
  bytes.set(record, POSITION.offset);
  return bytes;
}

function stateAt(bytes: Uint8Array): string {
  return inspectRecord(bytes, dataViewOf(bytes), POSITION.offset, POSITION.sequence).state;
}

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
    const record = encodeBatch(batch, POSITION);
    assertEquals(record.length, batchBytes(batch));
    assertEquals(record.length % 32, 0);

    const bytes = inSegment(record);
    const inspection = inspectRecord(bytes, dataViewOf(bytes), POSITION.offset, POSITION.sequence);
    assert(inspection.state === "record");
    assertEquals(inspection.header.durable, POSITION.durable);
    assertEquals(inspection.header.sizeBytes, record.length);

    const read = decodeBatch(bytes, dataViewOf(bytes), POSITION.offset);
    assertEquals(read.hardState, batch.hardState);

    const plain = (list: LogBatch["entries"]): unknown[] => list.map((entry) => ({ ...entry, data: [...entry.data] }));
    assertEquals(plain(read.entries), plain(batch.entries));
  });

  Deno.test(`any flipped bit in a batch of ${contents} is distinguished from a torn write`, () => {
    const record = encodeBatch(batch, POSITION);
    for (let bit = 0; bit < record.length * 8; bit++) {
      const byte = bit >> 3;

      // These bytes of the header hold nothing and are not read.
      if (byte > 27 && byte < 31) continue;
      const bytes = inSegment(record);
      const at = POSITION.offset + byte;
      bytes[at] = (bytes[at] ?? 0) ^ (1 << (bit & 7));

      assertEquals(stateAt(bytes), "damaged", `bit ${bit}`);
    }
  });

  Deno.test(`a batch of ${contents} that is torn at any byte or sector is not reported as damaged`, () => {
    const record = encodeBatch(batch, POSITION);
    for (let end = 0; end < record.length; end++) {
      const state = stateAt(inSegment(record.subarray(0, end)));
      assert(state === "torn" || state === "blank", `${state} at ${end}`);
    }
    const random = seededRandom(4);
    for (let round = 0; round < 200; round++) {
      const bytes = inSegment(record);
      let sector = 512;
      for (; sector < trailingZerosStart(bytes, 0); sector += 512) {
        if (random.next() < 0.4) bytes.fill(0, sector, sector + 512);
      }
      assert(stateAt(bytes) !== "damaged", `round ${round}`);
    }
  });
}

Deno.test("a torn record that is partly zeroed is not reported as damaged", () => {
  const record = encodeBatch({ hardState: null, entries: [ZEROS] }, POSITION);
  record[record.length - 1] = 0;
  for (let end = 0; end <= record.length; end++) {
    const state = stateAt(inSegment(record.fill(0, 0, end)));
    assert(state === "torn" || state === "blank", `${state} at ${end}`);
  }
});

Deno.test("compact and reset records survive encoding and decoding", () => {
  const base = { index: 2 ** 50 + 1, term: 2 ** 35 };
  for (const kind of ["compact", "reset"] as const) {
    const record = encodeBase(kind, base, POSITION);
    assertEquals(record.length, BASE_RECORD_BYTES);

    const bytes = inSegment(record);
    const inspection = inspectRecord(bytes, dataViewOf(bytes), POSITION.offset, POSITION.sequence);
    assert(inspection.state === "record" && inspection.header.kind === kind);
    assertEquals(decodeBase(dataViewOf(bytes), POSITION.offset), base);
  }
});

Deno.test("a record is valid only at the segment and offset where it was written", () => {
  const record = encodeBase("reset", { index: 1, term: 1 }, POSITION);
  const bytes = new Uint8Array(4096);

  bytes.set(record, POSITION.offset);
  bytes.set(record, 1024);
  const view = dataViewOf(bytes);

  assertEquals(inspectRecord(bytes, view, 1024, POSITION.sequence).state, "damaged");
  assertEquals(inspectRecord(bytes, view, POSITION.offset, POSITION.sequence + 1).state, "damaged");
  assertEquals(inspectRecord(bytes, view, POSITION.offset, POSITION.sequence).state, "record");
});

Deno.test("encodeBatch() refuses an entry over the limit, and a gap", () => {
  const large = { ...storeEntry(1, 1), data: new Uint8Array(MAX_RECORD_ENTRY_BYTES + 1) };
  const batch = { hardState: null, entries: [large] };
  assertThrows(() => encodeBatch(batch, POSITION), RangeError);

  const gap = { hardState: null, entries: [storeEntry(1, 1), storeEntry(3, 1)] };
  assertThrows(() => encodeBatch(gap, POSITION), InvariantError);
});

Deno.test("trailingZerosStart() finds the last byte that is not zero, wherever a view begins", () => {
  for (let start = 0; start < 9; start++) {
    for (const used of [0, 1, 5, 8, 9, 31, 64]) {
      const bytes = new Uint8Array(200).subarray(start, start + 64);
      if (used > 0) bytes[used - 1] = 1;
      assertEquals(trailingZerosStart(bytes, 0), used);
      assertEquals(trailingZerosStart(bytes, 7), Math.max(7, used));
    }
  }
});
