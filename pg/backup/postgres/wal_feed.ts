/**
 * Supplies archived WAL to a recovering PostgreSQL, in place of a `restore_command`.
 *
 * Segments are prefetched, and scanned before PostgreSQL sees them. The feed ends the WAL early at a damaged object, or
 * before a record that is unsafe to replay. PostgreSQL takes that for the regular end of the archive, so the caller
 * must ask the feed afterwards whether anything was withheld.
 *
 * @module
 */
import { formatLsn, listNames, type Lsn, messageOf, nullIfSystemError } from "../../../base/mod.ts";
import { segmentOf, segmentOfName, tablespaceLocations, timelineOfName, walSegmentName } from "../../instance/mod.ts";
import {
  type ArchivedWal,
  encodeWalHistory,
  historyUpTo,
  type NotableWalRecord,
  type RestorePlan,
  type SegmentRead,
  timelineOfSegment,
  WalScanner,
} from "../archive/mod.ts";
import { requireRestoreSpace, type RestoreDestination } from "./destination.ts";
import { type BitFlip, flipsToInPlace, hasInPlaceTablespaces, withFlips } from "./in_place.ts";
import { percentOf } from "./progress.ts";
import { SegmentPrefetcher } from "./segment_prefetcher.ts";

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
  readonly #segments: SegmentPrefetcher;
  readonly #scanner = new WalScanner();
  /** The changes that redirect new tablespaces into the data directory (`in_place.ts`). */
  readonly #flips: BitFlip[] = [];
  /** The number of the first segment that has not been scanned. */
  #nextToScan: number;
  /** The first record that must not be replayed. The WAL ends before it. */
  #withheld: NotableWalRecord | null = null;
  /** The segment in which a damaged object ends the WAL. That matters only if recovery needs more. */
  #damagedRead: SegmentRead | null = null;

  constructor(private readonly plan: RestorePlan, private readonly destination: RestoreDestination, redoLsn: Lsn) {
    this.#segments = new SegmentPrefetcher(plan.wal, plan.stretch.endLsn);
    this.#nextToScan = segmentOf(redoLsn, plan.wal.segmentBytes);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#segments[Symbol.asyncDispose]();
  }

  /** Returns a file of the archive; null if there is none. */
  async provide(name: string): Promise<Uint8Array | null> {
    return name.endsWith(".history") ? this.#historyFile(name) : await this.#segmentFile(name);
  }

  #historyFile(name: string): Uint8Array | null {
    const history = historyUpTo(this.plan.wal.history, timelineOfName(name));
    // The first timeline has no history file.
    return history.length > 1 ? encodeWalHistory(history) : null;
  }

  async #segmentFile(name: string): Promise<Uint8Array | null> {
    const { startLsn } = this.plan.backup;
    const { endLsn } = this.plan.stretch;
    const { segmentBytes } = this.plan.wal;
    const segment = segmentOfName(name, segmentBytes);
    const segmentLsn = segment * segmentBytes;
    const isInPlan = segment >= segmentOf(startLsn, segmentBytes) && segmentLsn < endLsn;
    if (!isInPlan) return null;
    // PostgreSQL may request a segment under several timelines. Only one of those files belongs to the history.
    if (name !== segmentFileName(this.plan.wal, segment)) return null;

    await this.#scanThrough(segment);
    const usableEndLsn = this.#withheld?.lsn ?? this.#readableEndLsn;
    const usableBytes = usableEndLsn - segmentLsn;
    if (usableBytes <= 0) return null;
    await requireRestoreSpace(this.destination, 0);
    this.destination.onProgress(`Replaying WAL, ${percentOf(segmentLsn - startLsn, endLsn - startLsn)}`);

    const { bytes } = await this.#segments.read(segment);
    // PostgreSQL takes the zeros for the end of the WAL.
    return withFlips(bytes, segmentLsn, this.#flips).fill(0, usableBytes);
  }

  /** Scans up to the end of a segment, or until something ends the WAL. */
  async #scanThrough(segment: number): Promise<void> {
    const { backup, stretch } = this.plan;
    const { segmentBytes } = this.plan.wal;
    while (!this.#withheld && !this.#damagedRead) {
      const next = this.#nextToScan;
      // A record that begins in the segment may have to be rewritten, which is only known once its end is read.
      const canLookAhead = next === segment + 1 && next * segmentBytes < stretch.endLsn;
      const completesRecord = canLookAhead && this.#scanner.isInNotableRecord();
      if (next > segment && !completesRecord) return;

      const read = await this.#segments.read(next);
      if (read.damage) this.#damagedRead = read;
      for (const record of this.#scanner.scan(read.bytes, next * segmentBytes, read.endLsn)) {
        if (record.lsn < backup.startLsn) continue;
        if (await this.#prepareRecord(record) === "withhold") this.#withheld ??= record;
      }
      this.#nextToScan += 1;
    }
  }

  /**
   * Prepares for the replay of a record, and returns whether it is safe. Only `CREATE TABLESPACE` needs care: it writes
   * to the original directory, where a running node may have its files.
   */
  async #prepareRecord(record: NotableWalRecord): Promise<"replay" | "withhold"> {
    const location = record.text;
    // An empty location means an in-place tablespace, which is inside the data directory.
    if (record.kind !== "create_tablespace" || location === "") return "replay";
    if (this.destination.purpose === "temporary") {
      // A temporary instance must never write outside its own directory.
      const canRedirect = location.startsWith("/") && hasInPlaceTablespaces(this.destination.binaries);
      if (!canRedirect) return "withhold";
      this.#flips.push(...flipsToInPlace(record, this.plan.wal.segmentBytes));
      return "replay";
    }

    // A node uses the original directory, if that already belongs to this restore or is empty. Ownership is checked
    // first, because an interrupted replay may have filled the directory.
    if ((await tablespaceLocations(this.destination.dataDir)).includes(location)) return "replay";
    if ((await listNames(location)).length > 0) return "withhold";
    // If this fails, PostgreSQL reports the missing directory when it reaches the record.
    await Deno.mkdir(location, { recursive: true, mode: 0o700 }).catch(nullIfSystemError);
    return "replay";
  }

  /** Throws if WAL that the plan needs is damaged, or was held back because its replay would do harm. */
  requireNothingWithheld(): void {
    if (this.#withheld) {
      const { lsn, text } = this.#withheld;
      throw new Error(
        `The WAL record at ${formatLsn(lsn)} creates a tablespace in ${text}, which another PostgreSQL instance ` +
          "may be using. Choose a recovery target before that record or after the next backup, or restore a node on " +
          "which that directory is empty",
      );
    }
    if (!this.#damagedRead) return;

    // Damage after the recovery target does not matter.
    const { stop, mayEndEarly } = this.plan;
    const { endLsn, atMs, damage } = this.#damagedRead;
    if (stop.kind === "time" && stop.atMs <= atMs) return;
    if (stop.kind === "lsn" && stop.lsn <= endLsn) return;

    const message = `The WAL ends at ${formatLsn(endLsn)}. ${messageOf(damage)}`;
    const isAccepted = stop.kind === "latest" && mayEndEarly;
    if (!isAccepted) throw new ReplayFailure(`${message}. To restore up to that point, use --to latest --allow-short`);
    this.destination.onProgress(message);
  }

  /** Whether a recovery that ended at this position has replayed every readable record. */
  isFullyReplayedAt(lsn: Lsn): boolean {
    const scannedLsn = this.#nextToScan * this.plan.wal.segmentBytes;
    return scannedLsn >= this.#readableEndLsn && lsn > this.#scanner.lastRecordLsn();
  }

  get #readableEndLsn(): Lsn {
    return this.#damagedRead?.endLsn ?? this.plan.stretch.endLsn;
  }
}
