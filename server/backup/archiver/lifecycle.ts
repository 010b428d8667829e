/**
 * The life cycle of the archive, driven by the primary: beginning one, resuming it after a failover, ending it, and
 * skipping WAL when the backlog overflows. These steps change only the replicated state, so they also work while the
 * repository is unavailable.
 *
 * @module
 */
import { formatLsn, formatRoundedBytes, type Lsn, pathExists, randomId } from "../../../base/mod.ts";
import { backlogStartLsn, compactTime, type WalArchive, type WalHistory } from "../../../pg/backup/archive/mod.ts";
import { grantOf } from "../../../pg/cluster/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { walFileOf, wholeSegmentOf } from "../backlog/segment_files.ts";
import { ensureArchiveSlot } from "../backlog/slot.ts";
import { generateBackupKey } from "../key_files.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";

const LOG = logger("backup");

/**
 * Adds the time at which each timeline's primary was appointed (its grant). Point-in-time recovery chooses a timeline
 * by these times. An entry stays without one if the cluster no longer has that record.
 */
function timedHistory({ ha }: BackupMember, { history }: ServingInstance): WalHistory {
  const state = ha.state();
  return history.map((entry) => {
    const record = state.history.find(({ epoch }) => grantOf(state, epoch)?.timeline === entry.timeline);
    return record?.grantedAtMs ? { ...entry, beganAtMs: record.grantedAtMs } : entry;
  });
}

/** Begins a new archive at the current segment, generating the first backup key if there is none. */
export async function beginArchive(
  member: BackupMember,
  serving: ServingInstance,
  { target, endpoint, marker }: Pick<WalArchive, "target" | "endpoint" | "marker">,
): Promise<void> {
  const { epoch, systemId, segmentBytes } = serving;
  if (member.state().keys.length === 0) {
    const keys = [generateBackupKey()];
    await member.propose({ type: "keys", keys, replaces: false, atMs: Date.now() });
  }

  // The slot keeps checkpoints from removing the current segment.
  await ensureArchiveSlot(member);
  const lsn = await member.walEnd(serving);

  const beganAtMs = Date.now();
  const id = `${compactTime(beganAtMs)}-${randomId()}`;
  const cluster = member.node.clusterName;
  const previous = member.state().archive ?? member.state().former.at(-1);
  // `follows` lists this cluster's archives from before major upgrades. It is empty after a recovery or a takeover has
  // closed the previous archive, because another cluster may still need those archives.
  const followed = previous?.closedBy ? [] : member.state().former.filter((former) => former.marker === marker);
  const identity = {
    origin: previous ? { id: previous.id, closedBy: previous.closedBy } : null,
    id,
    cluster,
    target,
    endpoint,
    marker,
    host: Deno.hostname(),
    systemId,
    major: member.local.binaries.major,
    follows: followed.map(({ id }) => id),
    segmentBytes,
    bootstrappedAtMs: member.ha.state().bootstrappedAtMs ?? 0,
    beganAtMs,
    firstLsn: lsn - lsn % segmentBytes,
  };
  await member.propose({ type: "begin", epoch, history: timedHistory(member, serving), identity });
  if (previous?.closedBy === "lost_claim") {
    LOG.warning("archive_claim_lost", "Another cluster has taken over the archive", { archive: previous.id });
  }
  LOG.info("archive_started", "Started a new archive", { repository: target, archive: id });
}

/** Skips the WAL up to `toLsn`. Nothing after the gap can be restored until the next base backup. */
export async function declareGap(
  member: BackupMember,
  { id, epoch, position }: WalArchive,
  toLsn: Lsn,
  why: string,
): Promise<void> {
  await member.propose({ type: "gap", epoch, archive: id, toLsn, why });
  LOG.error("archive_wal_missing", "WAL is missing from the archive", {
    from_lsn: formatLsn(position.lsn),
    to_lsn: formatLsn(toLsn),
    reason: why,
  });
}

/**
 * Returns the first LSN still in `pg_wal`, at most `limitLsn`. PostgreSQL may retain more than the backlog requires.
 */
async function firstPresentLsn(
  member: BackupMember,
  serving: ServingInstance,
  fromLsn: Lsn,
  limitLsn: Lsn,
): Promise<Lsn> {
  for (let lsn = fromLsn; lsn < limitLsn;) {
    const range = wholeSegmentOf(serving, Math.floor(lsn / serving.segmentBytes));
    if (await pathExists(member.walPath(walFileOf(serving, range)))) return lsn;
    lsn = range.endLsn;
  }
  return limitLsn;
}

/**
 * Takes the next step in the archive's life cycle, if one is due. The order of the cases matters: an archive that must
 * be ended or replaced is never resumed, and WAL is skipped only after this primary has resumed the archive.
 */
export async function manageArchive(
  member: BackupMember,
  serving: ServingInstance,
  maxBacklogBytes: number,
): Promise<void> {
  const { epoch } = serving;
  const { archive, targets } = member.state();
  const members = archivingMembers(member.ha.state());
  // Only a major upgrade and its rollback change a cluster's system identifier.
  const isOtherDatabase = archive?.systemId !== serving.systemId;
  const isTurnedOff = !members.some((id) => id in targets);
  if (archive && (isOtherDatabase || isTurnedOff)) {
    return await member.propose({ type: "end", epoch, isFollowed: isOtherDatabase });
  }

  // Backups were turned on, or switched to another repository. `move.ts` handles a copy of the same one.
  const repository = member.readyRepository();
  if (repository && repository.marker !== archive?.marker) return await beginArchive(member, serving, repository);

  if (!archive) return;
  // A closed archive is never written to again. Its successor is in the same repository.
  if (archive.closedBy !== null) return await beginArchive(member, serving, archive);
  // A new epoch continues the same archive, with its own timeline history.
  if (archive.epoch !== epoch) {
    return await member.propose({ type: "resume", epoch, history: timedHistory(member, serving) });
  }
  await skipDroppedWal(member, serving, archive, maxBacklogBytes);
}

/** Declares a gap for the WAL that was dropped because it exceeded the backlog's limit. */
async function skipDroppedWal(
  member: BackupMember,
  serving: ServingInstance,
  archive: WalArchive,
  maxBacklogBytes: number,
): Promise<void> {
  const reportedLsn = member.ha.reports.report(member.node.id)?.position?.lsn;
  // Without a WAL position the size of the backlog is unknown, so nothing is skipped.
  if (reportedLsn === undefined) return;

  const limitLsn = backlogStartLsn(reportedLsn, maxBacklogBytes, serving.segmentBytes);
  const firstRetainedLsn = await firstPresentLsn(member, serving, archive.position.lsn, limitLsn);
  if (firstRetainedLsn > archive.position.lsn) {
    await declareGap(
      member,
      archive,
      firstRetainedLsn,
      `unarchived WAL exceeded max_backlog (${formatRoundedBytes(maxBacklogBytes)})`,
    );
  }
}
