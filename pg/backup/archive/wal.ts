/**
 * Reads archived WAL. The primary also uploads partial segments, so a segment may be spread over many objects, which
 * can overlap or come from several timelines. This module works out which WAL is contiguous on a given history, and
 * reassembles segments from the objects.
 *
 * ```text
 * pieces (stored ranges, clipped to the history)   [----)[------)       [---)
 *                                                      [----)
 * stretches (contiguous WAL)                       [------------)  gap  [---)
 * ```
 *
 * @module
 */
import { forEachInParallel, formatLsn, type Lsn } from "../../../base/mod.ts";
import { sharedWalEnd, timelineEndLsn, type WalHistory } from "./history.ts";
import { readHistories } from "./layout.ts";
import { ArchiveDamage, type Bytes, damageOf, type ObjectStore } from "./object_store.ts";
import type { BaseBackup } from "./types.ts";
import { type ArchivedRange, listArchivedWal, listWalObjects, type WalObject } from "./wal_index.ts";

const MAX_DOWNLOADS = 8;
/** A recovery reads a few segments ahead, and a segment of a quiet database spans several folders. */
const MAX_CACHED_FOLDERS = 16;

/** A contiguous range of WAL. */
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
  /** Verifies a stretch's `atMs` by reading the object whose name contains it. Throws if that is forged or missing. */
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

/** An archived range whose `endLsn` is clipped to a history. `storedEndLsn` is its end before clipping. */
type Piece = ArchivedRange & { readonly storedEndLsn: Lsn };

/** What an archive's listings have shown. */
export interface ListedWal {
  readonly ranges: readonly ArchivedRange[];
  /** By timeline. */
  readonly histories: ReadonlyMap<number, WalHistory>;
}

/**
 * Clips the archived ranges to a history, and sorts them. A range of an abandoned timeline still counts up to the fork,
 * because its primary may have uploaded WAL that both histories share.
 */
export function piecesOf({ ranges, histories }: ListedWal, history: WalHistory): Piece[] {
  const sharedEnds = new Map([...histories].map(([timeline, other]) => [timeline, sharedWalEnd(history, other)]));
  const pieces: Piece[] = [];
  for (const range of ranges) {
    const sharedEndLsn = sharedEnds.get(range.timeline);
    // Without its timeline's history, there is no telling how much of the range is shared.
    if (sharedEndLsn === undefined) continue;
    const endLsn = Math.min(range.endLsn, sharedEndLsn);
    if (range.startLsn < endLsn) pieces.push({ ...range, storedEndLsn: range.endLsn, endLsn });
  }
  // By start, and the longest first among equal starts.
  return pieces.sort((a, b) => a.startLsn - b.startLsn || b.endLsn - a.endLsn);
}

/**
 * Merges adjacent and overlapping pieces, which must be sorted as by {@linkcode piecesOf}.
 *
 * Segments are uploaded in parallel, so a crash can leave later ones without an earlier one. If no later object names
 * the missing WAL as durable, it is such an unfinished upload, and the archive ends there. Otherwise it was lost.
 *
 * @param knownLsn A position that is known to have been durable.
 */
export function stretchesOf(pieces: readonly Piece[], knownLsn: Lsn): WalStretch[] {
  const stretches: { startLsn: Lsn; endLsn: Lsn; atMs: number }[] = [];
  // What an abandoned timeline names as durable counts only up to the fork, to which its piece is clipped.
  const durableLsn = pieces.reduce(
    (lsn, piece) => Math.max(lsn, piece.kind === "object" ? Math.min(piece.durableLsn, piece.endLsn) : piece.endLsn),
    knownLsn,
  );
  for (const { startLsn, endLsn, atMs } of pieces) {
    const last = stretches.at(-1);
    if (!last || startLsn > last.endLsn) {
      const isUnfinishedUpload = last !== undefined && last.endLsn >= durableLsn;
      if (isUnfinishedUpload) break;
      stretches.push({ startLsn, endLsn, atMs });
    } else if (endLsn >= last.endLsn) {
      last.endLsn = endLsn;
      // A segment that an audit has uploaded again has the time 0.
      if (atMs !== 0) last.atMs = atMs;
    }
  }
  return stretches;
}

/** Chooses from sorted pieces those that cover the WAL between two positions, as far as it is contiguous. */
function coveringPieces(pieces: readonly Piece[], startLsn: Lsn, endLsn: Lsn): Piece[] {
  const chosen: Piece[] = [];
  let lsn = startLsn;
  for (const piece of pieces) {
    if (lsn >= endLsn) break;
    if (piece.startLsn > lsn || piece.endLsn <= lsn) continue;
    chosen.push(piece);
    lsn = piece.endLsn;
  }
  return chosen;
}

/** Downloads a segment up to `wantedLsn`. An unusable object is replaced by overlapping ones, or else ends the WAL. */
async function assembleSegment(
  store: ObjectStore,
  pieces: readonly Piece[],
  { startLsn, wantedLsn, segmentBytes }: { startLsn: Lsn; wantedLsn: Lsn; segmentBytes: number },
): Promise<SegmentRead> {
  const bytes = new Uint8Array(segmentBytes);
  const unusableKeys = new Set<string>();
  const errors: ArchiveDamage[] = [];

  async function download(piece: Piece): Promise<void> {
    const content = await store.read(piece.key).catch(damageOf);
    if (content instanceof ArchiveDamage) {
      errors.push(content);
      unusableKeys.add(piece.key);
    } else if (content?.length !== piece.storedEndLsn - piece.startLsn) {
      // The object has vanished since the listing, or its size contradicts its name.
      unusableKeys.add(piece.key);
    } else {
      const usedBytes = Math.min(piece.endLsn, wantedLsn) - piece.startLsn;
      bytes.set(content.subarray(0, usedBytes), piece.startLsn - startLsn);
    }
  }

  // Each repetition excludes at least one more object, so the loop ends.
  let chosen: Piece[];
  do {
    chosen = coveringPieces(pieces.filter(({ key }) => !unusableKeys.has(key)), startLsn, wantedLsn);
    await forEachInParallel(chosen, MAX_DOWNLOADS, download);
  } while (chosen.some(({ key }) => unusableKeys.has(key)));

  const { endLsn, atMs } = chosen.at(-1) ?? { endLsn: startLsn, atMs: 0 };
  if (endLsn >= wantedLsn) return { bytes, endLsn: wantedLsn, atMs, damage: null };
  const damage = errors[0] ??
    new ArchiveDamage(`The archive is missing WAL after ${formatLsn(endLsn)}. That WAL may have just expired`);
  return { bytes: bytes.fill(0, endLsn - startLsn), endLsn, atMs, damage };
}

/** Reads the WAL of a history. What a former primary archived after the fork is left out. */
export function archivedWalOf(
  store: ObjectStore,
  listed: ListedWal & { readonly backups?: readonly BaseBackup[] },
  history: WalHistory,
  segmentBytes: number,
): ArchivedWal {
  const pieces = piecesOf(listed, history);
  // A backup is listed only after its WAL is archived, so its end is known to have been durable.
  const backupEnds = (listed.backups ?? []).map(({ endLsn, timeline }) =>
    Math.min(endLsn, timelineEndLsn(history, timeline))
  );
  const cache = new Map<string, WalObject[]>();

  /** Expands a folder's summary into the objects that it stands for. */
  async function objectsOf(range: ArchivedRange): Promise<WalObject[]> {
    if (range.kind === "object") return [range];
    const objects = cache.get(range.folder) ?? await listWalObjects(store, range.folder, range.timeline);
    if (cache.size >= MAX_CACHED_FOLDERS) cache.clear();
    cache.set(range.folder, objects);
    return objects;
  }

  async function readUpToDamage(segment: number, endLsn: Lsn): Promise<SegmentRead> {
    const startLsn = segment * segmentBytes;
    const wantedLsn = Math.min(endLsn, startLsn + segmentBytes);
    const ranges: WalObject[] = [];
    for (const range of listed.ranges) {
      if (range.startLsn < wantedLsn && range.endLsn > startLsn) ranges.push(...await objectsOf(range));
    }
    return await assembleSegment(store, piecesOf({ ...listed, ranges }, history), {
      startLsn,
      wantedLsn,
      segmentBytes,
    });
  }

  return {
    history,
    segmentBytes,
    stretches: stretchesOf(pieces, Math.max(0, ...backupEnds)),
    readUpToDamage,
    async authenticateEndTime({ endLsn, atMs }): Promise<void> {
      const last = pieces.findLast((piece) => piece.endLsn === endLsn && piece.atMs === atMs);
      // The store authenticates an object as it reads it. The content is not needed.
      if (last && await store.read(last.key) === null) {
        throw new ArchiveDamage(`The WAL object ${last.key} is listed in the archive, but does not exist`);
      }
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

/** A part of an archive's listing, in a form that survives JSON. */
export interface WalExcerpt {
  readonly ranges: readonly ArchivedRange[];
  readonly histories: readonly (readonly [timeline: number, history: WalHistory])[];
}

/**
 * Lists the archive, and keeps only the ranges that continue a history from `startLsn` on, up to `endLsn` or a gap.
 * Unlike the whole listing, the result does not grow with the archive.
 */
export async function listWalExcerpt(
  store: ObjectStore,
  history: WalHistory,
  { startLsn, endLsn }: { readonly startLsn: Lsn; readonly endLsn: Lsn },
): Promise<WalExcerpt> {
  const listed = { ranges: await listArchivedWal(store), histories: await readHistories(store, [history]) };
  const stretch = stretchesOf(piecesOf(listed, history), 0).findLast((stretch) => stretch.startLsn <= startLsn);
  const lastLsn = Math.min(endLsn, stretch?.endLsn ?? 0);
  const ranges = listed.ranges.filter((range) => range.startLsn < lastLsn && range.endLsn > startLsn);
  const timelines = new Set(ranges.map(({ timeline }) => timeline));
  return { ranges, histories: [...listed.histories].filter(([timeline]) => timelines.has(timeline)) };
}
