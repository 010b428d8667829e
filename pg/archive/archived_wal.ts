import { forEachInParallel, formatLsn, type Lsn } from "../../base/mod.ts";
import {
  parseWalHistory,
  sharedWalEnd,
  timelineEndLsn,
  type WalHistory,
} from "./history.ts";
import {
  historyKey,
  listArchivedWal,
  type WalObject,
  walObjectKey,
} from "./keys.ts";
import type { ObjectStore } from "./object_store.ts";

const MAX_DOWNLOADS = 8;
/** A running cluster replaces tails while they are read. */
const MAX_LISTINGS = 4;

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
  readSegment(segment: number, endLsn: Lsn): Promise<Uint8Array<ArrayBuffer>>;
}

/** An object, up to where the history leaves its timeline. */
interface Piece extends WalStretch {
  readonly object: WalObject;
}

/** A timeline's first file begins with WAL of its parent. That may be the only copy, even if the timeline has lost. */
async function usableEndLsn(
  store: ObjectStore,
  history: WalHistory,
  timeline: number,
): Promise<Lsn> {
  const endLsn = timelineEndLsn(history, timeline);
  if (endLsn > 0) return endLsn;
  // It is rarely needed, so its damage must not prevent every restore.
  const bytes = await store.read(historyKey(timeline)).catch(() => null);
  return bytes === null ? 0 : sharedWalEnd(
    history,
    parseWalHistory(timeline, new TextDecoder().decode(bytes)),
  );
}

async function listPieces(
  store: ObjectStore,
  history: WalHistory,
): Promise<Piece[]> {
  const objects = await listArchivedWal(store);
  const ends = new Map<number, Lsn>();
  await forEachInParallel(
    new Set(objects.map(({ timeline }) => timeline)),
    MAX_DOWNLOADS,
    async (one) => ends.set(one, await usableEndLsn(store, history, one)),
  );
  return objects.map((object) => ({
    ...object,
    object,
    endLsn: Math.min(object.endLsn, ends.get(object.timeline) ?? 0),
  }))
    .filter(({ startLsn, endLsn }) => startLsn < endLsn)
    .sort((a, b) => a.startLsn - b.startLsn || b.endLsn - a.endLsn);
}

function stretchesOf(pieces: readonly Piece[]): WalStretch[] {
  const stretches: { startLsn: Lsn; endLsn: Lsn; atMs: number }[] = [];
  for (const { startLsn, endLsn, atMs } of pieces) {
    const last = stretches.at(-1);
    if (!last || startLsn > last.endLsn) {
      stretches.push({ startLsn, endLsn, atMs });
    } else if (endLsn >= last.endLsn) Object.assign(last, { endLsn, atMs });
  }
  return stretches;
}

/** Fills a buffer with the WAL from `startLsn` on. Returns false if some is missing. */
async function assemble(
  store: ObjectStore,
  pieces: readonly Piece[],
  startLsn: Lsn,
  into: Uint8Array,
): Promise<boolean> {
  const endLsn = startLsn + into.length;
  let lsn = startLsn;
  const needed = pieces.filter((piece) => {
    const isNext = lsn < endLsn && piece.startLsn <= lsn && piece.endLsn > lsn;
    if (isNext) lsn = piece.endLsn;
    return isNext;
  });
  let isWhole = lsn >= endLsn;
  await forEachInParallel(
    needed,
    MAX_DOWNLOADS,
    async ({ object, ...piece }) => {
      const bytes = await store.read(walObjectKey(object));
      if (bytes?.length !== object.endLsn - object.startLsn) isWhole = false;
      else {into.set(
          bytes.subarray(0, Math.min(piece.endLsn, endLsn) - piece.startLsn),
          piece.startLsn - startLsn,
        );}
    },
  );
  return isWhole;
}

/** Lists the WAL of a history. What a former primary archived after the fork is left out. */
export async function openArchivedWal(
  store: ObjectStore,
  history: WalHistory,
  segmentBytes: number,
): Promise<ArchivedWal> {
  let pieces = await listPieces(store, history);
  return {
    history,
    segmentBytes,
    stretches: stretchesOf(pieces),
    async proveTime({ endLsn, atMs }): Promise<void> {
      const last = pieces.findLast((one) =>
        one.endLsn === endLsn && one.atMs === atMs
      );
      if (last) await store.read(walObjectKey(last.object));
    },
    async readSegment(segment, endLsn): Promise<Uint8Array<ArrayBuffer>> {
      const startLsn = segment * segmentBytes;
      const bytes = new Uint8Array(segmentBytes);
      for (
        let listings = 1;
        !await assemble(
          store,
          pieces,
          startLsn,
          bytes.subarray(0, endLsn - startLsn),
        );
        listings++
      ) {
        if (listings === MAX_LISTINGS) {
          throw new Error(
            `The archive has lost WAL after ${
              formatLsn(startLsn)
            }; it may have just expired. Choose another time`,
          );
        }
        pieces = await listPieces(store, history);
      }
      return bytes;
    },
  };
}
