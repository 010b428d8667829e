import type { Lsn } from "../../../base/mod.ts";

const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
const PAGE_FLAGS = { continuesRecord: 1, longHeader: 2 };
const RECORD_HEADER_BYTES = 24;
/** Where a record has its flags, followed by its resource manager. */
const INFO_AT = 16;
/** The bytes that each kind of header between a record's own header and its data takes. */
const DATA_HEADER_BYTES: Readonly<Record<number, number>> = { 255: 2, 254: 5, 253: 3, 252: 5 };
const FIRST_LENGTH_HEADER = 254;

/** The records that matter, by resource manager and operation, with the place of the text in their data. */
const KINDS: ReadonlyMap<number, { readonly kind: NotableWalRecord["kind"]; readonly textAt: number }> = new Map([[
  0x0070,
  { kind: "restore_point", textAt: 8 },
], [0x0500, { kind: "create_tablespace", textAt: 4 }]]);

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

/** Finds the records in consecutive segments. PostgreSQL checks their content when it replays them. */
interface WalScanner {
  /** Returns the notable records that end in a segment, up to `endLsn`. */
  scan(segment: Uint8Array, startLsn: Lsn, endLsn: Lsn): NotableWalRecord[];
  /** Where the last whole record begins. */
  lastRecordLsn(): Lsn;
  /** Whether a notable record goes on in the next segment. */
  isInNotableRecord(): boolean;
  /** Whether a commit may go on in the next segment. */
  mayBeInCommit(): boolean;
}

/** The record that is being read. It may span pages and segments. */
interface Cursor {
  lsn: Lsn;
  seenBytes: number;
  operation: number;
  /** What follows the header of a notable record. */
  body: number[];
  lastRecordLsn: Lsn;
  readonly onCommit: ((commit: CommitRecord) => void) | undefined;
}

function isWantedCommit({ operation, onCommit }: Cursor): boolean {
  return onCommit !== undefined && [COMMIT, COMMIT_PREPARED].includes(operation & ~HAS_INFO);
}

function dataOf({ body }: Cursor): Uint8Array {
  let at = 0;
  for (let id = 0; id < FIRST_LENGTH_HEADER && at < body.length; at += DATA_HEADER_BYTES[id] ?? Infinity) {
    id = body[at] ?? 0;
  }
  return Uint8Array.from(body.slice(at));
}

/** A commit's data begins with its time, in microseconds since 2000. */
function commitOf(cursor: Cursor): CommitRecord {
  const data = dataOf(cursor);
  const atMs = Date.UTC(2000, 0) + Number(new DataView(data.buffer).getBigInt64(0, true)) / 1000;
  return { lsn: cursor.lsn, atMs, details: data.subarray(8) };
}

function notableRecordOf(cursor: Cursor): NotableWalRecord | null {
  const { operation, lsn, seenBytes: length } = cursor;
  const known = KINDS.get(operation);
  if (!known) return null;
  const rest = dataOf(cursor).subarray(known.textAt);
  const [text = ""] = new TextDecoder().decode(rest).split("\0");
  return { kind: known.kind, lsn, text, length, textAt: length - rest.length };
}

function scanPage(cursor: Cursor, page: Uint8Array, pageLsn: Lsn, found: NotableWalRecord[]): void {
  if (page.length < PAGE_HEADER_BYTES.short) return;
  const view = new DataView(page.buffer, page.byteOffset);
  const flags = view.getUint16(2, true);
  let leftBytes = flags & PAGE_FLAGS.continuesRecord ? view.getUint32(16, true) : 0;
  let at = flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
  while (at < page.length) {
    if (leftBytes === 0) {
      leftBytes = view.getUint32(at, true);
      if (leftBytes === 0) return;
      cursor.lsn = pageLsn + at;
      cursor.seenBytes = cursor.body.length = 0;
      cursor.operation = -1;
    }
    const { seenBytes } = cursor;
    const count = Math.min(leftBytes, page.length - at);
    if (seenBytes <= INFO_AT && seenBytes + count > INFO_AT) {
      cursor.operation = view.getUint16(at + INFO_AT - seenBytes, true) & 0xfff0;
    }
    if (KINDS.has(cursor.operation) || isWantedCommit(cursor)) {
      cursor.body.push(...page.subarray(at + Math.max(0, RECORD_HEADER_BYTES - seenBytes), at + count));
    }
    cursor.seenBytes += count;
    leftBytes -= count;
    if (leftBytes > 0) return;
    cursor.lastRecordLsn = cursor.lsn;
    const record = notableRecordOf(cursor);
    if (record) found.push(record);
    if (isWantedCommit(cursor)) cursor.onCommit?.(commitOf(cursor));
    at += Math.ceil(count / 8) * 8;
  }
}

/** Creates a scanner. It skips the rest of a record that began before its first segment. */
export function createWalScanner(onCommit?: Cursor["onCommit"]): WalScanner {
  const cursor: Cursor = { lsn: 0, seenBytes: Infinity, operation: -1, body: [], lastRecordLsn: 0, onCommit };
  return {
    scan(segment, startLsn, endLsn): NotableWalRecord[] {
      const bytes = segment.subarray(0, endLsn - startLsn);
      const found: NotableWalRecord[] = [];
      for (let at = 0; at < bytes.length; at += PAGE_BYTES) {
        scanPage(cursor, bytes.subarray(at, at + PAGE_BYTES), startLsn + at, found);
      }
      return found;
    },
    lastRecordLsn: () => cursor.lastRecordLsn,
    isInNotableRecord: () => KINDS.has(cursor.operation) && cursor.lsn > cursor.lastRecordLsn,
    mayBeInCommit: () => (cursor.operation === -1 || isWantedCommit(cursor)) && cursor.lsn > cursor.lastRecordLsn,
  };
}

/** Where a byte of a record is. The headers of pages lie in between. */
export function lsnInRecord(recordLsn: Lsn, offset: number, segmentBytes: number): Lsn {
  const room = PAGE_BYTES - recordLsn % PAGE_BYTES;
  if (offset < room) return recordLsn + offset;
  const header = (recordLsn + room) % segmentBytes === 0 ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
  return lsnInRecord(recordLsn + room + header, offset - room, segmentBytes);
}

/** Whether all pages that begin in these bytes are at their own position, or unused. A recycled file has older ones. */
export function hasOwnWalPages(bytes: Uint8Array, startLsn: Lsn): boolean {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  for (
    let at = (PAGE_BYTES - startLsn % PAGE_BYTES) % PAGE_BYTES;
    at + PAGE_HEADER_BYTES.short <= bytes.length;
    at += PAGE_BYTES
  ) {
    const address = Number(view.getBigUint64(at + 8, true));
    if (address !== 0 && address !== startLsn + at) return false;
  }
  return true;
}

/** A resource manager and an operation, as in {@linkcode KINDS}. */
const COMMIT = 0x0100;
const COMMIT_PREPARED = 0x0130;
const LOGICAL_MESSAGE = 0x1500;
/** The commit's flag that says that it has more fields. */
const HAS_INFO = 0x80;
/** What PostgreSQL logs because of the probes: a checkpoint, its start, and the running transactions. */
const HOUSEKEEPING = [0x0010, 0x00e0, 0x0810];
/** A probe's message is empty, and ends with its prefix. */
const PROBE_BYTES = 57;
const PROBE_END = "pgraft\0";

/** Whether WAL that begins with a record has nothing but the write probes of pgraft. In doubt it has more. */
export function hasOnlyProbes(wal: Uint8Array, startLsn: Lsn): boolean {
  const bytes = new Uint8Array(wal.length);
  let length = 0;
  for (let at = 0; at < wal.length;) {
    const end = Math.min(wal.length, at + PAGE_BYTES - (startLsn + at) % PAGE_BYTES);
    if ((startLsn + at) % PAGE_BYTES === 0) {
      const flags = wal[at + 2] ?? 0;
      if (at === 0 && flags & PAGE_FLAGS.continuesRecord) return false;
      at += flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short;
    }
    bytes.set(wal.subarray(at, end), length);
    length += Math.max(0, end - at);
    at = end;
  }
  const view = new DataView(bytes.buffer);
  const probes = new Set<number>();
  for (let at = 0; at < length;) {
    const size = at + RECORD_HEADER_BYTES <= length ? view.getUint32(at, true) : 0;
    if (size < RECORD_HEADER_BYTES || at + size > length) return false;
    const xid = view.getUint32(at + 4, true);
    const operation = view.getUint16(at + INFO_AT, true) & 0xfff0;
    const ending = String.fromCharCode(...bytes.subarray(at + size - PROBE_END.length, at + size));
    if (operation === LOGICAL_MESSAGE && size === PROBE_BYTES && ending === PROBE_END) probes.add(xid);
    else if (!HOUSEKEEPING.includes(operation) && !((operation & ~HAS_INFO) === COMMIT && probes.has(xid))) {
      return false;
    }
    at += Math.ceil(size / 8) * 8;
  }
  return true;
}
