// Tests the WAL scanner on hand-built WAL with two pages per segment. A record header has 24 bytes. A page header has
// 24 too, or 40 at the start of a segment.

import { assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { flipsToInPlace, withFlips } from "../postgres/in_place.ts";
import { crc32c } from "../../instance/mod.ts";
import { hasOnlyProbes, hasOwnWalPages, WalScanner } from "./wal_records.ts";

const PAGE = 8192;
const SEGMENT = 2 * PAGE;

/** A record of a resource manager, such as 0 (XLOG), 5 (Tablespace) or 10 (Heap). */
function record(manager: number, info: number, body: string): Uint8Array {
  const bytes = Uint8Array.from("\0".repeat(24) + body, (entry) => entry.charCodeAt(0));
  new DataView(bytes.buffer).setUint32(0, bytes.length, true);
  bytes.set([info, manager], 16);
  return bytes;
}

/** A record of the given size that the scanner ignores. */
function filler(bytes: number): Uint8Array {
  return record(10, 0x70, "x".repeat(bytes - 24));
}

const RESTORE_POINT = record(0, 0x70, `\xff\x48timetime${"before".padEnd(64, "\0")}`);

/** Lays records out in two segments, as PostgreSQL does. */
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
        offset += isLong ? 40 : 24;
      }
      if (done === 0) lsns.push(offset);
      bytes[offset++] = byte;
    });
    offset = Math.ceil(offset / 8) * 8;
  }
  return { bytes, lsns };
}

/** Scans the segments that begin at `starts`. Returns the notable records and the LSN of the last record. */
function scan(bytes: Uint8Array, starts: number[], endLsn = Infinity): unknown {
  const scanner = new WalScanner();
  const found = starts.flatMap((lsn) => scanner.scan(bytes.subarray(lsn, lsn + SEGMENT), lsn, endLsn));
  return [found.map(({ kind, text, lsn }) => ({ kind, text, lsn })), scanner.lastRecordLsn()];
}

Deno.test("WalScanner finds a record wherever a page or segment boundary splits it", () => {
  const long = "/d".repeat(200);
  const cases = [
    [RESTORE_POINT, "restore_point", "before"],
    [record(5, 0, "\xfdor\xfcxid.\xff\x07oid./d\0"), "create_tablespace", "/d"],
    [record(5, 0, `\xfe\x95\x01\0\0oid.${long}\0`), "create_tablespace", long],
  ] as const;

  for (const [entry, kind, text] of cases) {
    // The filler leaves `left` bytes before the end of the first page, or of the first segment.
    for (const capacity of [PAGE - 40, SEGMENT - 64]) {
      for (let left = -8; left <= 112; left += 8) {
        const { bytes, lsns } = walOf(filler(capacity - left - 3), entry, filler(30));
        assertEquals(scan(bytes, [0, SEGMENT]), [[{ kind, text, lsn: lsns[1] }], lsns[2]]);
      }
    }
  }
});

Deno.test("a tablespace is moved into the data directory wherever a page or a segment cuts its record", () => {
  const creation = (path: string): Uint8Array => {
    const bytes = record(5, 0, `\xff\x0aoid.${path}\0`);
    new DataView(bytes.buffer).setUint32(
      20,
      crc32c(Uint8Array.of(...bytes.subarray(24), ...bytes.subarray(0, 20))),
      true,
    );
    return bytes;
  };

  for (const capacity of [PAGE - 40, SEGMENT - 64]) {
    for (let left = 0; left <= 48; left += 8) {
      const { bytes } = walOf(filler(capacity - left), creation("/disk"), filler(30));
      const scanner = new WalScanner();
      const first = scanner.scan(bytes.subarray(0, SEGMENT), 0, Infinity);
      // Only a segment that has the checksum must wait for the next.
      assertEquals(scanner.isInNotableRecord(), capacity > PAGE && left > 20 && first.length === 0);
      const flips = [...first, ...scanner.scan(bytes.subarray(SEGMENT), SEGMENT, Infinity)].flatMap((entry) =>
        flipsToInPlace(entry, SEGMENT)
      );
      const changed = [0, SEGMENT].map((lsn) => withFlips(bytes.subarray(lsn, lsn + SEGMENT), lsn, flips));
      assertEquals(
        Buffer.concat(changed).compare(walOf(filler(capacity - left), creation("\0disk"), filler(30)).bytes),
        0,
      );
    }
  }
});

Deno.test("a record without its beginning or its end does not count", () => {
  const { bytes, lsns } = walOf(filler(SEGMENT - 72), RESTORE_POINT, filler(30));
  assertEquals(scan(bytes, [SEGMENT]), [[], lsns[2]]);
  assertEquals(scan(bytes, [0]), [[], lsns[0]]);
  assertEquals(scan(bytes, [0, SEGMENT], SEGMENT + 64), [[], lsns[0]]);
});

Deno.test("WalScanner skips a record that a crash has truncated, and resumes at the next page", () => {
  const { bytes } = walOf(filler(SEGMENT - 96), RESTORE_POINT);
  bytes.set(walOf(filler(200)).bytes.subarray(0, SEGMENT), SEGMENT);

  assertEquals(scan(bytes, [0, SEGMENT]), [[], SEGMENT + 40]);
});

Deno.test("hasOwnWalPages() notices the pages of a recycled file", () => {
  const { bytes } = walOf(filler(SEGMENT));
  assertEquals(hasOwnWalPages(bytes, 0), true);
  assertEquals(hasOwnWalPages(bytes.subarray(96), 96), true);
  assertEquals(hasOwnWalPages(bytes.subarray(96), SEGMENT + 96), false);
});

Deno.test("hasOnlyProbes() is true only for whole records of pgraft's probes and their housekeeping", () => {
  // `operation` is the resource manager in the high byte and the info flags in the low byte.
  const record = (operation: number, xid: number, data = ""): number[] => {
    const bytes = new Uint8Array(Math.ceil((24 + data.length) / 8) * 8);
    const view = new DataView(bytes.buffer);
    view.setUint32(0, 24 + data.length, true);
    view.setUint32(4, xid, true);
    view.setUint16(16, operation, true);
    bytes.set(new TextEncoder().encode(data), 24);
    return [...bytes];
  };
  const message = (prefix: string): number[] => record(0x1500, 7, `${prefix}\0`.padStart(33));
  const probe = [...message("pgraft"), ...record(0x0100, 7)];
  const pageHeader = [0, 0, 1, ...Array(21).fill(0)];
  const cases: [string, number[], number, boolean][] = [
    ["probes and a checkpoint", [...probe, ...record(0x0010, 0), ...probe], 64, true],
    ["across a page", probe.toSpliced(16, 0, ...pageHeader), 8192 - 16, true],
    ["the rest of a record", [...pageHeader, ...probe], 8192, false],
    ["half a record", probe.slice(0, -8), 64, false],
    ["another's message", [...message("tenant"), ...record(0x0100, 7)], 64, false],
    ["the commit of an earlier change", [...probe, ...record(0x0100, 6)], 64, false],
    ["an insert", [...probe, ...record(0x0a00, 8)], 64, false],
  ];

  for (const [name, bytes, startLsn, expected] of cases) {
    assertEquals(hasOnlyProbes(Uint8Array.from(bytes), startLsn), expected, name);
  }
});
