/**
 * Reads the records in `pg_wal` as PostgreSQL's recovery would, so that the end of WAL is known without a query (R37).
 *
 * @module
 */
import { join } from "node:path";
import { dataViewOf, hex, type Lsn, readFully } from "../../../base/mod.ts";
import { extendCrc32c } from "../host/control_file.ts";

const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
const PAGE_FLAGS = { continues: 1, longHeader: 2, overwritesRecord: 8 };

/** Where a record's header has its fields. The checksum is the last. */
const RECORD = { xid: 4, previous: 8, info: 16, manager: 17, crc: 20 };
const RECORD_HEADER_BYTES = 24;

/** How much of a record's beginning a visitor sees, by default. */
const HEAD_BYTES = 80;

/** The record that ends a segment early. */
const SWITCH = { manager: 0, operation: 0x40 };

/** Most reads find the end within the first two pages, so the size of a read starts small and doubles. */
const READ_BYTES = { first: 2 * PAGE_BYTES, max: 1 << 20 };

/** A whole record with a valid checksum. */
export interface WalRecord {
  /** Where the record before it begins. */
  readonly previousLsn: Lsn;
  readonly endLsn: Lsn;
  readonly bytes: number;
  readonly xid: number;
  readonly manager: number;
  readonly operation: number;
  /** Its first bytes; valid only during the visit. */
  readonly head: Uint8Array;
}

/** A data directory, or a function that returns a segment by its number, and null after the last. */
export type WalSource = string | ((segment: number) => Promise<Uint8Array | null>);

/**
 * Reads forward from a place where a record is known to begin. After the end, a later call continues with what has
 * arrived since.
 */
export class WalReader {
  readonly #head: Uint8Array;
  readonly #headView: DataView;
  #endLsn: Lsn;
  #nextLsn: Lsn;
  /** Where the last whole record and the current one begin. */
  #previousLsn: Lsn | null = null;
  #recordLsn: Lsn = 0;
  #seenBytes = 0;
  #leftBytes = 0;
  #crc = 0;

  constructor(
    private readonly source: WalSource,
    private readonly segmentBytes: number,
    startLsn: Lsn,
    private readonly visit: ((record: WalRecord) => void) | null = null,
    headBytes = HEAD_BYTES,
  ) {
    this.#head = new Uint8Array(visit ? headBytes : RECORD_HEADER_BYTES);
    this.#headView = new DataView(this.#head.buffer);
    this.#endLsn = this.#nextLsn = startLsn;
  }

  /** The end of the last whole record so far. */
  get endLsn(): Lsn {
    return this.#endLsn;
  }

  /** Reads up to roughly the given number of bytes. Returns whether it has reached the end of valid WAL. */
  async read(maxBytes: number): Promise<boolean> {
    const names = typeof this.source === "string" ? await listWalFiles(this.source, /^[0-9A-F]{24}$/) : [];
    const limitLsn = this.#nextLsn + maxBytes;
    let size = READ_BYTES.first;
    while (this.#nextLsn < limitLsn) {
      if (!await this.#readPages(names, size)) {
        this.#nextLsn = this.#endLsn;
        this.#leftBytes = 0;
        return true;
      }
      size = Math.min(2 * size, READ_BYTES.max);
    }
    return false;
  }

  async #readBytes(names: readonly string[], startLsn: Lsn, size: number): Promise<Uint8Array | null> {
    const segment = segmentOf(startLsn, this.segmentBytes);
    const offset = startLsn % this.segmentBytes;
    if (typeof this.source !== "string") return (await this.source(segment))?.subarray(offset) ?? null;
    const suffix = walSegmentName(0, segment, this.segmentBytes).slice(8);
    // A new timeline's first file begins with a copy of the old one's, so the newest has the current history (T46).
    const name = names.findLast((one) => one.endsWith(suffix));
    if (name === undefined) return null;
    // A file that has gone since it was listed, as with its disk, is an error and not the end of WAL.
    using file = await Deno.open(join(this.source, "pg_wal", name));
    const bytes = new Uint8Array(size);
    await file.seek(offset, Deno.SeekMode.Start);
    return bytes.subarray(0, await readFully(file, bytes));
  }

  async #readPages(names: readonly string[], size: number): Promise<boolean> {
    const startLsn = this.#nextLsn - this.#nextLsn % PAGE_BYTES;
    const bytes = await this.#readBytes(names, startLsn, size);
    if (bytes === null) return false;
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    for (let at = 0; at + PAGE_BYTES <= bytes.length; at = this.#nextLsn - startLsn) {
      if (!this.#scanPage(view, at, startLsn + at)) return false;
    }
    return bytes.length >= PAGE_BYTES;
  }

  /** Consumes a page from `#nextLsn` on. Returns false where valid WAL ends. */
  #scanPage(view: DataView, page: number, pageLsn: Lsn): boolean {
    // A recycled file has the pages of an earlier position.
    if (lsnAt(view, page + 8) !== pageLsn) return false;
    let at = this.#nextLsn - pageLsn;
    if (at === 0) {
      const flags = view.getUint16(page + 2, true);
      if (flags & PAGE_FLAGS.overwritesRecord) this.#leftBytes = 0;
      const continuedBytes = flags & PAGE_FLAGS.continues ? view.getUint32(page + 16, true) : 0;
      if (continuedBytes !== this.#leftBytes) return false;
      at = flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
    }
    this.#nextLsn = pageLsn + PAGE_BYTES;
    while (at < PAGE_BYTES) {
      if (this.#leftBytes === 0) {
        this.#leftBytes = view.getUint32(page + at, true);
        if (this.#leftBytes < RECORD_HEADER_BYTES) return false;
        this.#recordLsn = pageLsn + at;
        this.#seenBytes = this.#crc = 0;
      }
      const count = Math.min(this.#leftBytes, PAGE_BYTES - at);
      this.#take(view, page + at, count);
      if (this.#leftBytes > 0) return true;
      at += (count + 7) & ~7;
      if (!this.#finishRecord(pageLsn + at)) return false;
      if (this.#endLsn > pageLsn + at) {
        this.#nextLsn = this.#endLsn;
        return true;
      }
    }
    return true;
  }

  #take(view: DataView, at: number, count: number): void {
    const seenBytes = this.#seenBytes;
    const keptBytes = this.#head.length;
    for (let i = 0; i < count && seenBytes + i < keptBytes; i++) this.#head[seenBytes + i] = view.getUint8(at + i);
    const headerBytes = Math.max(0, RECORD_HEADER_BYTES - seenBytes);
    this.#crc = extendCrc32c(this.#crc, view, at + headerBytes, at + count);
    this.#seenBytes += count;
    this.#leftBytes -= count;
  }

  #finishRecord(endLsn: Lsn): boolean {
    const head = this.#headView;
    const crc = extendCrc32c(this.#crc, head, 0, RECORD.crc);
    const previousLsn = lsnAt(head, RECORD.previous);
    const isLinked = this.#previousLsn === null ? previousLsn < this.#recordLsn : previousLsn === this.#previousLsn;
    if (crc !== head.getUint32(RECORD.crc, true) || !isLinked) return false;
    const manager = head.getUint8(RECORD.manager);
    const operation = head.getUint8(RECORD.info) & 0xf0;
    this.#previousLsn = this.#recordLsn;
    this.#endLsn = manager === SWITCH.manager && operation === SWITCH.operation
      ? Math.ceil(endLsn / this.segmentBytes) * this.segmentBytes
      : endLsn;
    this.visit?.({
      previousLsn,
      endLsn: this.#endLsn,
      bytes: this.#seenBytes,
      xid: head.getUint32(RECORD.xid, true),
      manager,
      operation,
      head: this.#head.subarray(0, this.#seenBytes),
    });
    return true;
  }
}

/** The whole record that begins at an LSN; null if there is none. */
export async function recordAt(dataDir: string, segmentBytes: number, lsn: Lsn): Promise<WalRecord | null> {
  const found: WalRecord[] = [];
  const reader = new WalReader(dataDir, segmentBytes, lsn, (one) => found.push(one));
  for (let size = 1; found.length === 0; size *= 16) {
    if (await reader.read(size)) break;
  }
  return found[0] ?? null;
}

/**
 * Whether a record follows the one that ends at an LSN. A walreceiver writes over a recycled file, so the rest of its
 * last page has old records with valid checksums. Only their link to the previous record (xl_prev) shows that they are
 * stale.
 */
export async function hasRecordAfter(dataDir: string, segmentBytes: number, endLsn: Lsn): Promise<boolean> {
  const next = await recordAt(dataDir, segmentBytes, endLsn);
  const last = next && await recordAt(dataDir, segmentBytes, next.previousLsn);
  return last?.endLsn === endLsn;
}

/** Whether the content of a segment has the page with the byte before an LSN. */
export function hasPageBefore(segment: Uint8Array, segmentBytes: number, lsn: Lsn): boolean {
  const pageLsn = lsn - 1 - (lsn - 1) % PAGE_BYTES;
  const view = dataViewOf(segment);
  return segment.length === segmentBytes && lsnAt(view, pageLsn % segmentBytes + 8) === pageLsn;
}

function lsnAt(view: DataView, at: number): Lsn {
  return view.getUint32(at + 4, true) * 2 ** 32 + view.getUint32(at, true);
}

/** The number of the WAL segment that holds an LSN. */
export function segmentOf(lsn: Lsn, segmentBytes: number): number {
  return Math.floor(lsn / segmentBytes);
}

/** Returns PostgreSQL's file name of a WAL segment. */
export function walSegmentName(timeline: number, segment: number, segmentBytes: number): string {
  const perHigh = 2 ** 32 / segmentBytes;
  const high = Math.floor(segment / perHigh);
  return `${hex(timeline, 8)}${hex(high, 8)}${hex(segment % perHigh, 8)}`;
}

/** The number of a WAL segment, from the name of its file. */
export function segmentOfName(name: string, segmentBytes: number): number {
  return parseInt(name.slice(8, 16), 16) * (2 ** 32 / segmentBytes) + parseInt(name.slice(16, 24), 16);
}

/** The names in pg_wal that match a pattern. */
export async function listWalFiles(dataDir: string, pattern: RegExp): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(join(dataDir, "pg_wal")));
  return entries.map(({ name }) => name).filter((name) => pattern.test(name)).sort();
}
