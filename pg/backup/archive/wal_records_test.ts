// Tests the reading of WAL records, on hand-built WAL with two pages per segment. The scanner looks for "notable"
// records: restore points and creations of tablespaces.
//
// The functions at the end of the file build the WAL: `filler(bytes)` is a record of that size that is not notable, and
// `walOf(...records)` lays records out in pages and returns their LSNs.

import { assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { flipsToInPlace, withFlips } from "../postgres/in_place.ts";
import { crc32c } from "../../instance/mod.ts";
import { hasOnlyProbes, hasOwnWalPages, WalScanner } from "./wal_records.ts";

const PAGE = 8192;
const SEGMENT = 2 * PAGE;

const RECORD_HEADER = 24;
const PAGE_HEADER = 24;
/** The header of a segment's first page. */
const LONG_PAGE_HEADER = 40;
/** Records begin at multiples of this. */
const ALIGNMENT = 8;
/** Where the checksum begins in a record's header. */
const CRC_OFFSET = 20;

/** The bytes of records that fit into the first page, and into the first segment. */
const PAGE_CAPACITY = PAGE - LONG_PAGE_HEADER;
const SEGMENT_CAPACITY = PAGE_CAPACITY + PAGE - PAGE_HEADER;

/** PostgreSQL's resource manager and info flags for each type of record. */
const RECORD_TYPES = {
  checkpoint: { manager: 0, info: 0x10 },
  restorePoint: { manager: 0, info: 0x70 },
  commit: { manager: 1, info: 0 },
  createTablespace: { manager: 5, info: 0 },
  insert: { manager: 10, info: 0 },
  inPlaceUpdate: { manager: 10, info: 0x70 },
  logicalMessage: { manager: 21, info: 0 },
};

/** The restore point "before": an eight-byte time, and a name of 64 bytes. */
const RESTORE_POINT = record("restorePoint", { body: mainData(`timetime${"before".padEnd(64, "\0")}`) });
/** Shows that the scanner carries on after a notable record. Its size is arbitrary. */
const LAST_RECORD = filler(30);

/** Scans some segments, by default both. Returns the notable records, and the LSN of the last whole record. */
function scan(wal: Uint8Array, { segments = [0, 1], endLsn = Infinity } = {}): { found: unknown[]; lastLsn: unknown } {
  const scanner = new WalScanner();
  const starts = segments.map((segment) => segment * SEGMENT);
  const found = starts.flatMap((lsn) => scanner.scan(wal.subarray(lsn, lsn + SEGMENT), lsn, endLsn));
  return { found: found.map(({ kind, text, lsn }) => ({ kind, text, lsn })), lastLsn: scanner.lastRecordLsn() };
}

const LONG_PATH = "/d".repeat(200);
/** The optional headers with a replication origin and a top-level transaction ID. */
const ORIGIN_AND_XID = "\xfdor\xfcxid.";
const NOTABLE_RECORDS = [
  { name: "a restore point", entry: RESTORE_POINT, kind: "restore_point", text: "before" },
  {
    name: "a tablespace after optional headers",
    entry: createTablespace("/d", { extraHeaders: ORIGIN_AND_XID }),
    kind: "create_tablespace",
    text: "/d",
  },
  {
    name: "a tablespace with a long path",
    entry: createTablespace(LONG_PATH),
    kind: "create_tablespace",
    text: LONG_PATH,
  },
];

for (const { name, entry, kind, text } of NOTABLE_RECORDS) {
  Deno.test(`WalScanner finds ${name} wherever a page or segment boundary splits its record`, () => {
    // The filler ends short of a multiple of `ALIGNMENT`, so the scanner must skip padding too.
    const padding = 3;

    for (const capacity of [PAGE_CAPACITY, SEGMENT_CAPACITY]) {
      // From just after the boundary, to where a whole restore point fits before it.
      for (let bytesBeforeBoundary = -8; bytesBeforeBoundary <= 112; bytesBeforeBoundary += ALIGNMENT) {
        const { bytes, lsns: [, lsn, lastLsn] } = walOf(
          filler(capacity - bytesBeforeBoundary - padding),
          entry,
          LAST_RECORD,
        );

        assertEquals(scan(bytes), { found: [{ kind, text, lsn }], lastLsn });
      }
    }
  });
}

/** From where a tablespace's record begins at the boundary, to where it fits before it. */
const BYTES_BEFORE_BOUNDARY = [0, 8, 16, 24, 32, 40, 48];

/** Rewrites the WAL as a restore does, so that its tablespaces are created inside the data directory. */
function withTablespacesInPlace(wal: Uint8Array): Buffer {
  const scanner = new WalScanner();
  const segments = [0, SEGMENT].map((lsn) => ({ lsn, bytes: wal.subarray(lsn, lsn + SEGMENT) }));
  const found = segments.flatMap(({ lsn, bytes }) => scanner.scan(bytes, lsn, Infinity));
  const flips = found.flatMap((entry) => flipsToInPlace(entry, SEGMENT));
  return Buffer.concat(segments.map(({ lsn, bytes }) => withFlips(bytes, lsn, flips)));
}

Deno.test("a tablespace is moved into the data directory wherever a page or segment boundary splits its record", () => {
  for (const capacity of [PAGE_CAPACITY, SEGMENT_CAPACITY]) {
    for (const bytesBeforeBoundary of BYTES_BEFORE_BOUNDARY) {
      const before = filler(capacity - bytesBeforeBoundary);
      const original = walOf(before, createTablespace("/disk"), LAST_RECORD);
      // An empty path means an in-place tablespace.
      const expected = walOf(before, createTablespace("\0disk"), LAST_RECORD);

      assertEquals(withTablespacesInPlace(original.bytes).compare(expected.bytes), 0);
    }
  }
});

/** Whether the scanner waits for the rest of a tablespace's record that begins after `offset` bytes. */
function waitsForSecondSegment(offset: number): boolean {
  const { bytes } = walOf(filler(offset), createTablespace("/disk"), LAST_RECORD);
  const scanner = new WalScanner();
  scanner.scan(bytes.subarray(0, SEGMENT), 0, Infinity);
  return scanner.isInNotableRecord();
}

Deno.test("WalScanner waits for the next segment only if this one has the checksum of an unfinished record", () => {
  const waiting = BYTES_BEFORE_BOUNDARY.filter((bytes) => waitsForSecondSegment(SEGMENT_CAPACITY - bytes));

  // The checksum ends at byte 24 of the record, and the record at byte 36.
  assertEquals(waiting, [24, 32]);
});

Deno.test("WalScanner does not wait for the next segment if only a page boundary splits a record", () => {
  const waiting = BYTES_BEFORE_BOUNDARY.filter((bytes) => waitsForSecondSegment(PAGE_CAPACITY - bytes));

  assertEquals(waiting, []);
});

/** The restore point has its first 8 bytes in the first segment. */
const SPLIT_RESTORE_POINT = walOf(filler(SEGMENT_CAPACITY - 8), RESTORE_POINT, LAST_RECORD);

Deno.test("WalScanner ignores a record whose beginning it has not seen", () => {
  const { bytes, lsns } = SPLIT_RESTORE_POINT;

  assertEquals(scan(bytes, { segments: [1] }), { found: [], lastLsn: lsns.at(-1) });
});

Deno.test("WalScanner ignores a record whose end it has not seen", () => {
  const { bytes, lsns: [fillerLsn] } = SPLIT_RESTORE_POINT;
  // Its record has 98 bytes, of which 90 follow the header of the second segment.
  const withinRestorePoint = SEGMENT + 64;

  assertEquals(scan(bytes, { segments: [0] }), { found: [], lastLsn: fillerLsn });
  assertEquals(scan(bytes, { endLsn: withinRestorePoint }), { found: [], lastLsn: fillerLsn });
});

Deno.test("WalScanner skips a record that a crash has truncated, and resumes at the next page", () => {
  // The restore point begins in the first segment, but the second starts with a new record instead of its rest.
  const { bytes } = walOf(filler(SEGMENT_CAPACITY - 32), RESTORE_POINT);
  const segmentAfterCrash = walOf(filler(200)).bytes.subarray(0, SEGMENT);
  bytes.set(segmentAfterCrash, SEGMENT);

  assertEquals(scan(bytes), { found: [], lastLsn: SEGMENT + LONG_PAGE_HEADER });
});

/** An arbitrary position after the header of the first page. */
const MID_PAGE_LSN = 96;

Deno.test("hasOwnWalPages() accepts pages at the address in their headers", () => {
  const { bytes } = walOf(filler(SEGMENT));

  assertEquals(hasOwnWalPages(bytes, 0), true);
  assertEquals(hasOwnWalPages(bytes.subarray(MID_PAGE_LSN), MID_PAGE_LSN), true);
});

Deno.test("hasOwnWalPages() notices the pages of a recycled file", () => {
  const { bytes } = walOf(filler(SEGMENT));

  // The pages are read as those of the next segment, but still have their old addresses.
  assertEquals(hasOwnWalPages(bytes.subarray(MID_PAGE_LSN), SEGMENT + MID_PAGE_LSN), false);
});

/** Joins records within one page, with their padding. */
function joined(...records: Uint8Array[]): number[] {
  return records.flatMap((bytes) => [...bytes, ...new Uint8Array((ALIGNMENT - bytes.length % ALIGNMENT) % ALIGNMENT)]);
}

/** A transaction that only emits a logical message. The prefix ends the record, after fields that are not read. */
function messageTransaction(prefix: string): number[] {
  return joined(record("logicalMessage", { xid: 7, body: `${prefix}\0`.padStart(33) }), record("commit", { xid: 7 }));
}

/** A probe is the transaction by which pgraft checks that the primary can commit. */
const PROBE = messageTransaction("pgraft");
/** A page header whose xlp_info says that it continues a record. */
const CONTINUATION_HEADER = [...new Uint8Array(PAGE_HEADER).with(2, 1)];

const PROBE_CASES = [
  { name: "accepts probes and a checkpoint", wal: [...PROBE, ...record("checkpoint"), ...PROBE], expected: true },
  {
    name: "accepts a probe across two pages",
    wal: PROBE.toSpliced(16, 0, ...CONTINUATION_HEADER),
    lsn: PAGE - 16,
    expected: true,
  },
  {
    name: "rejects the rest of an earlier record",
    wal: [...CONTINUATION_HEADER, ...PROBE],
    lsn: PAGE,
    expected: false,
  },
  { name: "rejects a truncated record", wal: PROBE.slice(0, -ALIGNMENT), expected: false },
  { name: "rejects an application's message", wal: messageTransaction("tenant"), expected: false },
  {
    name: "rejects the commit of another transaction",
    wal: [...PROBE, ...record("commit", { xid: 6 })],
    expected: false,
  },
  { name: "rejects an insert", wal: [...PROBE, ...record("insert", { xid: 8 })], expected: false },
];

// `lsn` is where the WAL begins. By default, that is far from the end of a page.
for (const { name, wal, lsn = 64, expected } of PROBE_CASES) {
  Deno.test(`hasOnlyProbes() ${name}`, () => {
    assertEquals(hasOnlyProbes(Uint8Array.from(wal), lsn), expected);
  });
}

/** Builds a record, with one character of `body` per byte. */
function record(type: keyof typeof RECORD_TYPES, { body = "", xid = 0 } = {}): Uint8Array {
  const bytes = Uint8Array.from("\0".repeat(RECORD_HEADER) + body, (character) => character.charCodeAt(0));
  const view = new DataView(bytes.buffer);
  // xl_tot_len, xl_xid, xl_info and xl_rmid.
  view.setUint32(0, bytes.length, true);
  view.setUint32(4, xid, true);
  view.setUint8(16, RECORD_TYPES[type].info);
  view.setUint8(17, RECORD_TYPES[type].manager);
  return bytes;
}

/** Prefixes a record's main data with its length, in PostgreSQL's short or long form. */
function mainData(data: string): string {
  const { length } = data;
  return String.fromCharCode(...length < 256 ? [0xff, length] : [0xfe, length % 256, length >> 8, 0, 0]) + data;
}

/** A record of the given size that the scanner ignores, although it has the info flags of a restore point. */
function filler(bytes: number): Uint8Array {
  return record("inPlaceUpdate", { body: "x".repeat(bytes - RECORD_HEADER) });
}

/** A record with a valid checksum. "oid." stands for the tablespace's four-byte OID. */
function createTablespace(path: string, { extraHeaders = "" } = {}): Uint8Array {
  const bytes = record("createTablespace", { body: extraHeaders + mainData(`oid.${path}\0`) });
  const checksum = crc32c(Uint8Array.of(...bytes.subarray(RECORD_HEADER), ...bytes.subarray(0, CRC_OFFSET)));
  new DataView(bytes.buffer).setUint32(CRC_OFFSET, checksum, true);
  return bytes;
}

/** Lays records out in two segments, as PostgreSQL does. Also returns where each begins. */
function walOf(...records: Uint8Array[]): { bytes: Uint8Array; lsns: number[] } {
  const bytes = new Uint8Array(2 * SEGMENT);
  const view = new DataView(bytes.buffer);
  const lsns: number[] = [];
  let offset = 0;
  for (const entry of records) {
    entry.forEach((byte, done) => {
      if (offset % PAGE === 0) {
        const isLong = offset % SEGMENT === 0;
        // xlp_info, xlp_pageaddr and xlp_rem_len.
        view.setUint16(offset + 2, (isLong ? 2 : 0) + Math.sign(done), true);
        view.setUint32(offset + 8, offset, true);
        view.setUint32(offset + 16, done && entry.length - done, true);
        offset += isLong ? LONG_PAGE_HEADER : PAGE_HEADER;
      }
      if (done === 0) lsns.push(offset);
      bytes[offset++] = byte;
    });
    offset = Math.ceil(offset / ALIGNMENT) * ALIGNMENT;
  }
  return { bytes, lsns };
}
