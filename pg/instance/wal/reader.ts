/**
 * Reads the records in `pg_wal` as PostgreSQL's recovery would, so that the end of WAL is known without a query.
 *
 * WAL has no end marker, and recycled segments contain old data. Valid WAL therefore ends at the first page with a
 * wrong address, or the first record with a wrong checksum or a wrong link to its predecessor.
 *
 * A record may span pages, and the next page's header then says how many of its bytes remain. After the first page:
 *
 *     | page header | record A | record B ... | page header | ... rest of B | record C |
 *                   ^          ^              ^
 *         #previousLsn         #endLsn        #nextLsn
 *
 * @module
 */
import { join } from "node:path";
import { dataViewOf, type Lsn, readFully } from "../../../base/mod.ts";
import { extendCrc32c } from "../host/crc32c.ts";
import { listWalFiles, SEGMENT_FILE_NAME, segmentOf, walSegmentName } from "./file_names.ts";
import { RECORD_HEADER_BYTES, RECORD_OFFSETS } from "./record_layout.ts";

const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
/** Field offsets in XLogPageHeaderData. */
const PAGE_OFFSETS = { flags: 2, address: 8, continuedBytes: 16 };
/** XLP_FIRST_IS_CONTRECORD, XLP_LONG_HEADER and XLP_FIRST_IS_OVERWRITE_CONTRECORD. */
const PAGE_FLAGS = { continues: 1, longHeader: 2, overwritesRecord: 8 };
/** Records start at multiples of eight bytes. */
const ALIGNMENT_MASK = 7;
/** The bits of xl_info that belong to the resource manager. */
const OPERATION_MASK = 0xf0;

/** How much of a record's beginning a visitor sees, by default. */
const HEAD_BYTES = 80;

/** The record that ends a segment early. */
const SWITCH = { manager: 0, operation: 0x40 };

/** Most reads find the end within the first two pages, so the size of a read starts small and doubles. */
const READ_BYTES = { first: 2 * PAGE_BYTES, max: 1 << 20 };

/** A complete record with a valid checksum. */
export interface WalRecord {
  /** Where the record before it begins. */
  readonly previousLsn: Lsn;
  readonly endLsn: Lsn;
  readonly bytes: number;
  readonly xid: number;
  /** The ID of the resource manager, which defines the meaning of `operation`. */
  readonly manager: number;
  readonly operation: number;
  /** Its first bytes; valid only during the visit. */
  readonly head: Uint8Array;
}

/** A data directory, or a function that returns a segment by its number, and null after the last. */
export type WalSource = string | ((segment: number) => Promise<Uint8Array | null>);

/**
 * Reads forward from the start of a record. After reaching the end, a later `read()` continues with newly written WAL.
 */
export class WalReader {
  /** The end of the last valid record. */
  #endLsn: Lsn;
  /** The start of the last valid record; null before the first. */
  #previousLsn: Lsn | null = null;
  /** The read position. It may be inside a record that spans pages. */
  #nextLsn: Lsn;

  // The record being read. `#remainingBytes` is 0 between records.
  #recordLsn: Lsn = 0;
  #consumedBytes = 0;
  #remainingBytes = 0;
  #crc = 0;
  readonly #head: Uint8Array;
  readonly #headView: DataView;
  /** Every read uses it. With a new buffer for each, garbage collection costs several times as much as the scan. */
  #buffer = new Uint8Array();

  /** `visit` is called for each valid record, in order, and sees at most its first `headBytes` bytes. */
  constructor(
    private readonly source: WalSource,
    private readonly segmentBytes: number,
    startLsn: Lsn,
    private readonly visit: ((record: WalRecord) => void) | null = null,
    headBytes = HEAD_BYTES,
  ) {
    this.#head = new Uint8Array(visit ? headBytes : RECORD_HEADER_BYTES);
    this.#headView = new DataView(this.#head.buffer);
    this.#endLsn = startLsn;
    this.#nextLsn = startLsn;
  }

  /** The end of the last valid record so far. */
  get endLsn(): Lsn {
    return this.#endLsn;
  }

  /** Reads up to roughly the given number of bytes. Returns whether it has reached the end of valid WAL. */
  async read(maxBytes: number): Promise<boolean> {
    const names = typeof this.source === "string" ? await listWalFiles(this.source, SEGMENT_FILE_NAME) : [];
    const limitLsn = this.#nextLsn + maxBytes;
    let size = READ_BYTES.first;
    while (this.#nextLsn < limitLsn) {
      if (!await this.#readPages(names, size)) {
        // Drop any partial record, so that the next call reads it again from its start.
        this.#nextLsn = this.#endLsn;
        this.#remainingBytes = 0;
        return true;
      }
      size = Math.min(2 * size, READ_BYTES.max);
    }
    return false;
  }

  /** Reads from the segment that contains `startLsn`; null if there is no such segment. */
  async #readBytes(names: readonly string[], startLsn: Lsn, size: number): Promise<Uint8Array | null> {
    const segment = segmentOf(startLsn, this.segmentBytes);
    const offset = startLsn % this.segmentBytes;
    if (typeof this.source !== "string") return (await this.source(segment))?.subarray(offset) ?? null;

    const suffix = walSegmentName(0, segment, this.segmentBytes).slice(8);
    // A new timeline's first file begins with a copy of the old one's, so the newest has the current history.
    const name = names.findLast((candidate) => candidate.endsWith(suffix));
    if (name === undefined) return null;

    // If a listed file has disappeared, for example with its disk, that is an error and not the end of WAL.
    using file = await Deno.open(join(this.source, "pg_wal", name));
    if (this.#buffer.length < size) this.#buffer = new Uint8Array(size);
    const bytes = this.#buffer.subarray(0, size);
    await file.seek(offset, Deno.SeekMode.Start);
    return bytes.subarray(0, await readFully(file, bytes));
  }

  /** Reads and scans the next pages. Returns false where valid WAL ends. */
  async #readPages(names: readonly string[], size: number): Promise<boolean> {
    const startLsn = this.#nextLsn - this.#nextLsn % PAGE_BYTES;
    const bytes = await this.#readBytes(names, startLsn, size);
    if (bytes === null) return false;
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    // Each scan advances `#nextLsn` to the next page, or to the next segment after a switch record.
    for (let offset = 0; offset + PAGE_BYTES <= bytes.length; offset = this.#nextLsn - startLsn) {
      if (!this.#scanPage(view, offset, startLsn + offset)) return false;
    }
    // A truncated file without one whole page ends the WAL.
    return bytes.length >= PAGE_BYTES;
  }

  /** Consumes the page at offset `page` of `view`, from `#nextLsn` on. Returns false where valid WAL ends. */
  #scanPage(view: DataView, page: number, pageLsn: Lsn): boolean {
    // A recycled file has the pages of an earlier position.
    if (lsnAt(view, page + PAGE_OFFSETS.address) !== pageLsn) return false;
    let offset = this.#nextLsn - pageLsn;
    if (offset === 0) {
      const headerBytes = this.#consumePageHeader(view, page);
      if (headerBytes === null) return false;
      offset = headerBytes;
    }

    this.#nextLsn = pageLsn + PAGE_BYTES;
    while (offset < PAGE_BYTES) {
      if (this.#remainingBytes === 0) {
        // A record starts with its total length, which alignment keeps on one page. Unwritten space reads as 0.
        this.#remainingBytes = view.getUint32(page + offset, true);
        if (this.#remainingBytes < RECORD_HEADER_BYTES) return false;
        this.#recordLsn = pageLsn + offset;
        this.#consumedBytes = 0;
        this.#crc = 0;
      }

      const count = Math.min(this.#remainingBytes, PAGE_BYTES - offset);
      this.#consume(view, page + offset, count);
      // The record continues on the next page.
      if (this.#remainingBytes > 0) return true;
      offset += (count + ALIGNMENT_MASK) & ~ALIGNMENT_MASK;
      if (!this.#finishRecord(pageLsn + offset)) return false;
      if (this.#endLsn > pageLsn + offset) {
        // A switch record skips the rest of its segment.
        this.#nextLsn = this.#endLsn;
        return true;
      }
    }
    return true;
  }

  /** Returns the size of a page's header, or null if the page does not continue where the previous one ended. */
  #consumePageHeader(view: DataView, page: number): number | null {
    const flags = view.getUint16(page + PAGE_OFFSETS.flags, true);
    // After a crash, PostgreSQL abandons a partly written record and continues on this page.
    if (flags & PAGE_FLAGS.overwritesRecord) this.#remainingBytes = 0;
    const continuedBytes = flags & PAGE_FLAGS.continues ? view.getUint32(page + PAGE_OFFSETS.continuedBytes, true) : 0;
    if (continuedBytes !== this.#remainingBytes) return null;
    return flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
  }

  /** Adds bytes to the current record. The checksum covers the body first, so the header is skipped here. */
  #consume(view: DataView, offset: number, count: number): void {
    const seenBytes = this.#consumedBytes;
    const keptBytes = this.#head.length;
    for (let i = 0; i < count && seenBytes + i < keptBytes; i++) this.#head[seenBytes + i] = view.getUint8(offset + i);
    const headerBytes = Math.max(0, RECORD_HEADER_BYTES - seenBytes);
    this.#crc = extendCrc32c(this.#crc, view, offset + headerBytes, offset + count);
    this.#consumedBytes += count;
    this.#remainingBytes -= count;
  }

  /** Validates the current record, and passes it to the visitor. Returns false if it is invalid. */
  #finishRecord(endLsn: Lsn): boolean {
    const head = this.#headView;
    const crc = extendCrc32c(this.#crc, head, 0, RECORD_OFFSETS.crc);
    const previousLsn = lsnAt(head, RECORD_OFFSETS.previous);
    // The first record's predecessor is unknown, so its link only has to point backwards.
    const isLinked = this.#previousLsn === null ? previousLsn < this.#recordLsn : previousLsn === this.#previousLsn;
    if (crc !== head.getUint32(RECORD_OFFSETS.crc, true) || !isLinked) return false;

    const manager = head.getUint8(RECORD_OFFSETS.manager);
    const operation = head.getUint8(RECORD_OFFSETS.info) & OPERATION_MASK;
    this.#previousLsn = this.#recordLsn;
    const isSwitch = manager === SWITCH.manager && operation === SWITCH.operation;
    this.#endLsn = isSwitch ? Math.ceil(endLsn / this.segmentBytes) * this.segmentBytes : endLsn;
    this.visit?.({
      previousLsn,
      endLsn: this.#endLsn,
      bytes: this.#consumedBytes,
      xid: head.getUint32(RECORD_OFFSETS.xid, true),
      manager,
      operation,
      head: this.#head.subarray(0, this.#consumedBytes),
    });
    return true;
  }
}

/** The valid record that starts at an LSN; null if there is none. Later records may have overwritten its `head`. */
export async function recordAt(dataDir: string, segmentBytes: number, lsn: Lsn): Promise<WalRecord | null> {
  const records: WalRecord[] = [];
  const reader = new WalReader(dataDir, segmentBytes, lsn, (record) => records.push(record));
  // The record's length is unknown, so start with the smallest possible read.
  for (let size = 1; records.length === 0; size *= 16) {
    if (await reader.read(size)) break;
  }
  return records[0] ?? null;
}

/**
 * Whether a record follows the one that ends at an LSN. A walreceiver writes over a recycled file, so the rest of its
 * last page has old records with valid checksums. Only their link to the previous record (xl_prev) shows that they are
 * stale.
 */
export async function hasRecordAfter(dataDir: string, segmentBytes: number, endLsn: Lsn): Promise<boolean> {
  const next = await recordAt(dataDir, segmentBytes, endLsn);
  if (next === null) return false;
  const last = await recordAt(dataDir, segmentBytes, next.previousLsn);
  return last?.endLsn === endLsn;
}

/** Whether the content of a segment has the page with the byte before an LSN. */
export function hasPageBefore(segment: Uint8Array, segmentBytes: number, lsn: Lsn): boolean {
  const pageLsn = lsn - 1 - (lsn - 1) % PAGE_BYTES;
  const view = dataViewOf(segment);
  return segment.length === segmentBytes && lsnAt(view, pageLsn % segmentBytes + PAGE_OFFSETS.address) === pageLsn;
}

function lsnAt(view: DataView, offset: number): Lsn {
  return view.getUint32(offset + 4, true) * 2 ** 32 + view.getUint32(offset, true);
}
