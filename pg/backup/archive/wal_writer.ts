/**
 * Uploads the primary's WAL, in the layout that `wal_index.ts` describes. The caller decides when to upload, verifies
 * that this cluster owns the archive, and commits the writer's position afterwards.
 *
 * @module
 */
import { forEachInParallel, type Lsn } from "../../../base/mod.ts";
import { oldestNeededLsn } from "./catalog.ts";
import { encodeWalHistory, headOfHistory, timelineOfSegment } from "./history.ts";
import { historyKey, IDENTITY_KEY, storedIdentityOf } from "./layout.ts";
import { type Bytes, createJsonObject, type ObjectStore } from "./object_store.ts";
import type { ArchivedPosition, WalArchive } from "./types.ts";
import { createFolderEntries, createFolderSummary, walFolderName, walObjectKey, type WalRange } from "./wal_index.ts";

const MAX_UPLOADS = 4;
/** One page of an S3 listing. */
const MAX_FOLDER_OBJECTS = 1000;

/** A position that the primary has flushed. Every commit that was acknowledged before `atMs` is before it. */
export interface FlushedWal {
  readonly lsn: Lsn;
  readonly atMs: number;
}

/** Reads WAL from one segment file; null if no node has it. */
export type ReadWalRange = (range: WalRange) => Promise<Bytes | null>;

/** Stores the archive's identity, and the primary's history, which a restore then follows. */
export async function createArchiveMetadata(store: ObjectStore, archive: WalArchive): Promise<void> {
  await createJsonObject(store, IDENTITY_KEY, storedIdentityOf(archive));
  await store.create(historyKey(headOfHistory(archive.history).timeline), encodeWalHistory(archive.history));
}

/**
 * Returns the ranges to upload in parallel, one per segment. A partial segment is uploaded alone, so that the
 * `durableLsn` in its name covers all earlier WAL.
 */
function nextRanges({ history, segmentBytes }: WalArchive, fromLsn: Lsn, toLsn: Lsn): WalRange[] {
  const ranges: WalRange[] = [];
  for (let startLsn = fromLsn; startLsn < toLsn && ranges.length < MAX_UPLOADS;) {
    const segment = Math.floor(startLsn / segmentBytes);
    const endLsn = Math.min(toLsn, (segment + 1) * segmentBytes);
    if (endLsn % segmentBytes !== 0 && ranges.length > 0) break;
    ranges.push({ timeline: timelineOfSegment(history, segment, segmentBytes), startLsn, endLsn });
    startLsn = endLsn;
  }
  return ranges;
}

/** The folder that receives uploads. */
interface OpenFolder {
  readonly name: string;
  readonly startLsn: Lsn;
  objects: number;
}

/** Stores what readers need in order to find and interpret a new folder: the metadata, and its index entries. */
async function beginFolder(store: ObjectStore, archive: WalArchive, startLsn: Lsn): Promise<OpenFolder> {
  const name = walFolderName(archive.claim.number, headOfHistory(archive.history).timeline, startLsn);
  await createArchiveMetadata(store, archive);
  await createFolderEntries(store, name);
  return { name, startLsn, objects: 0 };
}

/**
 * Appends WAL to an archive, for one process and one term as the primary. Its position may be ahead of the one
 * committed in Raft, so that uploads continue without a quorum. Calls must not overlap.
 */
export class WalWriter {
  #position: ArchivedPosition;
  /** Null until the first upload, and after a gap. */
  #folder: OpenFolder | null = null;

  constructor(archive: WalArchive, private readonly maxFolderObjects = MAX_FOLDER_OBJECTS) {
    this.#position = archive.position;
  }

  /** Returns where the next upload starts. After a gap, the committed position is ahead of the writer's. */
  positionIn({ position }: WalArchive): ArchivedPosition {
    return position.lsn > this.#position.lsn ? position : this.#position;
  }

  /** Records that no commit was acknowledged between the last upload and a time. */
  markIdleUntil(atMs: number): void {
    this.#position = { ...this.#position, atMs };
  }

  /** Uploads one round of objects towards a position. Returns false if no node has the WAL of the first. */
  async upload(store: ObjectStore, archive: WalArchive, flushed: FlushedWal, readWal: ReadWalRange): Promise<boolean> {
    const from = this.positionIn(archive);
    // `from` is another object only if the archive has skipped WAL. A folder's summary promises contiguous WAL, so such
    // a gap starts a new folder.
    if (from !== this.#position) this.#folder = null;
    this.#position = from;
    if (from.lsn >= flushed.lsn) return true;

    const { timeline } = headOfHistory(archive.history);
    // After a failover or a gap, the archive may lack the segment's header, which recovery reads first.
    const startLsn = from.timeline === timeline ? from.lsn : from.lsn - from.lsn % archive.segmentBytes;
    const objects = [];
    for (const range of nextRanges(archive, startLsn, flushed.lsn)) {
      const bytes = await readWal(range);
      if (bytes === null) break;
      // Only the object that reaches the flushed position contains all commits up to the flush time.
      const atMs = range.endLsn === flushed.lsn ? flushed.atMs : from.atMs;
      objects.push({ ...range, durableLsn: from.lsn, atMs, bytes });
    }
    const last = objects.at(-1);
    if (!last) return false;

    const current = this.#folder;
    const isFolderFull = current !== null && current.objects + objects.length > this.maxFolderObjects;
    if (isFolderFull) await this.#closeFolder(store, archive, current, from);
    if (this.#folder === null) this.#folder = await beginFolder(store, archive, startLsn);

    // The position advances only once every object is durable, so a failed round is repeated as a whole.
    const folder = this.#folder.name;
    await forEachInParallel(objects, MAX_UPLOADS, (object) => store.create(walObjectKey(folder, object), object.bytes));
    this.#folder.objects += objects.length;
    this.#position = { timeline, folder, lsn: last.endLsn, atMs: last.atMs };
    return true;
  }

  /** Stops using a folder, and stores the summary that spares readers from listing it. */
  async #closeFolder(
    store: ObjectStore,
    archive: WalArchive,
    folder: OpenFolder,
    end: ArchivedPosition,
  ): Promise<void> {
    // This comes first: the summary may be stored even if the call fails, and no upload may follow it.
    this.#folder = null;
    // A summary would promise WAL that may have been removed already.
    const isPartlyExpired = folder.startLsn < oldestNeededLsn(archive);
    if (!isPartlyExpired) await createFolderSummary(store, folder.name, end.lsn, end.atMs);
  }
}

/** Returns the start of the oldest segment that nodes retain while it waits to be archived. */
export function backlogStartLsn(flushedLsn: Lsn, maxBacklogBytes: number, segmentBytes: number): Lsn {
  return Math.max(0, Math.floor((flushedLsn - maxBacklogBytes) / segmentBytes)) * segmentBytes;
}
