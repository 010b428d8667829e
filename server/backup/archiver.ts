import { formatByteSize, formatLsn, type Lsn, messageOf, pathExists } from "../../base/mod.ts";
import {
  activeBackupJob,
  backlogStartLsn,
  claimTimeline,
  compactTime,
  createJsonObject,
  type FlushedWal,
  hasOnlyProbes,
  headOfHistory,
  type Heartbeats,
  IDENTITY_KEY,
  nextWalObjects,
  storedIdentityOf,
  uploadWalObjects,
  type WalArchive,
  type WalHistory,
} from "../../pg/archive/mod.ts";
import { grantOf } from "../../pg/cluster/mod.ts";
import { segmentOf } from "../../pg/instance/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { moveSlot, type WalBacklog, walFileOf, wholeSegmentOf } from "./backlog.ts";
import { archivingMembers, type BackupMember, generateBackupKey, randomId, type ServingCopy } from "./member.ts";
import type { TargetCheck } from "./target_check.ts";

/** How long a segment that no member gives is waited for. All later WAL waits with it. */
const MISSING_WAIT_MS = { someAway: 300_000, allServing: 20_000 };
/** Several segments are in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
/** More WAL in one round is not searched for anything but probes. */
const MAX_PROBE_BYTES = 64 * 1024;
const LOG = logger("backup");

/** Adds the time of each timeline's grant, by which a restore finds the timeline of a past second. */
function timedHistory({ ha }: BackupMember, { history }: ServingCopy): WalHistory {
  const state = ha.state();
  return history.map((one) => {
    const record = state.history.find(({ epoch }) => grantOf(state, epoch)?.timeline === one.timeline);
    return record?.grantedAtMs ? { ...one, beganAtMs: record.grantedAtMs } : one;
  });
}

async function beginArchive(
  member: BackupMember,
  copy: ServingCopy,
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
  const identity = {
    ...left && { origin: { archive: left.id, branch: left.branch.id } },
    id,
    cluster,
    target,
    marker,
    systemId,
    major: member.local.binaries.major,
    follows: member.state().former.map(({ id }) => id),
    segmentBytes,
    bootstrappedAtMs: member.ha.state().bootstrappedAtMs ?? 0,
    beganAtMs,
    firstLsn: lsn - lsn % segmentBytes,
  };
  await member.propose({ type: "begin", epoch, history: timedHistory(member, copy), identity });
  LOG.info("A new archive has begun", { target, archive: id });
}

async function declareGap(
  member: BackupMember,
  { epoch, position }: WalArchive,
  toLsn: Lsn,
  why: string,
): Promise<void> {
  await member.propose({ type: "gap", epoch, toLsn, why });
  LOG.error("The archive has a gap", { from: formatLsn(position.lsn), to: formatLsn(toLsn), why });
}

/** PostgreSQL may keep more WAL than the backlog does. What is still there is not given up. */
async function firstPresentLsn(member: BackupMember, copy: ServingCopy, fromLsn: Lsn, limitLsn: Lsn): Promise<Lsn> {
  for (let lsn = fromLsn; lsn < limitLsn;) {
    const range = wholeSegmentOf(copy, Math.floor(lsn / copy.segmentBytes));
    if (await pathExists(member.walPath(walFileOf(copy, range)))) return lsn;
    lsn = range.endLsn;
  }
  return limitLsn;
}

/** Begins, ends and resumes the archive, and bounds its backlog. This needs no answer from the target. */
export async function manageArchive(member: BackupMember, copy: ServingCopy): Promise<void> {
  const { epoch, segmentBytes } = copy;
  const { archive, targets } = member.state();
  const members = archivingMembers(member.ha.state());
  if (archive && (archive.systemId !== copy.systemId || !members.some((id) => id in targets))) {
    // Only a major upgrade and its rollback change a cluster's system identifier.
    return await member.propose({ type: "end", epoch, isFollowed: archive.systemId !== copy.systemId });
  }
  const own = member.readyTarget();
  if (own && own.marker !== archive?.marker) return await beginArchive(member, copy, own);
  if (!archive) return;
  if (archive.epoch !== epoch) {
    return await member.propose({ type: "resume", epoch, history: timedHistory(member, copy) });
  }
  const { maxBacklogBytes } = member.settings;
  const reportedLsn = member.ha.reports.report(member.node.id)?.position?.lsn ?? 0;
  const limitLsn = backlogStartLsn(reportedLsn, maxBacklogBytes, segmentBytes);
  const keptLsn = await firstPresentLsn(member, copy, archive.position.lsn, limitLsn);
  if (keptLsn > archive.position.lsn) {
    await declareGap(member, archive, keptLsn, `more WAL waited than max_backlog, ${formatByteSize(maxBacklogBytes)}`);
  }
}

/** Uploads the primary's WAL. */
export class Archiver {
  /** The archive and the epoch whose history is known to be in the target. */
  #claimed = "";
  /** The ID of the key of the last upload. */
  #keyId: string | undefined;
  /** Since when a segment is missing, and since when all members have been there to be asked for it. */
  #missing: { sinceMs: number; allAskedMs: number } | null = null;
  /** From the archive's position up to here, the WAL has only probes. */
  #idle = { claim: "", lsn: 0 };

  constructor(
    private readonly member: BackupMember,
    private readonly targets: TargetCheck,
    private readonly backlog: WalBacklog,
    private readonly heartbeats: Heartbeats,
  ) {}

  /** Archives what is flushed now. */
  async run(copy: ServingCopy): Promise<void> {
    const { member } = this;
    const { epoch } = copy;
    if (member.state().archive?.epoch !== epoch) return;
    const flushed = { atMs: Date.now(), lsn: await member.walEnd(copy) };
    // A site that is cut off sees from the growing archive that this primary is open (R48).
    if (!member.isCutOff && await this.#skipProbes(copy, flushed)) return;
    for (;;) {
      const { archive } = member.state();
      if (archive?.epoch !== epoch || archive.position.lsn >= flushed.lsn) return;
      try {
        await this.#uploadNext(copy, await this.heartbeats.requireWriter(archive), flushed);
      } catch (error) {
        const why = messageOf(error);
        if (member.node.signal.aborted || member.node.stage === "removed" || why === archive.trouble) return;
        await member.propose({ type: "trouble", epoch, why });
        return LOG.error("WAL is not archived", { why });
      }
    }
  }

  /** An idle database would cost a request each second. Its commits are all archived, so only the time moves on. */
  async #skipProbes(copy: ServingCopy, { lsn: endLsn, atMs }: FlushedWal): Promise<boolean> {
    const { archive, keys } = this.member.state();
    if (!archive || !this.heartbeats.mayWrite(archive) || archive.branch.isCopy) return false;
    const { id, epoch, position, segmentBytes, trouble } = archive;
    const { timeline } = headOfHistory(archive.history);
    const claim = `${id} ${epoch}`;
    const startLsn = Math.max(position.lsn, this.#idle.claim === claim ? this.#idle.lsn : 0);
    // A base backup waits for the WAL up to its end.
    const isAwaited = (activeBackupJob(archive)?.task.kind ?? "test") !== "test";
    const isSteady = this.#claimed === claim && position.timeline === timeline && keys.at(-1)?.id === this.#keyId;
    const isSmall = endLsn - startLsn <= MAX_PROBE_BYTES &&
      segmentOf(endLsn, segmentBytes) === segmentOf(position.lsn, segmentBytes);
    if (isAwaited || trouble !== null || !isSteady || !isSmall || endLsn < startLsn) return false;
    const bytes = await this.backlog.read(copy, { timeline, startLsn, endLsn });
    if (!bytes || !hasOnlyProbes(bytes, startLsn)) return false;
    this.#idle = { claim, lsn: endLsn };
    await this.member.propose({
      type: "advance",
      epoch,
      archive: id,
      fromLsn: position.lsn,
      to: { ...position, atMs },
    });
    return true;
  }

  async #uploadNext(copy: ServingCopy, archive: WalArchive, flushed: FlushedWal): Promise<void> {
    const { member } = this;
    const { id, epoch, position, segmentBytes } = archive;
    if (segmentBytes > MAX_SEGMENT_BYTES) {
      throw new Error(
        `pgraft archives segments of up to ${formatByteSize(MAX_SEGMENT_BYTES)}: use archive_command instead`,
      );
    }
    if (archive.branch.isCopy) return await beginArchive(member, copy, archive);
    const target = await this.targets.require(archive);
    const store = target.archive(id);
    await target.confirm();
    const claim = `${id} ${epoch}`;
    if (this.#claimed !== claim) {
      await createJsonObject(store, IDENTITY_KEY, storedIdentityOf(archive));
      if (!await claimTimeline(store, archive)) return await beginArchive(member, copy, archive);
      this.#missing = null;
    }
    // The first tail with a key begins with its segment, so that the next backup needs nothing with the former key.
    const keyId = member.state().keys.at(-1)?.id;
    const timeline = keyId === this.#keyId ? position.timeline : 0;
    const objects = nextWalObjects({ ...archive, position: { ...position, timeline } }, flushed);
    const to = await uploadWalObjects(store, objects, (range) => this.backlog.read(copy, range));
    await target.confirm();
    this.#claimed = claim;
    if (to === null) return await this.#skipMissing(archive, objects[0]?.endLsn ?? 0);
    this.#missing = null;
    this.#keyId = keyId;
    await member.propose({ type: "advance", epoch, archive: id, fromLsn: position.lsn, to });
    if (archive.trouble !== null) LOG.info("WAL is archived again");
  }

  async #skipMissing(archive: WalArchive, toLsn: Lsn): Promise<void> {
    const { member } = this;
    const nowMs = member.node.clock.nowMs();
    const missing = this.#missing ??= { sinceMs: nowMs, allAskedMs: nowMs };
    if (!archivingMembers(member.ha.state()).every((id) => member.roleIn(archive.epoch, id))) {
      missing.allAskedMs = nowMs;
    }
    const { someAway, allServing } = MISSING_WAIT_MS;
    if (nowMs - missing.sinceMs >= someAway || nowMs - missing.allAskedMs >= allServing) {
      return await declareGap(member, archive, toLsn, "no member that could be reached had that WAL");
    }
    const minutes = someAway / 60_000;
    throw new Error(
      `No member gives the WAL after ${formatLsn(archive.position.lsn)}: ` +
        `start any that is down within ${minutes} minutes`,
    );
  }
}
