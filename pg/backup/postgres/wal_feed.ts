/**
 * Supplies archived WAL to a recovering PostgreSQL, in place of a `restore_command`.
 *
 * Segments are prefetched, and scanned before PostgreSQL sees them. The feed ends the WAL early at a damaged object, or
 * before a record that is unsafe to replay. PostgreSQL takes that for the regular end of the archive, so the caller
 * must ask the feed afterwards whether anything was withheld.
 *
 * @module
 */
import {
  endOf,
  formatLsn,
  listNames,
  type Lsn,
  messageOf,
  nullIfSystemError,
  numbersBetween,
  present,
  Scope,
} from "../../../base/mod.ts";
import { segmentOf, segmentOfName, tablespaceLocations, walSegmentName } from "../../instance/mod.ts";
import {
  type ArchivedWal,
  createWalScanner,
  encodeWalHistory,
  historyUpTo,
  type NotableWalRecord,
  type RestorePlan,
  type SegmentRead,
  timelineOfSegment,
} from "../archive/mod.ts";
import { requireRestoreSpace, type RestoreDestination } from "./destination.ts";
import { type BitFlip, flipsToInPlace, hasInPlaceTablespaces, withFlips } from "./in_place.ts";
import { percentOf } from "./progress.ts";

const SEGMENTS_AHEAD = 3;

/** The replay has failed, without evidence that the base backup is damaged. A missing library is one cause. */
export class ReplayFailure extends Error {
  override readonly name = "ReplayFailure";
}

/** The name of the file that has a segment of a history. */
export function segmentFileName({ history, segmentBytes }: ArchivedWal, segment: number): string {
  return walSegmentName(timelineOfSegment(history, segment, segmentBytes), segment, segmentBytes);
}

/** Serves the WAL files of one restore plan. */
export class WalFeed {
  readonly #scope = new Scope();
  readonly #downloads = new Map<number, Promise<SegmentRead>>();
  readonly #scanner = createWalScanner();
  readonly #flips: BitFlip[] = [];
  /** The number of the first segment that has not been scanned. */
  #nextToScan: number;
  /** The first record that must not be replayed. The WAL ends before it. */
  #withheld: NotableWalRecord | null = null;
  /** The segment in which a damaged object ends the WAL. That matters only if recovery needs more. */
  #damagedRead: SegmentRead | null = null;

  constructor(private readonly plan: RestorePlan, private readonly destination: RestoreDestination, redoLsn: Lsn) {
    this.#nextToScan = segmentOf(redoLsn, plan.wal.segmentBytes);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#scope.close();
  }

  /** Returns a file of the archive; null if there is none. */
  async provide(name: string): Promise<Uint8Array | null> {
    const { backup: { startLsn }, stretch: { endLsn }, wal: { history, segmentBytes } } = this.plan;
    if (name.endsWith(".history")) {
      const wanted = historyUpTo(history, parseInt(name, 16));
      return wanted.length > 1 ? encodeWalHistory(wanted) : null;
    }

    const segment = segmentOfName(name, segmentBytes);
    const segmentLsn = segment * segmentBytes;
    const isArchived = segment >= segmentOf(startLsn, segmentBytes) && segmentLsn < endLsn &&
      name === segmentFileName(this.plan.wal, segment);
    if (!isArchived) return null;

    await this.#scanThrough(segment);
    const usableBytes = (this.#withheld?.lsn ?? this.#damagedRead?.endLsn ?? endLsn) - segmentLsn;
    if (usableBytes <= 0) return null;
    await requireRestoreSpace(this.destination, 0);
    this.destination.onProgress(`Replaying WAL, ${percentOf(segmentLsn - startLsn, endLsn - startLsn)}`);

    const { bytes } = await this.#read(segment);
    // PostgreSQL takes the zeros for the end of the WAL.
    return withFlips(bytes, segmentLsn, this.#flips).fill(0, usableBytes);
  }

  /** Scans up to the end of a segment, or until something ends the WAL. */
  async #scanThrough(segment: number): Promise<void> {
    const { backup: { startLsn }, stretch: { endLsn }, wal: { segmentBytes } } = this.plan;
    while (!this.#withheld && !this.#damagedRead) {
      const next = this.#nextToScan;
      // A record that begins in the segment may have to be rewritten, which is only known once its end is read.
      const completesRecord = next === segment + 1 && next * segmentBytes < endLsn && this.#scanner.isInNotableRecord();
      if (next > segment && !completesRecord) return;

      const read = await this.#read(next);
      if (read.damage) this.#damagedRead = read;
      for (const record of this.#scanner.scan(read.bytes, next * segmentBytes, read.endLsn)) {
        if (record.lsn >= startLsn && !await this.#prepareRecord(record)) this.#withheld ??= record;
      }
      this.#nextToScan += 1;
    }
  }

  /** Returns a segment, and prefetches the next ones. */
  async #read(segment: number): Promise<SegmentRead> {
    const { wal, stretch: { endLsn } } = this.plan;
    const downloads = this.#downloads;
    const endSegment = Math.ceil(endLsn / wal.segmentBytes);
    const wanted = [...numbersBetween(segment, Math.min(segment + SEGMENTS_AHEAD, endSegment))];
    for (const [number, download] of downloads) {
      if (wanted.includes(number)) continue;
      await endOf(download);
      downloads.delete(number);
    }
    for (const number of wanted.filter((candidate) => !downloads.has(candidate))) {
      const download = wal.readUpToDamage(number, endLsn);
      // A failed prefetch is reported only if recovery asks for that segment.
      this.#scope.spawn(() => endOf(download));
      downloads.set(number, download);
    }
    return await present(downloads.get(segment), "a download");
  }

  /**
   * Prepares for the replay of a record, and returns whether it is safe. Only `CREATE TABLESPACE` needs care: it writes
   * to the original directory, where a running node may have its files.
   */
  async #prepareRecord(record: NotableWalRecord): Promise<boolean> {
    const { kind, text: location } = record;
    if (kind !== "create_tablespace" || location === "") return true;
    if (this.destination.purpose === "temporary") {
      if (!location.startsWith("/") || !hasInPlaceTablespaces(this.destination.binaries)) return false;
      this.#flips.push(...flipsToInPlace(record, this.plan.wal.segmentBytes));
      return true;
    }

    if ((await tablespaceLocations(this.destination.dataDir)).includes(location)) return true;
    if ((await listNames(location)).length > 0) return false;
    // If this fails, PostgreSQL reports the missing directory when it reaches the record.
    await Deno.mkdir(location, { recursive: true, mode: 0o700 }).catch(nullIfSystemError);
    return true;
  }

  /** Throws if WAL that the plan needs is damaged, or was held back because its replay would do harm. */
  requireNothingWithheld(): void {
    const { stop, mayEndEarly } = this.plan;
    if (this.#damagedRead && !this.#withheld) {
      const { endLsn, atMs, damage } = this.#damagedRead;
      if (stop.kind === "time" && stop.atMs <= atMs) return;
      if (stop.kind === "lsn" && stop.lsn <= endLsn) return;
      const message = `The WAL ends at ${formatLsn(endLsn)}. ${messageOf(damage)}`;
      if (stop.kind === "latest" && mayEndEarly) return this.destination.onProgress(message);
      throw new ReplayFailure(`${message}. To restore all before that, use --to latest --allow-short`);
    }

    if (!this.#withheld) return;
    const { lsn, text } = this.#withheld;
    throw new Error(
      `The WAL at ${formatLsn(lsn)} makes a tablespace in ${text}, where another database may have its files. ` +
        "Choose a time before that or after the next backup, or restore a node on which that directory is empty",
    );
  }

  /** Whether a recovery that ended here has replayed every record. */
  isEnd(lsn: Lsn): boolean {
    const { wal, stretch } = this.plan;
    return this.#nextToScan * wal.segmentBytes >= (this.#damagedRead?.endLsn ?? stretch.endLsn) &&
      lsn > this.#scanner.lastRecordLsn();
  }
}
