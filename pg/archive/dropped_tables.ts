/**
 * Finds the commits that dropped a table, in the WAL alone.
 *
 * No record has the table's name. But a commit lists the OIDs that it dropped, and a hash of each catalog key that it
 * changed. The keys of a table and of its array type are (name, schema) and (_name, schema), and such a hash is the XOR
 * of its two parts. So two hashes that differ as those of the two names do point to that name, in whichever schema. The
 * commit may also have made or renamed that table, so the caller must look into the restored catalog.
 */
import { Buffer } from "node:buffer";
import { clipIdentifier, type Lsn } from "../../base/mod.ts";
import type { ArchivedWal } from "./wal.ts";

const PAGE_BYTES = 8192;
const PAGE_HEADER_BYTES = { short: 24, long: 40 };
const PAGE_FLAGS = { continuesRecord: 1, longHeader: 2 };
const RECORD_HEADER_BYTES = 24;
const RECORD_INFO_AT = 16;
/** A commit with details, and that of a prepared transaction: resource manager and operation. */
const COMMITS: readonly number[] = [0x0180, 0x01b0];
/** The bytes of each kind of header between a commit's own header and its data. The two highest come last. */
const DATA_HEADER_BYTES: Readonly<Record<number, number>> = { 255: 2, 254: 5, 253: 3, 252: 5 };
const FIRST_LENGTH_HEADER = 254;
const COMMIT_HAS = { database: 1, subtransactions: 2, files: 4, invalidations: 8, drops: 256 };
const DROPPED_RELATION = 2;
const POSTGRES_EPOCH_MS = Date.UTC(2000, 0);
/** Older versions do not list what a commit has dropped. */
const FIRST_MAJOR = 15;
const WIDE_DROPS_MAJOR = 18;

/** A commit that has probably dropped a table of some name. */
export interface TableDrop {
  /** Where its record begins. */
  readonly lsn: Lsn;
  readonly atMs: number;
  readonly databaseOid: number;
  /** The tables, indexes and sequences that it dropped. */
  readonly oids: readonly number[];
}

interface CommitRecord {
  readonly lsn: Lsn;
  readonly bytes: Uint8Array;
}

/** PostgreSQL's hash of a name, which is a variant of Bob Jenkins's lookup3. */
function hashOfName(name: string): number {
  const key = new TextEncoder().encode(name);
  const padded = new Uint8Array(key.length + 12);
  padded.set(key);
  const view = new DataView(padded.buffer);
  const rotate = (word: number, bits: number): number => word << bits | word >>> 32 - bits;
  const start = 0x9e3779b9 + key.length + 3_923_095;
  let [a, b, c] = [start, start, start];
  for (let at = 0;; at += 12) {
    const isLast = key.length - at < 12;
    a = a + view.getInt32(at, true) | 0;
    b = b + view.getInt32(at + 4, true) | 0;
    c = c + (view.getInt32(at + 8, true) << (isLast ? 8 : 0)) | 0;
    if (isLast) break;
    for (const bits of [4, 6, 8, 16, 19, 4]) [a, b, c] = [b, c + b | 0, a - c ^ rotate(c, bits)];
  }
  for (const bits of [14, 11, 25, 16, 4, 14, 24]) [a, b, c] = [b, (c ^ b) - rotate(b, bits) | 0, a];
  return b;
}

/** The commits that begin in a segment. The last one may end in a later segment. */
async function commitsIn(
  readSegment: (segment: number) => Promise<Uint8Array>,
  segmentBytes: number,
  segment: number,
  endLsn: Lsn,
): Promise<CommitRecord[]> {
  const commits: CommitRecord[] = [];
  const nextSegmentLsn = (segment + 1) * segmentBytes;
  let bytes: Uint8Array = new Uint8Array();
  let open: { readonly lsn: Lsn; readonly pieces: Uint8Array[] } | null = null;
  for (let lsn = segment * segmentBytes; lsn < endLsn && (open || lsn < nextSegmentLsn); lsn += PAGE_BYTES) {
    if (lsn % segmentBytes === 0) bytes = await readSegment(lsn / segmentBytes);
    const page = bytes.subarray(lsn % segmentBytes).subarray(0, Math.min(PAGE_BYTES, endLsn - lsn));
    if (page.length < PAGE_HEADER_BYTES.short) break;
    const view = new DataView(page.buffer, page.byteOffset);
    const flags = view.getUint16(2, true);
    let leftBytes = flags & PAGE_FLAGS.continuesRecord ? view.getUint32(16, true) : 0;
    // A crash has cut the record off.
    if (leftBytes === 0) open = null;
    for (let at = flags & PAGE_FLAGS.longHeader ? PAGE_HEADER_BYTES.long : PAGE_HEADER_BYTES.short; at < page.length;) {
      if (leftBytes === 0) {
        leftBytes = view.getUint32(at, true);
        if (leftBytes === 0 || lsn >= nextSegmentLsn) break;
        // If the header goes on in the next page, the kind is known only at the end.
        const mayBeCommit = at + RECORD_HEADER_BYTES > page.length || isCommit(view, at);
        open = mayBeCommit ? { lsn: lsn + at, pieces: [] } : null;
      }
      const count = Math.min(leftBytes, page.length - at);
      open?.pieces.push(page.subarray(at, at + count));
      at += Math.ceil(count / 8) * 8;
      leftBytes -= count;
      if (leftBytes > 0 || !open) continue;
      const whole = new Uint8Array(Buffer.concat(open.pieces));
      if (isCommit(new DataView(whole.buffer), 0)) commits.push({ lsn: open.lsn, bytes: whole });
      open = null;
    }
  }
  return commits;
}

function isCommit(view: DataView, recordAt: number): boolean {
  return COMMITS.includes(view.getUint16(recordAt + RECORD_INFO_AT, true) & 0xfff0);
}

function dropIn({ lsn, bytes }: CommitRecord, major: number, difference: number): TableDrop | null {
  const view = new DataView(bytes.buffer);
  const word = (at: number): number => view.getUint32(at, true);
  let at = RECORD_HEADER_BYTES;
  for (let id = 0; id < FIRST_LENGTH_HEADER; at += DATA_HEADER_BYTES[id] ?? Infinity) id = view.getUint8(at);
  const atMs = POSTGRES_EPOCH_MS + Number(view.getBigInt64(at, true) / 1000n);
  const has = word(at + 8);
  // The drop of a temporary table lists no files.
  if (!(has & COMMIT_HAS.database && has & COMMIT_HAS.files)) return null;
  const databaseOid = word(at + 12);
  at += 20;
  /** Passes a list, and returns where its items begin. */
  const nextList = (flag: number, itemBytes: number): number[] => {
    if (!(has & flag)) return [];
    const [count, first] = [word(at), at + 4];
    at = first + count * itemBytes;
    return Array.from({ length: count }, (_, number) => first + number * itemBytes);
  };
  nextList(COMMIT_HAS.subtransactions, 4);
  nextList(COMMIT_HAS.files, 12);
  const oids = nextList(COMMIT_HAS.drops, major < WIDE_DROPS_MAJOR ? 12 : 16)
    .filter((item) => word(item) === DROPPED_RELATION).map((item) => word(item + 8));
  const hashes = new Set(
    nextList(COMMIT_HAS.invalidations, 16).filter((item) => view.getInt8(item) >= 0).map((item) => word(item + 8) | 0),
  );
  const hasName = hashes.values().some((hash) => hashes.has(hash ^ difference));
  return hasName && oids.length > 0 ? { lsn, atMs, databaseOid, oids } : null;
}

/** Reads archived WAL backwards, and yields the commits that have probably dropped a table of this name. */
export async function* findTableDrops(
  wal: Pick<ArchivedWal, "segmentBytes" | "stretches" | "readSegment">,
  major: number,
  name: string,
  onSegment: (lsn: Lsn) => void,
): AsyncGenerator<TableDrop> {
  if (major < FIRST_MAJOR) {
    throw new Error(`The WAL of PostgreSQL ${major} does not tell which table a commit has dropped: give --time`);
  }
  const { segmentBytes } = wal;
  const difference = hashOfName(name) ^ hashOfName(clipIdentifier(`_${name}`));
  for (const { startLsn, endLsn } of wal.stretches.toReversed()) {
    for (let segment = Math.ceil(endLsn / segmentBytes) - 1; segment * segmentBytes >= startLsn; segment--) {
      onSegment(segment * segmentBytes);
      const commits = await commitsIn((one) => wal.readSegment(one, endLsn), segmentBytes, segment, endLsn);
      yield* commits.toReversed().flatMap((commit) => dropIn(commit, major, difference) ?? []);
    }
  }
}
