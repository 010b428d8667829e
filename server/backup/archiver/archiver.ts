import {
  formatByteSize,
  formatLsn,
  formatRoundedBytes,
  type Lsn,
  messageOf,
  Mutex,
  pathExists,
  randomId,
} from "../../../base/mod.ts";
import {
  activeBackupJob,
  backlogStartLsn,
  compactTime,
  type FlushedWal,
  hasOnlyProbes,
  headOfHistory,
  type Ownership,
  type ReadWalRange,
  tenureOf,
  type WalArchive,
  type WalHistory,
  WalWriter,
} from "../../../pg/backup/archive/mod.ts";
import { grantOf, newestEpoch } from "../../../pg/cluster/mod.ts";
import { segmentOf } from "../../../pg/instance/mod.ts";
import { readWalEnd } from "../../members/site_recovery.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { moveSlot, type WalBacklog, walFileOf, wholeSegmentOf } from "./backlog.ts";
import { archivingMembers, type BackupMember, generateBackupKey, type ServingInstance } from "../member.ts";
import type { RepositoryMonitor } from "../repository/verification.ts";

/** How long a segment that no member gives is waited for. All later WAL waits with it. */
const MISSING_WAIT_MS = { someDown: 300_000, allServing: 20_000 };
/** Several segments are in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
/** More WAL in one round is not searched for anything but probes. */
const MAX_PROBE_BYTES = 64 * 1024;
/** The uploader runs once a second, and timer jitter must not delay an upload by a whole tick. */
const TICK_SLACK_MS = 500;
const LOG = logger("backup");

/** Adds the time of each timeline's grant, by which a restore finds the timeline of a past second. */
function timedHistory({ ha }: BackupMember, { history }: ServingInstance): WalHistory {
  const state = ha.state();
  return history.map((one) => {
    const record = state.history.find(({ epoch }) => grantOf(state, epoch)?.timeline === one.timeline);
    return record?.grantedAtMs ? { ...one, beganAtMs: record.grantedAtMs } : one;
  });
}

async function beginArchive(
  member: BackupMember,
  copy: ServingInstance,
  { target, marker }: Pick<WalArchive, "target" | "marker">,
): Promise<void> {
  const { epoch, systemId, segmentBytes } = copy;
  if (member.state().keys.length === 0) {
    const keys = [generateBackupKey()];
    await member.propose({ type: "keys", keys, replaces: false, atMs: Date.now() });
  }
  // The slot keeps checkpoints from removing the current segment.
  await moveSlot(member, 0);
  const lsn = await member.walEnd(copy);
  const beganAtMs = Date.now();
  const id = `${compactTime(beganAtMs)}-${randomId()}`;
  const cluster = member.node.clusterName;
  const left = member.state().archive ?? member.state().former.at(-1);
  // Another cluster may still need the archives that this one has inherited.
  const followed = left?.closedBy ? [] : member.state().former.filter((one) => one.marker === marker);
  const identity = {
    origin: left ? { id: left.id, closedBy: left.closedBy } : null,
    id,
    cluster,
    target,
    marker,
    systemId,
    major: member.local.binaries.major,
    follows: followed.map(({ id }) => id),
    segmentBytes,
    bootstrappedAtMs: member.ha.state().bootstrappedAtMs ?? 0,
    beganAtMs,
    firstLsn: lsn - lsn % segmentBytes,
  };
  await member.propose({ type: "begin", epoch, history: timedHistory(member, copy), identity });
  if (left?.closedBy === "lost_claim") LOG.warning("Another cluster has claimed the archive", { archive: left.id });
  LOG.info("A new archive has begun", { target, archive: id });
}

async function declareGap(
  member: BackupMember,
  { id, epoch, position }: WalArchive,
  toLsn: Lsn,
  why: string,
): Promise<void> {
  await member.propose({ type: "gap", epoch, archive: id, toLsn, why });
  LOG.error("The archive has a gap", { from: formatLsn(position.lsn), to: formatLsn(toLsn), why });
}

/** PostgreSQL may keep more WAL than the backlog does. What is still there is not given up. */
async function firstPresentLsn(member: BackupMember, copy: ServingInstance, fromLsn: Lsn, limitLsn: Lsn): Promise<Lsn> {
  for (let lsn = fromLsn; lsn < limitLsn;) {
    const range = wholeSegmentOf(copy, Math.floor(lsn / copy.segmentBytes));
    if (await pathExists(member.walPath(walFileOf(copy, range)))) return lsn;
    lsn = range.endLsn;
  }
  return limitLsn;
}

/** Begins, ends and resumes the archive, and bounds its backlog. This needs no answer from the target. */
export async function manageArchive(
  member: BackupMember,
  copy: ServingInstance,
  maxBacklogBytes: number,
): Promise<void> {
  const { epoch, segmentBytes } = copy;
  const { archive, targets } = member.state();
  const members = archivingMembers(member.ha.state());
  if (archive && (archive.systemId !== copy.systemId || !members.some((id) => id in targets))) {
    // Only a major upgrade and its rollback change a cluster's system identifier.
    return await member.propose({ type: "end", epoch, isFollowed: archive.systemId !== copy.systemId });
  }
  const own = member.readyRepository();
  if (own && own.marker !== archive?.marker) return await beginArchive(member, copy, own);
  if (!archive) return;
  if (archive.closedBy !== null) return await beginArchive(member, copy, archive);
  if (archive.epoch !== epoch) {
    return await member.propose({ type: "resume", epoch, history: timedHistory(member, copy) });
  }
  const reportedLsn = member.ha.reports.report(member.node.id)?.position?.lsn ?? 0;
  const limitLsn = backlogStartLsn(reportedLsn, maxBacklogBytes, segmentBytes);
  const keptLsn = await firstPresentLsn(member, copy, archive.position.lsn, limitLsn);
  if (keptLsn > archive.position.lsn) {
    await declareGap(
      member,
      archive,
      keptLsn,
      `more WAL waited than max_backlog, ${formatRoundedBytes(maxBacklogBytes)}`,
    );
  }
}

/** Returns null if the data directory is no longer that of the epoch's primary. */
async function readFinalLsn(member: BackupMember, copy: ServingInstance): Promise<Lsn | null> {
  if (member.local.instance.processes.isOccupied()) return member.roleIn(copy.epoch) && await member.walEnd(copy);
  const end = await readWalEnd(member.node.config);
  return end?.epoch === copy.epoch ? end.lsn : null;
}

/** What the primary remembers while it writes to one archive in one epoch. */
interface Tenure {
  readonly id: string;
  readonly copy: ServingInstance;
  readonly writer: WalWriter;
  /** When the last upload of all flushed WAL began, by the monotonic clock. */
  flushedAtMs: number;
  /** From the end of that upload up to here, the WAL has only probes. Null if WAL has been uploaded since. */
  idleLsn: Lsn | null;
}

/** Uploads the primary's WAL: complete segments at once, and the rest after `upload_interval`. */
export class Archiver {
  readonly #uploading = new Mutex();
  #tenure: Tenure | null = null;
  #isCommitting = false;
  /** Since when a segment is missing, and since when all members have been there to be asked for it. */
  #missing: { sinceMs: number; allAskedMs: number } | null = null;

  constructor(
    private readonly member: BackupMember,
    private readonly targets: RepositoryMonitor,
    private readonly backlog: WalBacklog,
    private readonly ownership: Ownership,
  ) {}

  async run(copy: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive } = member.state();
    if (archive?.epoch !== copy.epoch) return;
    if (this.#tenure?.id !== tenureOf(archive)) {
      const writer = new WalWriter(archive);
      this.#tenure = { id: tenureOf(archive), copy, writer, flushedAtMs: -Infinity, idleLsn: null };
      this.#missing = null;
    }
    const tenure = this.#tenure;
    const flushed = { atMs: Date.now(), lsn: await member.walEnd(copy) };
    try {
      await this.#uploading.run(() => this.#uploadWhatIsDue(tenure, archive, flushed));
    } catch (error) {
      const why = messageOf(error);
      if (member.node.signal.aborted || member.node.stage === "removed") return;
      if (this.#archiveOf(tenure) === null || why === archive.trouble) return;
      await member.propose({ type: "trouble", epoch: copy.epoch, why });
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
    const { copy } = tenure;
    const atMs = Date.now();
    const lsn = await readFinalLsn(member, copy);
    if (lsn === null) return;
    const readWal: ReadWalRange = (range) => this.backlog.readLocal(copy, range);
    await this.#uploading.run(() => this.#upload(tenure, archive, { lsn, atMs }, readWal));
  }

  #archiveOf({ id }: Tenure): WalArchive | null {
    const { archive } = this.member.state();
    return archive && tenureOf(archive) === id ? archive : null;
  }

  async #uploadWhatIsDue(tenure: Tenure, archive: WalArchive, flushed: FlushedWal): Promise<void> {
    const { node, settings } = this.member;
    const { copy, writer } = tenure;
    const readWal: ReadWalRange = (range) => this.backlog.read(copy, range);
    const nowMs = node.clock.nowMs();
    const position = writer.positionIn(archive);
    const segmentLsn = flushed.lsn - flushed.lsn % copy.segmentBytes;
    // A backup ends with a segment switch, and only an upload of all WAL advances the archive's time.
    const isAwaited = activeBackupJob(archive)?.member === node.id && segmentLsn > position.lsn;
    if (!isAwaited && nowMs - tenure.flushedAtMs < settings.uploadIntervalMs - TICK_SLACK_MS) {
      return await this.#upload(tenure, archive, { lsn: segmentLsn, atMs: position.atMs }, readWal);
    }
    if (await this.#isIdle(tenure, archive, flushed.lsn)) await this.ownership.requireForUpload(archive);
    else await this.#upload(tenure, archive, flushed, readWal);
    writer.markIdleUntil(flushed.atMs);
    tenure.flushedAtMs = nowMs;
    tenure.idleLsn = flushed.lsn;
    this.#commitPosition(tenure);
  }

  /** Probes alone are not worth a request. All commits are archived then, and only the archive's time advances. */
  async #isIdle({ copy, idleLsn }: Tenure, { trouble, segmentBytes }: WalArchive, endLsn: Lsn): Promise<boolean> {
    // A site that is cut off sees from the growing archive that this primary accepts writes (R48).
    if (idleLsn === null || trouble !== null || this.member.isCutOff) return false;
    const isSameSegment = segmentOf(endLsn, segmentBytes) === segmentOf(idleLsn, segmentBytes);
    if (!isSameSegment || endLsn - idleLsn > MAX_PROBE_BYTES) return false;
    const { timeline } = headOfHistory(copy.history);
    const bytes = await this.backlog.read(copy, { timeline, startLsn: idleLsn, endLsn });
    return bytes !== null && hasOnlyProbes(bytes, idleLsn);
  }

  async #upload(tenure: Tenure, archive: WalArchive, flushed: FlushedWal, readWal: ReadWalRange): Promise<void> {
    const { writer, copy: { segmentBytes } } = tenure;
    if (segmentBytes > MAX_SEGMENT_BYTES) {
      throw new Error(
        `pgraft archives segments of up to ${formatByteSize(MAX_SEGMENT_BYTES)}: use archive_command instead`,
      );
    }
    while (writer.positionIn(archive).lsn < flushed.lsn) {
      tenure.idleLsn = null;
      archive = await this.ownership.requireForUpload(archive);
      const store = (await this.targets.require(archive)).archive(archive.id);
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
      await member.propose({ type: "advance", epoch: archive.epoch, archive: archive.id, to }).then(
        () => archive.trouble !== null && LOG.info("WAL is archived again"),
        logAtDebug("The archive's position was not committed"),
      );
      this.#isCommitting = false;
      if (tenure.writer.positionIn(archive) !== to) this.#commitPosition(tenure);
    });
  }

  async #skipMissing(archive: WalArchive, toLsn: Lsn): Promise<void> {
    const { member } = this;
    const nowMs = member.node.clock.nowMs();
    const missing = this.#missing ??= { sinceMs: nowMs, allAskedMs: nowMs };
    if (!archivingMembers(member.ha.state()).every((id) => member.roleIn(archive.epoch, id))) {
      missing.allAskedMs = nowMs;
    }
    const { someDown, allServing } = MISSING_WAIT_MS;
    if (nowMs - missing.sinceMs >= someDown || nowMs - missing.allAskedMs >= allServing) {
      return await declareGap(member, archive, toLsn, "no member that could be reached had that WAL");
    }
    const minutes = someDown / 60_000;
    throw new Error(
      `No member gives the WAL after ${formatLsn(archive.position.lsn)}: ` +
        `start any that is down within ${minutes} minutes`,
    );
  }
}
