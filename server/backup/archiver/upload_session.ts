/**
 * Decides which WAL the primary uploads, and when.
 *
 * Complete segments are uploaded immediately. Once per `upload_interval` the session also catches up: it uploads the
 * incomplete segment, which advances the time to which the archive can be restored. If the database was idle, that time
 * advances without an upload.
 *
 * An idle database still produces some WAL, from the probes with which pgraft tests that it accepts writes.
 *
 * @module
 */
import { formatByteSize, type Lsn } from "../../../base/mod.ts";
import {
  activeBackupJob,
  type FlushedWal,
  hasOnlyProbes,
  headOfHistory,
  type Ownership,
  type ReadWalRange,
  tenureOf,
  type WalArchive,
  WalWriter,
} from "../../../pg/backup/archive/mod.ts";
import { segmentOf } from "../../../pg/instance/mod.ts";
import type { WalRangeReader } from "../backlog/wal_reader.ts";
import type { BackupMember, ServingInstance } from "../member.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";
import { MissingWalWait } from "./missing_wal.ts";
import type { PositionCommitter } from "./position_committer.ts";

/** The largest supported segment size. Several segments are held in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
/** With more new WAL than this, the database is assumed not to be idle. */
const MAX_PROBE_BYTES = 64 * 1024;
/** The uploader runs once a second, and timer jitter must not delay an upload by a whole tick. */
const TICK_SLACK_MS = 500;

/** What the primary needs in order to change an archive. */
export interface ArchiverContext {
  readonly member: BackupMember;
  readonly monitor: RepositoryMonitor;
  readonly reader: WalRangeReader;
  readonly ownership: Ownership;
}

/** A moment at which the archive had all commits. */
interface CatchUp {
  /** By the monotonic clock. */
  readonly startedAtMs: number;
  /** Between the end of the archive and this position, the WAL has only pgraft's write probes. */
  readonly lsn: Lsn;
  /** How many upload rounds the session had started by then. */
  readonly rounds: number;
}

/** The uploads of one primary to one archive, in one epoch. The caller must not run two at the same time. */
export class UploadSession {
  readonly writer: WalWriter;
  /** Identifies the archive and the epoch that this session belongs to. */
  readonly #tenure: string;
  readonly #missingWal: MissingWalWait;
  #rounds = 0;
  #lastCatchUp: CatchUp | null = null;

  constructor(
    private readonly context: ArchiverContext,
    private readonly committer: PositionCommitter,
    readonly serving: ServingInstance,
    archive: WalArchive,
  ) {
    this.writer = new WalWriter(archive);
    this.#tenure = tenureOf(archive);
    this.#missingWal = new MissingWalWait(context.member);
  }

  /** Returns the archive's replicated state, or null once another archive or epoch has ended this session. */
  currentArchive(): WalArchive | null {
    const { archive } = this.context.member.state();
    return archive && tenureOf(archive) === this.#tenure ? archive : null;
  }

  /** Uploads the complete segments, and catches up if that is due. */
  async uploadDue(archive: WalArchive, flushed: FlushedWal): Promise<void> {
    const { member, reader, ownership } = this.context;
    const readWal: ReadWalRange = (range) => reader.read(this.serving, range);
    const nowMs = member.node.clock.nowMs();
    const position = this.writer.positionIn(archive);
    const completeLsn = flushed.lsn - flushed.lsn % this.serving.segmentBytes;

    // A backup ends with a segment switch and then waits for the archive, whose time only a catch-up advances.
    const mayBackupBeWaiting = activeBackupJob(archive)?.member === member.node.id && completeLsn > position.lsn;
    const isCatchUpDue = mayBackupBeWaiting || this.#isIntervalOver(nowMs);
    if (!isCatchUpDue) {
      // The incomplete segment may contain commits, so the restorable time stays as it is.
      return await this.uploadUpTo(archive, { lsn: completeLsn, atMs: position.atMs }, readWal);
    }

    if (await this.#canSkipUpload(archive, flushed.lsn)) {
      // The archive's time must still advance only while the repository is reachable and ours.
      await ownership.requireForUpload(archive);
    } else {
      await this.uploadUpTo(archive, flushed, readWal);
    }
    this.writer.markIdleUntil(flushed.atMs);
    this.#lastCatchUp = { startedAtMs: nowMs, lsn: flushed.lsn, rounds: this.#rounds };
    this.committer.schedule(this);
  }

  /** Uploads in rounds until the writer has reached `flushed`. Each round first verifies that we own the archive. */
  async uploadUpTo(initial: WalArchive, flushed: FlushedWal, readWal: ReadWalRange): Promise<void> {
    const { monitor, ownership } = this.context;
    if (this.serving.segmentBytes > MAX_SEGMENT_BYTES) {
      throw new Error(
        `Cannot archive WAL segments larger than ${formatByteSize(MAX_SEGMENT_BYTES)}. Use archive_command instead`,
      );
    }

    let archive = initial;
    while (this.writer.positionIn(archive).lsn < flushed.lsn) {
      this.#rounds += 1;
      archive = await ownership.requireForUpload(archive);
      const repository = await monitor.require(archive);
      const hasFoundWal = await this.writer.upload(repository.archive(archive.id), archive, flushed, readWal);
      if (hasFoundWal) {
        this.#missingWal.reset();
        this.committer.schedule(this);
      } else {
        await this.#handleMissingSegment(archive, flushed.lsn);
      }
    }
  }

  #isIntervalOver(nowMs: number): boolean {
    if (this.#lastCatchUp === null) return true;
    return nowMs - this.#lastCatchUp.startedAtMs >= this.context.member.settings.uploadIntervalMs - TICK_SLACK_MS;
  }

  /** Whether the database has been idle since the last catch-up, and nothing else requires an upload. */
  async #canSkipUpload(archive: WalArchive, endLsn: Lsn): Promise<boolean> {
    const { member, reader } = this.context;
    const last = this.#lastCatchUp;
    if (last === null) return false;
    // An upload since the last catch-up means that there was activity. After a failure, only a real upload shows that
    // archiving works again.
    const hasUploadedSince = last.rounds !== this.#rounds;
    const isFailing = archive.trouble !== null;
    if (hasUploadedSince || isFailing) return false;
    // While another site is unreachable, probes are uploaded too. The growing archive is the only way for a recovery at
    // that site to see that this primary still accepts writes (R48 in docs/internals/rules.md).
    if (member.isCutOff) return false;

    // The new WAL is inspected only if it is short and within one segment. When in doubt, uploading is always safe.
    const isSameSegment = segmentOf(endLsn, archive.segmentBytes) === segmentOf(last.lsn, archive.segmentBytes);
    if (!isSameSegment || endLsn - last.lsn > MAX_PROBE_BYTES) return false;
    const { timeline } = headOfHistory(this.serving.history);
    const bytes = await reader.read(this.serving, { timeline, startLsn: last.lsn, endLsn });
    return bytes !== null && hasOnlyProbes(bytes, last.lsn);
  }

  async #handleMissingSegment(archive: WalArchive, flushedLsn: Lsn): Promise<void> {
    const { segmentBytes } = this.serving;
    const segmentEndLsn = (segmentOf(this.writer.positionIn(archive).lsn, segmentBytes) + 1) * segmentBytes;
    // Only whole segments can be skipped. After a gap, uploads resume in a folder named after the segment's start, and
    // within a segment that name may already be taken.
    if (segmentEndLsn > flushedLsn) throw new Error("Could not read the current WAL segment. Check the primary's disk");
    await this.#missingWal.skipOrThrow(archive, segmentEndLsn);
  }
}
