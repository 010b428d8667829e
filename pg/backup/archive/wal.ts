import { forEachInParallel, formatLsn, type Lsn } from "../../../base/mod.ts";
import { ArchiveDamage, damageOf, readHistories } from "./keys.ts";
import {
  type BaseBackup,
  type Bytes,
  type ObjectStore,
  sharedWalEnd,
  timelineEndLsn,
  type WalHistory,
} from "./types.ts";
import { type ArchivedRange, listArchivedWal, listWalObjects, type WalObject } from "./wal_index.ts";

const MAX_DOWNLOADS = 8;
/** A recovery reads a few segments ahead, and a segment of a quiet database spans several folders. */
const MAX_CACHED_FOLDERS = 16;

/** WAL without a hole. */
export interface WalStretch {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  /** It has the commits up to this time. */
  readonly atMs: number;
}

/** The archived WAL of one history, as it was when it was opened. */
export interface ArchivedWal {
  readonly history: WalHistory;
  readonly segmentBytes: number;
  /** Oldest first. */
  readonly stretches: readonly WalStretch[];
  /** A stretch's time is only part of an object's name. This reads that object, and throws if the store refuses it. */
  authenticateEndTime(stretch: WalStretch): Promise<void>;
  /** Returns a segment, with zeros from `endLsn` on. */
  readSegment(segment: number, endLsn: Lsn): Promise<Bytes>;
  /** Like `readSegment`, but a damaged or lost object only ends the WAL early. */
  readUpToDamage(segment: number, endLsn: Lsn): Promise<SegmentRead>;
}

/** A segment, with zeros from `endLsn` on. */
export interface SegmentRead {
  readonly bytes: Bytes;
  readonly endLsn: Lsn;
  /** It has the commits up to this time; 0 if no object of it was read. */
  readonly atMs: number;
  /** Why it ends before the position that was asked for. */
  readonly damage: ArchiveDamage | null;
}

/** A range, up to where a history leaves its timeline. */
type Piece = ArchivedRange & { readonly storedEndLsn: Lsn };

/** What an archive's listings have shown. */
export interface ListedWal {
  readonly ranges: readonly ArchivedRange[];
  /** By timeline. */
  readonly histories: ReadonlyMap<number, WalHistory>;
}

/** The WAL of a history. A primary also uploads WAL of earlier timelines, which counts even if its own is abandoned. */
export function piecesOf({ ranges, histories }: ListedWal, history: WalHistory): Piece[] {
  const ends = new Map([...histories].map(([timeline, other]) => [timeline, sharedWalEnd(history, other)]));
  return ranges
    .map((one) => ({ ...one, storedEndLsn: one.endLsn, endLsn: Math.min(one.endLsn, ends.get(one.timeline) ?? 0) }))
    .filter(({ startLsn, endLsn }) => startLsn < endLsn)
    .sort((a, b) => a.startLsn - b.startLsn || b.endLsn - a.endLsn);
}

/**
 * Merges adjacent pieces.
 *
 * Segments are uploaded in parallel, so a crash can leave later ones without an earlier one. If no later object names
 * the missing WAL as durable, it is such an unfinished upload, and the archive ends there. Otherwise it was lost.
 *
 * @param knownLsn A position that is known to have been durable.
 */
export function stretchesOf(pieces: readonly Piece[], knownLsn: Lsn): WalStretch[] {
  const stretches: { startLsn: Lsn; endLsn: Lsn; atMs: number }[] = [];
  const durableLsn = pieces.reduce(
    (lsn, one) => Math.max(lsn, one.kind === "object" ? one.durableLsn : one.endLsn),
    knownLsn,
  );
  for (const { startLsn, endLsn, atMs } of pieces) {
    const last = stretches.at(-1);
    if (last && startLsn > last.endLsn && last.endLsn >= durableLsn) break;
    if (!last || startLsn > last.endLsn) stretches.push({ startLsn, endLsn, atMs });
    // A segment that was written again has no time.
    else if (endLsn >= last.endLsn) Object.assign(last, { endLsn, atMs: atMs || last.atMs });
  }
  return stretches;
}

/**
 * Fills a buffer with the WAL from `startLsn` on, and returns how far that has worked. `failed` receives the objects
 * that are damaged, or gone (null).
 */
async function assemble(
  store: ObjectStore,
  pieces: readonly Piece[],
  startLsn: Lsn,
  into: Uint8Array,
  failed: Map<string, ArchiveDamage | null>,
): Promise<Pick<SegmentRead, "endLsn" | "atMs">> {
  const endLsn = startLsn + into.length;
  let lsn = startLsn;
  const needed = pieces.filter((piece) => {
    const isNext = lsn < endLsn && piece.startLsn <= lsn && piece.endLsn > lsn &&
      !failed.has(piece.key);
    if (isNext) lsn = piece.endLsn;
    return isNext;
  });
  const before = failed.size;
  await forEachInParallel(needed, MAX_DOWNLOADS, async ({ key, ...piece }) => {
    const bytes = await store.read(key).catch(damageOf);
    if (bytes instanceof ArchiveDamage) failed.set(key, bytes);
    else if (bytes?.length !== piece.storedEndLsn - piece.startLsn) failed.set(key, null);
    else into.set(bytes.subarray(0, Math.min(piece.endLsn, endLsn) - piece.startLsn), piece.startLsn - startLsn);
  });
  // Other objects may have the same WAL.
  if (failed.size > before) return await assemble(store, pieces, startLsn, into, failed);
  return { endLsn: Math.min(lsn, endLsn), atMs: needed.at(-1)?.atMs ?? 0 };
}

/** Reads the WAL of a history. What a former primary archived after the fork is left out. */
export function archivedWalOf(
  store: ObjectStore,
  listed: ListedWal & { readonly backups?: readonly BaseBackup[] },
  history: WalHistory,
  segmentBytes: number,
): ArchivedWal {
  const pieces = piecesOf(listed, history);
  const backupEnds = listed.backups?.map(({ endLsn, timeline }) => Math.min(endLsn, timelineEndLsn(history, timeline)));
  const cache = new Map<string, WalObject[]>();
  async function objectsOf(range: ArchivedRange): Promise<WalObject[]> {
    if (range.kind === "object") return [range];
    const objects = cache.get(range.folder) ?? await listWalObjects(store, range.folder, range.timeline);
    if (cache.size >= MAX_CACHED_FOLDERS) cache.clear();
    cache.set(range.folder, objects);
    return objects;
  }
  async function readUpToDamage(segment: number, wantedLsn: Lsn): Promise<SegmentRead> {
    const startLsn = segment * segmentBytes;
    const bytes = new Uint8Array(segmentBytes);
    const into = bytes.subarray(0, wantedLsn - startLsn);
    const ranges: WalObject[] = [];
    for (const range of listed.ranges) {
      if (range.startLsn < startLsn + into.length && range.endLsn > startLsn) ranges.push(...await objectsOf(range));
    }
    const failed = new Map<string, ArchiveDamage | null>();
    const { endLsn, atMs } = await assemble(store, piecesOf({ ...listed, ranges }, history), startLsn, into, failed);
    if (endLsn === startLsn + into.length) return { bytes, endLsn, atMs, damage: null };
    const damage = failed.values().find((one) => one !== null) ??
      new ArchiveDamage(`The archive has lost WAL after ${formatLsn(endLsn)}; it may have just expired`);
    return { bytes: bytes.fill(0, endLsn - startLsn), endLsn, atMs, damage };
  }
  return {
    history,
    segmentBytes,
    stretches: stretchesOf(pieces, Math.max(0, ...backupEnds ?? [])),
    readUpToDamage,
    async authenticateEndTime({ endLsn, atMs }): Promise<void> {
      const last = pieces.findLast((one) => one.endLsn === endLsn && one.atMs === atMs);
      if (last) await store.read(last.key);
    },
    async readSegment(segment, endLsn): Promise<Bytes> {
      const { bytes, damage } = await readUpToDamage(segment, endLsn);
      if (damage) throw damage;
      return bytes;
    },
  };
}

/** Lists the WAL of a known history. */
export async function openArchivedWal(
  store: ObjectStore,
  history: WalHistory,
  segmentBytes: number,
): Promise<ArchivedWal> {
  const listed = { ranges: await listArchivedWal(store), histories: await readHistories(store, [history]) };
  return archivedWalOf(store, listed, history, segmentBytes);
}
