/**
 * A minimal reader of PostgreSQL's WAL format. It recognises the few records that backups care about: restore points,
 * `CREATE TABLESPACE`, commits, and pgraft's own write probes (logical messages that test the primary's health).
 *
 * WAL consists of pages with a header each (`XLogPageHeaderData`), which carry a stream of records (`XLogRecord`). A
 * record may span pages and segments. Checksums are not verified here; PostgreSQL does that during replay.
 *
 * ```text
 * record:  | XLogRecord, 24 bytes | data headers | main data | padding to 8 bytes |
 * ```
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";

const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
const PAGE_FLAGS = { continuesRecord: 1, longHeader: 2 };
/** The offsets of `xlp_info`, `xlp_pageaddr` and `xlp_rem_len` in a page header. */
const PAGE_OFFSETS = { flags: 2, address: 8, remainingBytes: 16 };

const RECORD_HEADER_BYTES = 24;
const RECORD_ALIGNMENT = 8;
const XID_OFFSET = 4;
/** The offset of `xl_info` in a record. `xl_rmid` follows it. */
const INFO_OFFSET = 16;
/** The sizes of the headers that may precede a record's main data, by their `XLR_BLOCK_ID_*`. */
const DATA_HEADER_BYTES: Readonly<Record<number, number>> = {
  255: 2, // DATA_SHORT
  254: 5, // DATA_LONG
  253: 3, // ORIGIN
  252: 5, // TOPLEVEL_XID
};
/** A header with this or a higher ID gives the length of the main data, and is the last header. */
const FIRST_LENGTH_HEADER = 254;

// An operation is a record's resource manager in the high byte, and the upper half of `xl_info` in the low byte.
const OPERATION_MASK = 0xfff0;
const UNKNOWN_OPERATION = -1;
const CHECKPOINT_ONLINE = 0x0010;
const CHECKPOINT_REDO = 0x00e0;
const RUNNING_XACTS = 0x0810;
const RESTORE_POINT = 0x0070;
const COMMIT = 0x0100;
const COMMIT_PREPARED = 0x0130;
const CREATE_TABLESPACE = 0x0500;
const LOGICAL_MESSAGE = 0x1500;
/** Set in a commit's operation if more fields follow its timestamp. */
const HAS_INFO = 0x80;
const TIMESTAMP_BYTES = 8;
const OID_BYTES = 4;

/** The notable operations, each with the offset of its text in the main data. */
const NOTABLE_OPERATIONS: ReadonlyMap<number, Pick<NotableWalRecord, "kind" | "textAt">> = new Map([
  [RESTORE_POINT, { kind: "restore_point", textAt: TIMESTAMP_BYTES }],
  [CREATE_TABLESPACE, { kind: "create_tablespace", textAt: OID_BYTES }],
]);

/** A restore point with its name, or a new tablespace with its directory. */
export interface NotableWalRecord {
  readonly kind: "restore_point" | "create_tablespace";
  readonly lsn: Lsn;
  readonly text: string;
  /** The length of the record, and where in it the text begins. */
  readonly length: number;
  readonly textAt: number;
}

/** The commit of a transaction, or of a prepared one. */
export interface CommitRecord {
  readonly lsn: Lsn;
  readonly atMs: number;
  /** What follows the time in its data; empty for a commit without details. */
  readonly details: Uint8Array;
}

/** A record as far as it has been read. It may span pages and segments. */
interface RawRecord {
  lsn: Lsn;
  seenBytes: number;
  operation: number;
  /** What follows the header. It is collected only for the records that will be decoded. */
  readonly body: number[];
}

function pageHeaderBytes(flags: number): number {
  return flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
}

function alignedLength(recordBytes: number): number {
  return Math.ceil(recordBytes / RECORD_ALIGNMENT) * RECORD_ALIGNMENT;
}

/** Returns a complete record's main data. */
function dataOf({ body }: RawRecord): Uint8Array {
  let offset = 0;
  for (let id = body[offset]; id !== undefined; id = body[offset]) {
    const headerBytes = DATA_HEADER_BYTES[id];
    // Any other ID is a block reference, which the records decoded here never have.
    if (headerBytes === undefined) return new Uint8Array();
    offset += headerBytes;
    if (id >= FIRST_LENGTH_HEADER) break;
  }
  return Uint8Array.from(body.slice(offset));
}

/** A commit's data begins with its time, in microseconds since 2000. */
function commitOf(record: RawRecord): CommitRecord {
  const data = dataOf(record);
  const atMs = Date.UTC(2000, 0) + Number(new DataView(data.buffer).getBigInt64(0, true)) / 1000;
  return { lsn: record.lsn, atMs, details: data.subarray(TIMESTAMP_BYTES) };
}

function notableRecordOf(record: RawRecord): NotableWalRecord | null {
  const { operation, lsn, seenBytes } = record;
  const known = NOTABLE_OPERATIONS.get(operation);
  if (!known) return null;
  const rest = dataOf(record).subarray(known.textAt);
  const [text = ""] = new TextDecoder().decode(rest).split("\0");
  return { kind: known.kind, lsn, text, length: seenBytes, textAt: seenBytes - rest.length };
}

/** Finds the records in consecutive segments. It skips the rest of a record that began before its first segment. */
export class WalScanner {
  /**
   * Reused for every record, since a segment may have hundreds of thousands. `seenBytes` starts past any header, so
   * that the tail of a record from an earlier segment is not decoded.
   */
  readonly #record: RawRecord = { lsn: 0, seenBytes: Infinity, operation: UNKNOWN_OPERATION, body: [] };
  #lastRecordLsn: Lsn = 0;

  /** @param onCommit Receives each commit. Without it, commits are not decoded. */
  constructor(private readonly onCommit?: (commit: CommitRecord) => void) {}

  /** Returns the notable records that end in a segment, up to `endLsn`. */
  scan(segment: Uint8Array, startLsn: Lsn, endLsn: Lsn): NotableWalRecord[] {
    const bytes = segment.subarray(0, endLsn - startLsn);
    const records: NotableWalRecord[] = [];
    for (let offset = 0; offset + PAGE_HEADER_BYTES.short <= bytes.length; offset += PAGE_BYTES) {
      records.push(...this.#scanPage(bytes.subarray(offset, offset + PAGE_BYTES), startLsn + offset));
    }
    return records;
  }

  /** Where the last complete record begins. */
  lastRecordLsn(): Lsn {
    return this.#lastRecordLsn;
  }

  /** Whether a notable record continues in the next segment. */
  isInNotableRecord(): boolean {
    return this.#isInRecord() && NOTABLE_OPERATIONS.has(this.#record.operation);
  }

  /** Whether a commit may continue in the next segment. */
  mayBeInCommit(): boolean {
    return this.#isInRecord() && (this.#record.operation === UNKNOWN_OPERATION || this.#isWantedCommit());
  }

  /** Returns the notable records that end on a page. */
  #scanPage(page: Uint8Array, pageLsn: Lsn): NotableWalRecord[] {
    const view = new DataView(page.buffer, page.byteOffset);
    const flags = view.getUint16(PAGE_OFFSETS.flags, true);
    let remainingBytes = flags & PAGE_FLAGS.continuesRecord ? view.getUint32(PAGE_OFFSETS.remainingBytes, true) : 0;
    let offset = pageHeaderBytes(flags);

    const records: NotableWalRecord[] = [];
    while (offset < page.length) {
      if (remainingBytes === 0) {
        // A new record starts with its total length. Zero means that the rest of the page is unused.
        remainingBytes = view.getUint32(offset, true);
        if (remainingBytes === 0) break;
        this.#beginRecord(pageLsn + offset);
      }

      const count = Math.min(remainingBytes, page.length - offset);
      this.#appendToRecord(page, view, offset, count);
      remainingBytes -= count;
      if (remainingBytes > 0) break;

      this.#lastRecordLsn = this.#record.lsn;
      const notable = notableRecordOf(this.#record);
      if (notable) records.push(notable);
      if (this.#isWantedCommit()) this.onCommit?.(commitOf(this.#record));
      offset += alignedLength(count);
    }
    return records;
  }

  #beginRecord(lsn: Lsn): void {
    const record = this.#record;
    record.lsn = lsn;
    record.seenBytes = 0;
    record.operation = UNKNOWN_OPERATION;
    record.body.length = 0;
  }

  #appendToRecord(page: Uint8Array, view: DataView, offset: number, count: number): void {
    const record = this.#record;
    const { seenBytes } = record;
    // Even the header may be split between two pages.
    const containsOperation = seenBytes <= INFO_OFFSET && seenBytes + count > INFO_OFFSET;
    if (containsOperation) {
      record.operation = view.getUint16(offset + INFO_OFFSET - seenBytes, true) & OPERATION_MASK;
    }
    if (NOTABLE_OPERATIONS.has(record.operation) || this.#isWantedCommit()) {
      const headerBytes = Math.max(0, RECORD_HEADER_BYTES - seenBytes);
      record.body.push(...page.subarray(offset + headerBytes, offset + count));
    }
    record.seenBytes += count;
  }

  #isInRecord(): boolean {
    return this.#record.lsn > this.#lastRecordLsn;
  }

  #isWantedCommit(): boolean {
    return this.onCommit !== undefined && [COMMIT, COMMIT_PREPARED].includes(this.#record.operation & ~HAS_INFO);
  }
}

/** Returns the LSN of the byte at an offset within a record, skipping page headers. */
export function lsnInRecord(recordLsn: Lsn, offset: number, segmentBytes: number): Lsn {
  const bytesLeftOnPage = PAGE_BYTES - recordLsn % PAGE_BYTES;
  if (offset < bytesLeftOnPage) return recordLsn + offset;
  const header = (recordLsn + bytesLeftOnPage) % segmentBytes === 0 ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
  return lsnInRecord(recordLsn + bytesLeftOnPage + header, offset - bytesLeftOnPage, segmentBytes);
}

/** Whether each page that begins in these bytes is unused or has the expected address. This detects recycled files. */
export function hasOwnWalPages(bytes: Uint8Array, startLsn: Lsn): boolean {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  const firstPageOffset = (PAGE_BYTES - startLsn % PAGE_BYTES) % PAGE_BYTES;
  for (let offset = firstPageOffset; offset + PAGE_HEADER_BYTES.short <= bytes.length; offset += PAGE_BYTES) {
    const address = Number(view.getBigUint64(offset + PAGE_OFFSETS.address, true));
    if (address !== 0 && address !== startLsn + offset) return false;
  }
  return true;
}

/** What PostgreSQL logs because of the probes: a checkpoint, its start, and the running transactions. */
const HOUSEKEEPING = [CHECKPOINT_ONLINE, CHECKPOINT_REDO, RUNNING_XACTS];
/** A probe's message is empty, and ends with its prefix. */
const PROBE_BYTES = 57;
const PROBE_END = "pgraft\0";

/** Returns the record stream without page headers, or null if it starts with the continuation of a record. */
function stripPageHeaders(wal: Uint8Array, startLsn: Lsn): Uint8Array | null {
  const bytes = new Uint8Array(wal.length);
  let length = 0;
  for (let offset = 0; offset < wal.length;) {
    const end = Math.min(wal.length, offset + PAGE_BYTES - (startLsn + offset) % PAGE_BYTES);
    if ((startLsn + offset) % PAGE_BYTES === 0) {
      const flags = wal[offset + PAGE_OFFSETS.flags] ?? 0;
      if (offset === 0 && flags & PAGE_FLAGS.continuesRecord) return null;
      offset += pageHeaderBytes(flags);
    }
    bytes.set(wal.subarray(offset, end), length);
    length += Math.max(0, end - offset);
    offset = end;
  }
  return bytes.subarray(0, length);
}

/**
 * Whether WAL contains only pgraft's write probes, which means that the database is idle. `startLsn` must be the start
 * of a record. Returns false when in doubt.
 */
export function hasOnlyProbes(wal: Uint8Array, startLsn: Lsn): boolean {
  const bytes = stripPageHeaders(wal, startLsn);
  if (bytes === null) return false;
  const { length } = bytes;

  const view = new DataView(bytes.buffer);
  const probeXids = new Set<number>();
  for (let offset = 0; offset < length;) {
    // A truncated or malformed record might be a user's write.
    if (offset + RECORD_HEADER_BYTES > length) return false;
    const size = view.getUint32(offset, true);
    if (size < RECORD_HEADER_BYTES || offset + size > length) return false;

    const xid = view.getUint32(offset + XID_OFFSET, true);
    const operation = view.getUint16(offset + INFO_OFFSET, true) & OPERATION_MASK;
    const ending = String.fromCharCode(...bytes.subarray(offset + size - PROBE_END.length, offset + size));
    const isProbe = operation === LOGICAL_MESSAGE && size === PROBE_BYTES && ending === PROBE_END;
    const isProbeCommit = (operation & ~HAS_INFO) === COMMIT && probeXids.has(xid);
    if (!isProbe && !isProbeCommit && !HOUSEKEEPING.includes(operation)) return false;

    if (isProbe) probeXids.add(xid);
    offset += alignedLength(size);
  }
  return true;
}
