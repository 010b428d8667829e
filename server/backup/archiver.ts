import { join } from "node:path";
import {
  formatByteSize,
  formatLsn,
  type Lsn,
  messageOf,
  pathExists,
} from "../../base/mod.ts";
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
import {
  holdWal,
  type WalBacklog,
  walFileOf,
  wholeSegmentOf,
} from "./backlog.ts";
import {
  archivingMembers,
  type BackupMember,
  generateBackupKey,
  queryWalEnd,
  readyTargetOf,
  type ServingCopy,
} from "./member.ts";
import { ARCHIVES_FOLDER } from "./target.ts";
import type { TargetCheck } from "./target_check.ts";

/** How long a segment that no member gives is waited for. All later WAL waits with it. */
const MISSING_WAIT_MS = 300_000;
/** Several segments are in memory at a time. */
const MAX_SEGMENT_BYTES = 64 * 1024 ** 2;
const LOG = logger("backup");

interface Archiver {
  readonly member: BackupMember;
  readonly targets: TargetCheck;
  readonly backlog: WalBacklog;
  /** The archive and the epoch whose history is known to be in the target. */
  claimed: string;
  /** The ID of the key of the last upload. */
  keyId: string | undefined;
  missingSinceMs: number | null;
}

async function beginArchive(
  member: BackupMember,
  copy: ServingCopy,
  { target, marker }: Pick<WalArchive, "target" | "marker">,
): Promise<void> {
  const { epoch, history, systemId, segmentBytes } = copy;
  if (member.state().keys.length === 0) {
    const keys = [generateBackupKey()];
    await member.propose({
      type: "keys",
      keys,
      replaces: false,
      atMs: Date.now(),
    });
  }
  await holdWal(member);
  const lsn = await queryWalEnd(member, copy);
  const beganAtMs = Date.now();
  const id = `${compactTime(beganAtMs)}-${crypto.randomUUID().slice(0, 8)}`;
  const identity = {
    id,
    target,
    marker,
    systemId,
    segmentBytes,
    beganAtMs,
    firstLsn: lsn - lsn % segmentBytes,
  };
  await member.propose({ type: "begin", epoch, history, identity });
  LOG.info("A new archive has begun", { target, archive: id });
}

async function declareGap(
  { propose }: BackupMember,
  { epoch, position }: WalArchive,
  toLsn: Lsn,
  why: string,
): Promise<void> {
  await propose({ type: "gap", epoch, toLsn, why });
  LOG.error("The archive has a gap", {
    from: formatLsn(position.lsn),
    to: formatLsn(toLsn),
    why,
  });
}

/** PostgreSQL may keep more WAL than the backlog does. What is still there is not given up. */
async function firstPresentLsn(
  { config }: BackupMember,
  copy: ServingCopy,
  fromLsn: Lsn,
  limitLsn: Lsn,
): Promise<Lsn> {
  for (let lsn = fromLsn; lsn < limitLsn;) {
    const range = wholeSegmentOf(copy, Math.floor(lsn / copy.segmentBytes));
    if (
      await pathExists(
        join(config.postgresql.dataDir, "pg_wal", walFileOf(copy, range)),
      )
    ) return lsn;
    lsn = range.endLsn;
  }
  return limitLsn;
}

/** Begins, ends and resumes the archive, and bounds its backlog. This needs no answer from the target. */
export async function manageArchive(
  member: BackupMember,
  copy: ServingCopy,
): Promise<void> {
  const { epoch, history, segmentBytes } = copy;
  const { archive, targets } = member.state();
  const members = archivingMembers(member.ha.state());
  if (
    archive &&
    (archive.systemId !== copy.systemId || !members.some((id) => id in targets))
  ) return await member.propose({ type: "end", epoch });
  const own = readyTargetOf(member);
  if (own && own.marker !== archive?.marker) {
    return await beginArchive(member, copy, own);
  }
  if (!archive) return;
  if (archive.epoch !== epoch) {
    return await member.propose({ type: "resume", epoch, history });
  }
  const { maxBacklogBytes } = member.config.backup;
  const reportedLsn =
    member.ha.reports.report(member.config.node.id)?.position?.lsn ?? 0;
  const limitLsn = backlogStartLsn(reportedLsn, maxBacklogBytes, segmentBytes);
  const keptLsn = await firstPresentLsn(
    member,
    copy,
    archive.position.lsn,
    limitLsn,
  );
  if (keptLsn > archive.position.lsn) {
    await declareGap(
      member,
      archive,
      keptLsn,
      `more WAL waited than max_backlog, ${formatByteSize(maxBacklogBytes)}`,
    );
  }
}

function identityOf(
  { id, target, marker, systemId, segmentBytes, firstLsn, beganAtMs }:
    WalArchive,
): ArchiveIdentity {
  return { id, target, marker, systemId, segmentBytes, firstLsn, beganAtMs };
}

async function skipMissing(
  archiver: Archiver,
  archive: WalArchive,
  toLsn: Lsn,
): Promise<void> {
  const nowMs = archiver.member.ha.clock.nowMs();
  archiver.missingSinceMs ??= nowMs;
  if (nowMs - archiver.missingSinceMs >= MISSING_WAIT_MS) {
    return await declareGap(
      archiver.member,
      archive,
      toLsn,
      "no member that could be reached had that WAL",
    );
  }
  throw new Error(
    `No member gives the WAL after ${
      formatLsn(archive.position.lsn)
    }: start those that are down within ${MISSING_WAIT_MS / 60_000} minutes`,
  );
}

async function uploadNext(
  archiver: Archiver,
  copy: ServingCopy,
  archive: WalArchive,
  flushed: FlushedWal,
): Promise<void> {
  const { member, targets, backlog } = archiver;
  const { id, epoch, position } = archive;
  if (archive.segmentBytes > MAX_SEGMENT_BYTES) {
    throw new Error(
      `pgraft archives segments of up to ${
        formatByteSize(MAX_SEGMENT_BYTES)
      }: use archive_command instead`,
    );
  }
  const target = await targets.require(archive);
  const store = target.archive(id);
  await target.confirm();
  if (archiver.claimed !== `${id} ${epoch}`) {
    await createJsonObject(
      target.store,
      `${ARCHIVES_FOLDER}/${id}`,
      identityOf(archive),
    );
    if (!await claimTimeline(store, archive)) {
      return await beginArchive(member, copy, archive);
    }
    archiver.missingSinceMs = null;
  }
  // The first tail with a key begins with its segment, so that the next backup needs nothing with the former key.
  const keyId = member.state().keys.at(-1)?.id;
  const timeline = keyId === archiver.keyId ? position.timeline : 0;
  const objects = nextWalObjects({
    ...archive,
    position: { ...position, timeline },
  }, flushed);
  const to = await uploadWalObjects(
    store,
    objects,
    (range) => backlog.read(copy, range),
  );
  await target.confirm();
  archiver.claimed = `${id} ${epoch}`;
  if (to === null) {
    return await skipMissing(archiver, archive, objects[0]?.endLsn ?? 0);
  }
  archiver.missingSinceMs = null;
  archiver.keyId = keyId;
  await member.propose({
    type: "advance",
    epoch,
    archive: id,
    fromLsn: position.lsn,
    to,
  });
  if (archive.trouble !== null) LOG.info("WAL is archived again");
}

/** Creates the primary's uploader. One call archives what is flushed at its start. */
export function createArchiver(
  member: BackupMember,
  targets: TargetCheck,
  backlog: WalBacklog,
): (copy: ServingCopy) => Promise<void> {
  const archiver: Archiver = {
    member,
    targets,
    backlog,
    claimed: "",
    keyId: undefined,
    missingSinceMs: null,
  };
  return async (copy) => {
    const { epoch } = copy;
    if (member.state().archive?.epoch !== epoch) return;
    const flushed = { atMs: Date.now(), lsn: await queryWalEnd(member, copy) };
    for (
      let { archive } = member.state();
      archive?.epoch === epoch && archive.position.lsn < flushed.lsn;
      archive = member.state().archive
    ) {
      try {
        await uploadNext(archiver, copy, archive, flushed);
      } catch (error) {
        const why = messageOf(error);
        if (member.signal.aborted || why === archive.trouble) return;
        await member.propose({ type: "trouble", epoch, why });
        return LOG.error("WAL is not archived", { why });
      }
    }
  };
}
