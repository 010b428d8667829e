/**
 * Finds the commits that dropped a table, in the WAL alone.
 *
 * No record has the table's name. But a commit lists the OIDs that it dropped, and a hash of each catalog key that it
 * changed. The keys of a table and of its array type are (name, schema) and (_name, schema), and such a hash is the XOR
 * of its two parts. So two hashes that differ as those of the two names do point to that name, in whichever schema. The
 * commit may also have made or renamed that table, so the caller must look into the restored catalog.
 */
import { clipIdentifier, type Lsn } from "../../../base/mod.ts";
import type { ArchivedWal } from "./wal.ts";
import { type CommitRecord, createWalScanner } from "./wal_records.ts";

const COMMIT_HAS = { database: 1, subtransactions: 2, files: 4, invalidations: 8, drops: 256 };
const DROPPED_RELATION = 2;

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

type SearchedWal = Pick<ArchivedWal, "segmentBytes" | "stretches" | "readSegment">;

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
async function commitsIn(wal: SearchedWal, segment: number, endLsn: Lsn): Promise<CommitRecord[]> {
  const { segmentBytes } = wal;
  const nextSegmentLsn = (segment + 1) * segmentBytes;
  const commits: CommitRecord[] = [];
  const scanner = createWalScanner((commit) => commits.push(commit));
  for (let one = segment; one * segmentBytes < endLsn; one++) {
    scanner.scan(await wal.readSegment(one, endLsn), one * segmentBytes, endLsn);
    if (!scanner.mayBeInCommit() || scanner.lastRecordLsn() >= nextSegmentLsn) break;
  }
  return commits.filter(({ lsn }) => lsn < nextSegmentLsn);
}

function dropIn({ lsn, atMs, details }: CommitRecord, major: number, difference: number): TableDrop | null {
  const view = new DataView(details.buffer, details.byteOffset);
  const word = (at: number): number => view.getUint32(at, true);
  const has = details.length === 0 ? 0 : word(0);
  // The drop of a temporary table lists no files.
  if (!(has & COMMIT_HAS.database && has & COMMIT_HAS.files)) return null;
  const databaseOid = word(4);
  let at = 12;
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
  return hasName && oids.length > 0 ? { lsn, atMs: Math.floor(atMs), databaseOid, oids } : null;
}

/** Reads archived WAL backwards, and yields the commits that have probably dropped a table of this name. */
export async function* findTableDrops(
  wal: SearchedWal,
  major: number,
  name: string,
  onSegment: () => void,
): AsyncGenerator<TableDrop> {
  if (major < FIRST_MAJOR) {
    throw new Error(`The WAL of PostgreSQL ${major} does not tell which table a commit has dropped: give --time`);
  }
  const { segmentBytes } = wal;
  const difference = hashOfName(name) ^ hashOfName(clipIdentifier(`_${name}`));
  for (const { startLsn, endLsn } of wal.stretches.toReversed()) {
    for (let segment = Math.ceil(endLsn / segmentBytes) - 1; segment * segmentBytes >= startLsn; segment--) {
      onSegment();
      const commits = await commitsIn(wal, segment, endLsn);
      yield* commits.toReversed().flatMap((commit) => dropIn(commit, major, difference) ?? []);
    }
  }
}
