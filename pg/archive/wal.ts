import { forEachInParallel, formatLsn, type Lsn } from "../../base/mod.ts";
import { branchIdOf } from "./branches.ts";
import {
  ArchiveDamage,
  damageOf,
  historyKey,
  listArchivedTimelines,
  listArchivedWal,
  nullIfDamaged,
  readArchivedHistory,
  type WalObject,
  walObjectKey,
  type WalRange,
} from "./keys.ts";
import {
  type ArchivedPosition,
  type Bytes,
  formatWalHistory,
  headOfHistory,
  historyUpTo,
  type ObjectStore,
  sharedWalEnd,
  timelineEndLsn,
  timelineOfSegment,
  type WalArchive,
  type WalHistory,
} from "./types.ts";

const MAX_DOWNLOADS = 8;
/** A running cluster replaces tails while they are read. */
const MAX_LISTINGS = 4;
const MAX_UPLOADS = 4;
/**
 * An idle database would fill a segment with 80 000 tails. So a small tail that ends a block also repeats that block,
 * and the tails within it can go. A segment has this many blocks of each size.
 */
const BLOCKS_PER_SEGMENT = [64, 2048];
/** A tail is small if a block holds this many of its size. */
const SMALL_TAILS_PER_BLOCK = 4;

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
  proveTime(stretch: WalStretch): Promise<void>;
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

/** By timeline, up to where its WAL is that of a history. */
export type TimelineEnds = ReadonlyMap<number, Lsn>;

/** An object, up to where the history leaves its timeline. */
interface Piece extends WalStretch {
  readonly object: WalObject;
}

/** A timeline's first file begins with WAL of its parent. That may be the only copy, even if the timeline has lost. */
async function usableEndLsn(store: ObjectStore, history: WalHistory, timeline: number): Promise<Lsn> {
  const endLsn = timelineEndLsn(history, timeline);
  if (endLsn > 0) return endLsn;
  // A primary that never archived has left no history. The one that archived its WAL has.
  for (const later of (await listArchivedTimelines(store)).filter((one) => one >= timeline)) {
    // It is rarely needed, so its damage must not prevent every restore.
    const other = await readArchivedHistory(store, later).catch(nullIfDamaged);
    if (other?.some((one) => one.timeline === timeline)) return sharedWalEnd(history, historyUpTo(other, timeline));
  }
  return 0;
}

export async function readTimelineEnds(
  store: ObjectStore,
  history: WalHistory,
  objects: readonly WalObject[],
): Promise<TimelineEnds> {
  const ends = new Map<number, Lsn>();
  await forEachInParallel(
    new Set(objects.map(({ timeline }) => timeline)),
    MAX_DOWNLOADS,
    async (one) => ends.set(one, await usableEndLsn(store, history, one)),
  );
  return ends;
}

export function piecesOf(objects: readonly WalObject[], ends: TimelineEnds): Piece[] {
  return objects.map((object) => ({
    ...object,
    object,
    endLsn: Math.min(object.endLsn, ends.get(object.timeline) ?? 0),
  }))
    .filter(({ startLsn, endLsn }) => startLsn < endLsn)
    .sort((a, b) => a.startLsn - b.startLsn || b.endLsn - a.endLsn);
}

async function listPieces(store: ObjectStore, history: WalHistory): Promise<Piece[]> {
  const objects = await listArchivedWal(store);
  return piecesOf(objects, await readTimelineEnds(store, history, objects));
}

export function stretchesOf(pieces: readonly Piece[]): WalStretch[] {
  const stretches: { startLsn: Lsn; endLsn: Lsn; atMs: number }[] = [];
  for (const { startLsn, endLsn, atMs } of pieces) {
    const last = stretches.at(-1);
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
      !failed.has(walObjectKey(piece.object));
    if (isNext) lsn = piece.endLsn;
    return isNext;
  });
  const before = failed.size;
  await forEachInParallel(needed, MAX_DOWNLOADS, async ({ object, ...piece }) => {
    const key = walObjectKey(object);
    const bytes = await store.read(key).catch(damageOf);
    if (bytes instanceof ArchiveDamage) failed.set(key, bytes);
    else if (bytes?.length !== object.endLsn - object.startLsn) failed.set(key, null);
    else into.set(bytes.subarray(0, Math.min(piece.endLsn, endLsn) - piece.startLsn), piece.startLsn - startLsn);
  });
  // Other objects may have the same WAL.
  if (failed.size > before) return await assemble(store, pieces, startLsn, into, failed);
  return { endLsn: Math.min(lsn, endLsn), atMs: needed.at(-1)?.atMs ?? 0 };
}

/** Lists the WAL of a history. What a former primary archived after the fork is left out. */
export async function openArchivedWal(
  store: ObjectStore,
  history: WalHistory,
  segmentBytes: number,
): Promise<ArchivedWal> {
  let pieces = await listPieces(store, history);
  async function readUpToDamage(segment: number, wantedLsn: Lsn): Promise<SegmentRead> {
    const startLsn = segment * segmentBytes;
    const bytes = new Uint8Array(segmentBytes);
    const into = bytes.subarray(0, wantedLsn - startLsn);
    const failed = new Map<string, ArchiveDamage | null>();
    for (let listings = 1;; listings++) {
      const { endLsn, atMs } = await assemble(store, pieces, startLsn, into, failed);
      if (endLsn === startLsn + into.length) return { bytes, endLsn, atMs, damage: null };
      const damage = failed.values().find((one) => one !== null);
      if (damage || listings === MAX_LISTINGS) {
        const lost = `The archive has lost WAL after ${formatLsn(endLsn)}; it may have just expired`;
        return { bytes: bytes.fill(0, endLsn - startLsn), endLsn, atMs, damage: damage ?? new ArchiveDamage(lost) };
      }
      pieces = await listPieces(store, history);
    }
  }
  return {
    history,
    segmentBytes,
    stretches: stretchesOf(pieces),
    readUpToDamage,
    async proveTime({ endLsn, atMs }): Promise<void> {
      const last = pieces.findLast((one) => one.endLsn === endLsn && one.atMs === atMs);
      if (last) await store.read(walObjectKey(last.object));
    },
    async readSegment(segment, endLsn): Promise<Bytes> {
      const { bytes, damage } = await readUpToDamage(segment, endLsn);
      if (damage) throw damage;
      return bytes;
    },
  };
}

/** What the primary had flushed, asked for after `atMs`. */
export interface FlushedWal {
  readonly lsn: Lsn;
  readonly atMs: number;
}

/** Reads WAL of the primary's history; null if no member has it. */
export type ReadWalRange = (range: WalRange) => Promise<Bytes | null>;

/** Returns the objects that continue an archive. */
export function nextWalObjects({ history, position, segmentBytes }: WalArchive, flushed: FlushedWal): WalObject[] {
  const objects: WalObject[] = [];
  for (let { lsn } = position; lsn < flushed.lsn && objects.length < MAX_UPLOADS;) {
    const segment = Math.floor(lsn / segmentBytes);
    const timeline = timelineOfSegment(history, segment, segmentBytes);
    const endLsn = Math.min(flushed.lsn, (segment + 1) * segmentBytes);
    const folder = endLsn % segmentBytes === 0 ? "wal" : "tail";
    const startLsn = folder === "tail" && timeline === position.timeline
      ? tailStart(lsn, endLsn, segmentBytes)
      : segment * segmentBytes;
    objects.push({ folder, timeline, startLsn, endLsn, atMs: endLsn === flushed.lsn ? flushed.atMs : position.atMs });
    lsn = endLsn;
  }
  return objects;
}

function tailStart(fromLsn: Lsn, endLsn: Lsn, segmentBytes: number): Lsn {
  const blockBytes = BLOCKS_PER_SEGMENT.map((count) => segmentBytes / count).find((bytes) =>
    endLsn >= fromLsn - fromLsn % bytes + bytes && (endLsn - fromLsn) * SMALL_TAILS_PER_BLOCK <= bytes
  );
  return fromLsn - fromLsn % (blockBytes ?? 1);
}

/** Uploads objects. Returns how far they are durable without a hole; null if nobody has the WAL of the first. */
export async function uploadWalObjects(
  store: ObjectStore,
  objects: readonly WalObject[],
  readWal: ReadWalRange,
): Promise<ArchivedPosition | null> {
  let count = objects.length;
  await forEachInParallel(objects.entries(), MAX_UPLOADS, async ([at, object]) => {
    const bytes = await readWal(object);
    if (bytes === null) count = Math.min(count, at);
    else await store.create(walObjectKey(object), bytes);
  });
  const last = objects[count - 1];
  return last ? { timeline: last.timeline, lsn: last.endLsn, atMs: last.atMs } : null;
}

/**
 * Stores the primary's history, which a restore then follows. Returns false if its branch has a later timeline in the
 * archive, or if another branch has given one of its new timelines' numbers another meaning.
 */
export async function claimTimeline(store: ObjectStore, { id, history, position }: WalArchive): Promise<boolean> {
  const { timeline } = headOfHistory(history);
  const meaningOf = (some: WalHistory, number: number): string => {
    const own = historyUpTo(some, number);
    return `${own.at(-1)?.beginLsn} ${branchIdOf(id, own)}`;
  };
  for (const number of (await listArchivedTimelines(store)).filter((one) => one > position.timeline)) {
    const other = await readArchivedHistory(store, number).catch(nullIfDamaged);
    // A rival may have a key of its own. With a timeline that is archived already, no number is in question.
    if (other === null && position.timeline === timeline) continue;
    const isRival = other !== null && branchIdOf(id, other) !== branchIdOf(id, history);
    const isAmbiguous = isRival &&
      other.some(({ timeline: one }) =>
        timelineEndLsn(history, one) > 0 && meaningOf(other, one) !== meaningOf(history, one)
      );
    if (isAmbiguous || number > timeline && !isRival) return false;
  }
  const text = formatWalHistory(history);
  return await store.create(historyKey(timeline), new TextEncoder().encode(text)) === "created" ||
    // A damaged history proves nothing, so it counts as another primary's.
    formatWalHistory(await readArchivedHistory(store, timeline).catch(nullIfDamaged) ?? []) === text;
}

/** Members keep no WAL before this position for an archive. */
export function backlogStartLsn(flushedLsn: Lsn, maxBacklogBytes: number, segmentBytes: number): Lsn {
  return Math.max(0, Math.floor((flushedLsn - maxBacklogBytes) / segmentBytes)) * segmentBytes;
}
