/**
 * Searches archived WAL for the commit that dropped a table, given only the table's name.
 *
 * No WAL record contains that name. But a commit lists the OIDs that it dropped, and its cache invalidations carry a
 * hash of each catalog key that it changed. A table's key is (name, schema), its array type's is (_name, schema), and a
 * key's hash is the XOR of its two parts. XORing both hashes cancels the schema, and leaves a fingerprint that depends
 * on the name alone.
 *
 * A match may also be a commit that created or renamed the table, so the caller must check the restored catalog.
 *
 * @module
 */
import { clipIdentifier, type Lsn } from "../../../base/mod.ts";
import type { ArchivedWal } from "./wal.ts";
import { type CommitRecord, WalScanner } from "./wal_records.ts";

/** The `XACT_XINFO_HAS_*` flags, which say which sections a commit record has. */
const COMMIT_HAS = { database: 1, subtransactions: 2, files: 4, invalidations: 8, drops: 256 };
/** The size of one item in each list section. */
const ITEM_BYTES = { subtransaction: 4, file: 12, drop: 12, wideDrop: 16, invalidation: 16 };
/** The database's OID follows the flags. */
const DATABASE_OFFSET = 4;
/** The flags, the database's OID and its tablespace's OID precede the lists. */
const FIRST_LIST_OFFSET = 12;
/** The offset of the OID in a dropped statistics entry, and of the hash in a catalog cache invalidation. */
const ITEM_VALUE_OFFSET = 8;
/** `PGSTAT_KIND_RELATION`. */
const DROPPED_RELATION = 2;

/** Older versions do not list what a commit has dropped. */
const FIRST_MAJOR = 15;
/** From this version on, a dropped statistics entry has a 64-bit object ID. */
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

/**
 * Hashes a name exactly as PostgreSQL's `hash_bytes()` does on a little-endian machine (src/common/hashfn.c). That is a
 * variant of Bob Jenkins's lookup3, and all constants come from there. `| 0` wraps a result to 32 bits.
 */
function hashOfName(name: string): number {
  const key = new TextEncoder().encode(name);
  const padded = new Uint8Array(key.length + 12);
  padded.set(key);
  const view = new DataView(padded.buffer);
  const rotate = (word: number, bits: number): number => (word << bits) | (word >>> (32 - bits));
  const start = 0x9e3779b9 + key.length + 3_923_095;
  let a = start;
  let b = start;
  let c = start;

  // The input is consumed three words at a time. Each mixing step updates one word, and rotates the words' roles.
  for (let offset = 0;; offset += 12) {
    const isLast = key.length - offset < 12;
    a = (a + view.getInt32(offset, true)) | 0;
    b = (b + view.getInt32(offset + 4, true)) | 0;
    // In the last block, PostgreSQL leaves the lowest byte of the third word unused.
    c = (c + (view.getInt32(offset + 8, true) << (isLast ? 8 : 0))) | 0;
    if (isLast) break;
    for (const bits of [4, 6, 8, 16, 19, 4]) [a, b, c] = [b, (c + b) | 0, (a - c) ^ rotate(c, bits)];
  }
  // The `final()` macro. After its seven steps, the word that PostgreSQL calls `c` and returns is in `b`.
  for (const bits of [14, 11, 25, 16, 4, 14, 24]) [a, b, c] = [b, ((c ^ b) - rotate(b, bits)) | 0, a];
  return b;
}

/** The commits that begin in a segment. The last one may end in a later segment. */
async function commitsIn(wal: SearchedWal, segment: number, endLsn: Lsn): Promise<CommitRecord[]> {
  const { segmentBytes } = wal;
  const nextSegmentLsn = (segment + 1) * segmentBytes;
  const commits: CommitRecord[] = [];
  const scanner = new WalScanner((commit) => commits.push(commit));
  for (let current = segment; current * segmentBytes < endLsn; current++) {
    scanner.scan(await wal.readSegment(current, endLsn), current * segmentBytes, endLsn);
    const hasUnfinishedCommit = scanner.mayBeInCommit() && scanner.lastRecordLsn() < nextSegmentLsn;
    if (!hasUnfinishedCommit) break;
  }
  return commits.filter(({ lsn }) => lsn < nextSegmentLsn);
}

/**
 * Parses a commit record, and returns what it dropped if its invalidations match a name's fingerprint. The sections
 * must be read in this order, and each is present only if its flag is set:
 *
 *     flags | database, tablespace | subtransactions | files | dropped statistics | invalidations
 */
function dropIn({ lsn, atMs, details }: CommitRecord, major: number, fingerprint: number): TableDrop | null {
  const view = new DataView(details.buffer, details.byteOffset);
  const word = (offset: number): number => view.getUint32(offset, true);
  const flags = details.length === 0 ? 0 : word(0);
  // The drop of a temporary table lists no files.
  if (!(flags & COMMIT_HAS.database && flags & COMMIT_HAS.files)) return null;
  const databaseOid = word(DATABASE_OFFSET);

  let offset = FIRST_LIST_OFFSET;
  /** Consumes a list section, which is a count followed by items, and returns the offsets of the items. */
  const nextList = (flag: number, itemBytes: number): number[] => {
    if (!(flags & flag)) return [];
    const count = word(offset);
    const first = offset + Uint32Array.BYTES_PER_ELEMENT;
    offset = first + count * itemBytes;
    return Array.from({ length: count }, (_, index) => first + index * itemBytes);
  };
  nextList(COMMIT_HAS.subtransactions, ITEM_BYTES.subtransaction);
  nextList(COMMIT_HAS.files, ITEM_BYTES.file);
  const drops = nextList(COMMIT_HAS.drops, major < WIDE_DROPS_MAJOR ? ITEM_BYTES.drop : ITEM_BYTES.wideDrop);
  const invalidations = nextList(COMMIT_HAS.invalidations, ITEM_BYTES.invalidation);

  const oids = drops.filter((item) => word(item) === DROPPED_RELATION).map((item) => word(item + ITEM_VALUE_OFFSET));
  // A negative ID marks an invalidation of something other than a catalog cache entry.
  const cacheEntries = invalidations.filter((item) => view.getInt8(item) >= 0);
  const hashes = new Set(cacheEntries.map((item) => view.getInt32(item + ITEM_VALUE_OFFSET, true)));

  // Look for two hashes whose XOR is the fingerprint: the table's and its array type's.
  const hasName = hashes.values().some((hash) => hashes.has(hash ^ fingerprint));
  return hasName && oids.length > 0 ? { lsn, atMs: Math.floor(atMs), databaseOid, oids } : null;
}

/**
 * Yields the commits that have probably dropped a table of this name, newest first.
 *
 * @param major The major version of the PostgreSQL that wrote the WAL.
 * @param onSegment Called before each segment is searched.
 */
export async function* findTableDrops(
  wal: SearchedWal,
  major: number,
  name: string,
  onSegment: () => void,
): AsyncGenerator<TableDrop> {
  if (major < FIRST_MAJOR) {
    throw new Error(`Cannot search the WAL of PostgreSQL ${major} for a dropped table. Use --time instead`);
  }
  const { segmentBytes } = wal;
  const fingerprint = hashOfName(name) ^ hashOfName(clipIdentifier(`_${name}`));
  for (const { startLsn, endLsn } of wal.stretches.toReversed()) {
    for (let segment = Math.ceil(endLsn / segmentBytes) - 1; segment * segmentBytes >= startLsn; segment--) {
      onSegment();
      const commits = await commitsIn(wal, segment, endLsn);
      const drops = commits.toReversed().map((commit) => dropIn(commit, major, fingerprint));
      yield* drops.filter((drop) => drop !== null);
    }
  }
}
