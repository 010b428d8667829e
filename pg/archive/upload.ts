import { forEachInParallel, type Lsn } from "../../base/mod.ts";
import {
  formatWalHistory,
  headOfHistory,
  timelineOfSegment,
} from "./history.ts";
import {
  historyKey,
  newestArchivedTimeline,
  readArchivedHistory,
  type WalObject,
  walObjectKey,
  type WalRange,
} from "./keys.ts";
import type { ObjectStore } from "./object_store.ts";
import type { ArchivedPosition, WalArchive } from "./types.ts";

const MAX_UPLOADS = 4;
/**
 * An idle database would fill a segment with 80 000 tails. So a small tail that ends a block also repeats that block,
 * and the tails within it can go. A segment has this many blocks of each size.
 */
const BLOCKS_PER_SEGMENT = [64, 2048];
/** A tail is small if a block holds this many of its size. */
const SMALL_TAILS_PER_BLOCK = 4;

/** What the primary had flushed, asked for after `atMs`. */
export interface FlushedWal {
  readonly lsn: Lsn;
  readonly atMs: number;
}

/** Reads WAL of the primary's history; null if no member has it. */
export type ReadWalRange = (
  range: WalRange,
) => Promise<Uint8Array<ArrayBuffer> | null>;

/** Returns the objects that continue an archive. */
export function nextWalObjects(
  { history, position, segmentBytes }: WalArchive,
  flushed: FlushedWal,
): WalObject[] {
  const objects: WalObject[] = [];
  for (
    let { lsn } = position;
    lsn < flushed.lsn && objects.length < MAX_UPLOADS;
  ) {
    const segment = Math.floor(lsn / segmentBytes);
    const timeline = timelineOfSegment(history, segment, segmentBytes);
    const endLsn = Math.min(flushed.lsn, (segment + 1) * segmentBytes);
    const folder = endLsn % segmentBytes === 0 ? "wal" : "tail";
    const startLsn = folder === "tail" && timeline === position.timeline
      ? tailStart(lsn, endLsn, segmentBytes)
      : segment * segmentBytes;
    objects.push({
      folder,
      timeline,
      startLsn,
      endLsn,
      atMs: endLsn === flushed.lsn ? flushed.atMs : position.atMs,
    });
    lsn = endLsn;
  }
  return objects;
}

function tailStart(fromLsn: Lsn, endLsn: Lsn, segmentBytes: number): Lsn {
  const blockBytes = BLOCKS_PER_SEGMENT.map((count) => segmentBytes / count)
    .find((bytes) =>
      endLsn >= fromLsn - fromLsn % bytes + bytes &&
      (endLsn - fromLsn) * SMALL_TAILS_PER_BLOCK <= bytes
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
  await forEachInParallel(
    objects.entries(),
    MAX_UPLOADS,
    async ([at, object]) => {
      const bytes = await readWal(object);
      if (bytes === null) count = Math.min(count, at);
      else await store.create(walObjectKey(object), bytes);
    },
  );
  const last = objects[count - 1];
  return last
    ? { timeline: last.timeline, lsn: last.endLsn, atMs: last.atMs }
    : null;
}

/**
 * Stores the primary's history, which a restore then follows. Returns false if the archive has this timeline from
 * another primary, or a later one. That happens after `pgraft recover` on a member that was behind.
 */
export async function claimTimeline(
  store: ObjectStore,
  { history }: WalArchive,
): Promise<boolean> {
  const { timeline } = headOfHistory(history);
  if (await newestArchivedTimeline(store) > timeline) return false;
  const text = formatWalHistory(history);
  return await store.create(
        historyKey(timeline),
        new TextEncoder().encode(text),
      ) === "created" ||
    formatWalHistory(await readArchivedHistory(store, timeline)) === text;
}

/** Members keep no WAL before this position for an archive. */
export function backlogStartLsn(
  flushedLsn: Lsn,
  maxBacklogBytes: number,
  segmentBytes: number,
): Lsn {
  return Math.max(
    0,
    Math.floor((flushedLsn - maxBacklogBytes) / segmentBytes),
  ) * segmentBytes;
}
