/**
 * The primary's WAL upload loop. It decides when to upload, verifies ownership before each round, and commits the
 * archived position afterwards.
 *
 * Uploads never wait for that commit, so a primary that has lost its quorum or is shutting down still archives its last
 * WAL.
 *
 * @module
 */
import { formatByteSize, formatLsn, type Lsn, messageOf, Mutex } from "../../../base/mod.ts";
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
import { newestEpoch } from "../../../pg/cluster/mod.ts";
import { segmentOf } from "../../../pg/instance/mod.ts";
import { readWalEnd } from "../../members/site_recovery.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";
import type { WalBacklog } from "../backlog/backlog.ts";
import { declareGap } from "./lifecycle.ts";

/** How long to wait for a segment that no node provides, before declaring a gap. All later WAL waits too. */
const MISSING_WAIT_MS = { someDown: 300_000, allServing: 20_000 };
/** The largest supported segment size. Several segments are held in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
/** With more new WAL than this, the database is assumed not to be idle. */
const MAX_PROBE_BYTES = 64 * 1024;
/** The uploader runs once a second, and timer jitter must not delay an upload by a whole tick. */
const TICK_SLACK_MS = 500;
const LOG = logger("backup");

/** Returns the end of a running or stopped primary's WAL. Null if the data directory has left that epoch. */
async function readFinalLsn(member: BackupMember, serving: ServingInstance): Promise<Lsn | null> {
  if (member.local.instance.processes.isOccupied()) {
    return member.roleIn(serving.epoch) === null ? null : await member.walEnd(serving);
  }
  const end = await readWalEnd(member.node.config);
  return end?.epoch === serving.epoch ? end.lsn : null;
}

/** What the primary remembers while it writes to one archive in one epoch. */
interface Tenure {
  readonly id: string;
  readonly serving: ServingInstance;
  readonly writer: WalWriter;
  /** When the last upload of all flushed WAL began, by the monotonic clock. */
  flushedAtMs: number;
  /** From the end of that upload up to here, the WAL has only probes. Null if WAL has been uploaded since. */
  idleLsn: Lsn | null;
}

/** Uploads the primary's WAL: complete segments immediately, and the rest after `upload_interval`. */
export class Archiver {
  readonly #uploading = new Mutex();
  #tenure: Tenure | null = null;
  #isCommitting = false;
  /** Since when a segment has been missing, and since when all nodes have been available to provide it. */
  #missing: { sinceMs: number; allServingSinceMs: number } | null = null;

  constructor(
    private readonly member: BackupMember,
    private readonly monitor: RepositoryMonitor,
    private readonly backlog: WalBacklog,
    private readonly ownership: Ownership,
  ) {}

  /** Uploads the WAL that is due. A failure is recorded in the replicated state, where health checks report it. */
  async run(serving: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive } = member.state();
    if (archive?.epoch !== serving.epoch) return;
    if (this.#tenure?.id !== tenureOf(archive)) {
      const writer = new WalWriter(archive);
      this.#tenure = { id: tenureOf(archive), serving, writer, flushedAtMs: -Infinity, idleLsn: null };
      this.#missing = null;
    }

    const tenure = this.#tenure;
    // Take the time first, so that every commit acknowledged before it precedes the LSN.
    const flushed = { atMs: Date.now(), lsn: await member.walEnd(serving) };
    try {
      await this.#uploading.run(() => this.#uploadWhatIsDue(tenure, archive, flushed));
    } catch (error) {
      const why = messageOf(error);
      if (member.node.signal.aborted || member.node.stage === "removed") return;
      // The same failure is recorded only once.
      if (this.#archiveOf(tenure) === null || why === archive.trouble) return;
      await member.propose({ type: "trouble", epoch: serving.epoch, why });
      LOG.error("WAL is not archived", { why });
    }
  }

  /** Uploads all WAL of a primary that is running or has just stopped. It needs no quorum. */
  async flush(): Promise<void> {
    const { member } = this;
    const tenure = this.#tenure;
    const archive = tenure && this.#archiveOf(tenure);
    if (!archive) {
      const isPrimary = member.roleIn(newestEpoch(member.ha.state())) === "primary";
      if (isPrimary && member.state().archive) throw new Error("This primary has not claimed the archive yet");
      return;
    }

    const { serving } = tenure;
    const atMs = Date.now();
    const lsn = await readFinalLsn(member, serving);
    if (lsn === null) return;
    const readWal: ReadWalRange = (range) => this.backlog.readLocal(serving, range);
    await this.#uploading.run(() => this.#upload(tenure, archive, { lsn, atMs }, readWal));
  }

  /** Returns the archive's current state, or null once the tenure has ended. */
  #archiveOf({ id }: Tenure): WalArchive | null {
    const { archive } = this.member.state();
    return archive && tenureOf(archive) === id ? archive : null;
  }

  async #uploadWhatIsDue(tenure: Tenure, archive: WalArchive, flushed: FlushedWal): Promise<void> {
    const { node, settings } = this.member;
    const { serving, writer } = tenure;
    const readWal: ReadWalRange = (range) => this.backlog.read(serving, range);

    const nowMs = node.clock.nowMs();
    const position = writer.positionIn(archive);
    const segmentLsn = flushed.lsn - flushed.lsn % serving.segmentBytes;
    // A backup ends with a segment switch, and only an upload of all WAL advances the archive's time.
    const isAwaited = activeBackupJob(archive)?.member === node.id && segmentLsn > position.lsn;
    const isIntervalOver = nowMs - tenure.flushedAtMs >= settings.uploadIntervalMs - TICK_SLACK_MS;
    if (!isAwaited && !isIntervalOver) {
      // Upload complete segments only.
      return await this.#upload(tenure, archive, { lsn: segmentLsn, atMs: position.atMs }, readWal);
    }

    if (await this.#isIdle(tenure, archive, flushed.lsn)) await this.ownership.requireForUpload(archive);
    else await this.#upload(tenure, archive, flushed, readWal);
    writer.markIdleUntil(flushed.atMs);
    tenure.flushedAtMs = nowMs;
    tenure.idleLsn = flushed.lsn;
    this.#commitPosition(tenure);
  }

  /**
   * Whether the WAL since the last upload has only write probes. The archive's time then advances without an upload.
   */
  async #isIdle({ serving, idleLsn }: Tenure, { trouble, segmentBytes }: WalArchive, endLsn: Lsn): Promise<boolean> {
    // A site that is cut off sees from the growing archive that this primary accepts writes (R48).
    if (idleLsn === null || trouble !== null || this.member.isCutOff) return false;
    const isSameSegment = segmentOf(endLsn, segmentBytes) === segmentOf(idleLsn, segmentBytes);
    if (!isSameSegment || endLsn - idleLsn > MAX_PROBE_BYTES) return false;
    const { timeline } = headOfHistory(serving.history);
    const bytes = await this.backlog.read(serving, { timeline, startLsn: idleLsn, endLsn });
    return bytes !== null && hasOnlyProbes(bytes, idleLsn);
  }

  /** Uploads in rounds until the writer has reached `flushed`. */
  async #upload(tenure: Tenure, archive: WalArchive, flushed: FlushedWal, readWal: ReadWalRange): Promise<void> {
    const { writer, serving: { segmentBytes } } = tenure;
    if (segmentBytes > MAX_SEGMENT_BYTES) {
      throw new Error(
        `pgraft archives segments of up to ${formatByteSize(MAX_SEGMENT_BYTES)}: use archive_command instead`,
      );
    }
    while (writer.positionIn(archive).lsn < flushed.lsn) {
      tenure.idleLsn = null;
      archive = await this.ownership.requireForUpload(archive);
      const store = (await this.monitor.require(archive)).archive(archive.id);
      if (await writer.upload(store, archive, flushed, readWal)) {
        this.#missing = null;
        this.#commitPosition(tenure);
      } else {
        const segmentEndLsn = (segmentOf(writer.positionIn(archive).lsn, segmentBytes) + 1) * segmentBytes;
        // A gap within a segment would give the next folder the name of an earlier one.
        if (segmentEndLsn > flushed.lsn) {
          throw new Error("The current WAL segment can't be read: check the primary's disk");
        }
        await this.#skipMissing(archive, segmentEndLsn);
      }
    }
  }

  /** Commits the writer's position in the background, so that no upload waits for a quorum. */
  #commitPosition(tenure: Tenure): void {
    const { member } = this;
    const archive = this.#archiveOf(tenure);
    if (!archive || this.#isCommitting || member.node.signal.aborted) return;
    const to = tenure.writer.positionIn(archive);
    this.#isCommitting = true;
    member.node.background.spawn(async () => {
      try {
        await member.propose({ type: "advance", epoch: archive.epoch, archive: archive.id, to });
        if (archive.trouble !== null) LOG.info("WAL is archived again");
      } catch (error) {
        // Any failure is harmless, because a later round commits the position again.
        logAtDebug("The archive's position was not committed")(error);
      }
      this.#isCommitting = false;
      // Only one commit is in flight, so catch up with the uploads that finished meanwhile.
      if (tenure.writer.positionIn(archive) !== to) this.#commitPosition(tenure);
    });
  }

  /** Handles a segment that no node provides: throws while it may still turn up, and then declares a gap. */
  async #skipMissing(archive: WalArchive, toLsn: Lsn): Promise<void> {
    const { member } = this;
    const nowMs = member.node.clock.nowMs();
    this.#missing ??= { sinceMs: nowMs, allServingSinceMs: nowMs };
    const missing = this.#missing;
    if (!archivingMembers(member.ha.state()).every((id) => member.roleIn(archive.epoch, id))) {
      missing.allServingSinceMs = nowMs;
    }
    const { someDown, allServing } = MISSING_WAIT_MS;
    if (nowMs - missing.sinceMs >= someDown || nowMs - missing.allServingSinceMs >= allServing) {
      return await declareGap(member, archive, toLsn, "no member that could be reached had that WAL");
    }
    const minutes = someDown / 60_000;
    throw new Error(
      `No member gives the WAL after ${formatLsn(archive.position.lsn)}: ` +
        `start any that is down within ${minutes} minutes`,
    );
  }
}
