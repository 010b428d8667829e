import { formatByteSize, formatLsn, type Lsn, messageOf, pathExists } from "../../base/mod.ts";
import {
  type ArchiveIdentity,
  backlogStartLsn,
  claimTimeline,
  compactTime,
  createJsonObject,
  type FlushedWal,
  nextWalObjects,
  uploadWalObjects,
  type WalArchive,
} from "../../pg/archive/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { moveSlot, type WalBacklog, walFileOf, wholeSegmentOf } from "./backlog.ts";
import { archivingMembers, type BackupMember, generateBackupKey, type ServingCopy } from "./member.ts";
import { ARCHIVES_FOLDER } from "./target.ts";
import type { TargetCheck } from "./target_check.ts";

/** How long a segment that no member gives is waited for. All later WAL waits with it. */
const MISSING_WAIT_MS = 300_000;
/** Several segments are in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
const LOG = logger("backup");

async function beginArchive(
  member: BackupMember,
  copy: ServingCopy,
  { target, marker }: Pick<WalArchive, "target" | "marker">,
): Promise<void> {
  const { epoch, history, systemId, segmentBytes } = copy;
  if (member.state().keys.length === 0) {
    const keys = [generateBackupKey()];
    await member.propose({ type: "keys", keys, replaces: false, atMs: Date.now() });
  }
  // The slot keeps checkpoints from removing the current segment.
  await moveSlot(member, 0);
  const lsn = await member.walEnd(copy);
  const beganAtMs = Date.now();
  const id = `${compactTime(beganAtMs)}-${crypto.randomUUID().slice(0, 8)}`;
  const identity = { id, target, marker, systemId, segmentBytes, beganAtMs, firstLsn: lsn - lsn % segmentBytes };
  await member.propose({ type: "begin", epoch, history, identity });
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
  const { epoch, history, segmentBytes } = copy;
  const { archive, targets } = member.state();
  const members = archivingMembers(member.ha.state());
  if (archive && (archive.systemId !== copy.systemId || !members.some((id) => id in targets))) {
    return await member.propose({ type: "end", epoch });
  }
  const own = member.readyTarget();
  if (own && own.marker !== archive?.marker) return await beginArchive(member, copy, own);
  if (!archive) return;
  if (archive.epoch !== epoch) return await member.propose({ type: "resume", epoch, history });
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
  readonly #member: BackupMember;
  readonly #targets: TargetCheck;
  readonly #backlog: WalBacklog;
  /** The archive and the epoch whose history is known to be in the target. */
  #claimed = "";
  /** The ID of the key of the last upload. */
  #keyId: string | undefined;
  #missingSinceMs: number | null = null;

  constructor(member: BackupMember, targets: TargetCheck, backlog: WalBacklog) {
    this.#member = member;
    this.#targets = targets;
    this.#backlog = backlog;
  }

  /** Archives what is flushed now. */
  async run(copy: ServingCopy): Promise<void> {
    const member = this.#member;
    const { epoch } = copy;
    if (member.state().archive?.epoch !== epoch) return;
    const flushed = { atMs: Date.now(), lsn: await member.walEnd(copy) };
    for (;;) {
      const { archive } = member.state();
      if (archive?.epoch !== epoch || archive.position.lsn >= flushed.lsn) return;
      try {
        await this.#uploadNext(copy, archive, flushed);
      } catch (error) {
        const why = messageOf(error);
        if (member.node.signal.aborted || why === archive.trouble) return;
        await member.propose({ type: "trouble", epoch, why });
        return LOG.error("WAL is not archived", { why });
      }
    }
  }

  async #uploadNext(copy: ServingCopy, archive: WalArchive, flushed: FlushedWal): Promise<void> {
    const member = this.#member;
    const { id, epoch, position, marker, systemId, segmentBytes, firstLsn, beganAtMs } = archive;
    if (segmentBytes > MAX_SEGMENT_BYTES) {
      throw new Error(
        `pgraft archives segments of up to ${formatByteSize(MAX_SEGMENT_BYTES)}: use archive_command instead`,
      );
    }
    const target = await this.#targets.require(archive);
    const store = target.archive(id);
    await target.confirm();
    const claim = `${id} ${epoch}`;
    if (this.#claimed !== claim) {
      const identity: ArchiveIdentity = {
        id,
        target: archive.target,
        marker,
        systemId,
        segmentBytes,
        firstLsn,
        beganAtMs,
      };
      await createJsonObject(target.store, `${ARCHIVES_FOLDER}/${id}`, identity);
      if (!await claimTimeline(store, archive)) return await beginArchive(member, copy, archive);
      this.#missingSinceMs = null;
    }
    // The first tail with a key begins with its segment, so that the next backup needs nothing with the former key.
    const keyId = member.state().keys.at(-1)?.id;
    const timeline = keyId === this.#keyId ? position.timeline : 0;
    const objects = nextWalObjects({ ...archive, position: { ...position, timeline } }, flushed);
    const to = await uploadWalObjects(store, objects, (range) => this.#backlog.read(copy, range));
    await target.confirm();
    this.#claimed = claim;
    if (to === null) return await this.#skipMissing(archive, objects[0]?.endLsn ?? 0);
    this.#missingSinceMs = null;
    this.#keyId = keyId;
    await member.propose({ type: "advance", epoch, archive: id, fromLsn: position.lsn, to });
    if (archive.trouble !== null) LOG.info("WAL is archived again");
  }

  async #skipMissing(archive: WalArchive, toLsn: Lsn): Promise<void> {
    const nowMs = this.#member.node.clock.nowMs();
    this.#missingSinceMs ??= nowMs;
    if (nowMs - this.#missingSinceMs >= MISSING_WAIT_MS) {
      return await declareGap(this.#member, archive, toLsn, "no member that could be reached had that WAL");
    }
    throw new Error(
      `No member gives the WAL after ${formatLsn(archive.position.lsn)}: start those that are down within ${
        MISSING_WAIT_MS / 60_000
      } minutes`,
    );
  }
}
