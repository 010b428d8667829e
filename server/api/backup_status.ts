import { formatLsn } from "../../base/mod.ts";
import {
  areKeysKept,
  backupHealthOf,
  type BackupJob,
  type BaseBackup,
  currentBackups,
  isEncrypting,
  oldestNeededLsn,
  type WalArchive,
} from "../../pg/archive/mod.ts";
import { archivingMembers } from "../backup/mod.ts";
import type {
  BackupJobJson,
  BackupJson,
  BackupKeyJson,
  BackupsJson,
} from "../schemas/mod.ts";
import type { NodeContext } from "./context.ts";

/** How far backups protect the cluster; null if no member has a target. */
export function backupHealthToJson(
  { machine }: NodeContext,
): BackupsJson["health"] {
  return backupHealthOf(
    machine.archive(),
    archivingMembers(machine.cluster()),
    Date.now(),
  );
}

/** The key in use, without its secret; null before the first archive. */
export function backupKeyToJson(
  { machine }: NodeContext,
): BackupKeyJson | null {
  const state = machine.archive();
  const key = state.keys.at(-1);
  return key
    ? {
      id: key.id,
      encrypts: isEncrypting(state, archivingMembers(machine.cluster())),
      is_kept: areKeysKept(state),
    }
    : null;
}

/** A job, for the API. */
export function backupJobToJson(
  { id, task, state, member, text }: BackupJob,
): BackupJobJson {
  return { id, kind: task.kind, state, member_id: member, text };
}

/** A backup, for the API. */
export function backupToJson(
  backup: BaseBackup,
  reachesPresent: boolean,
): BackupJson {
  const { id, name, parent, timeline } = backup;
  return {
    id,
    name,
    parent,
    timeline,
    member_id: backup.member,
    start_lsn: formatLsn(backup.startLsn),
    end_lsn: formatLsn(backup.endLsn),
    started_at_ms: backup.startedAtMs,
    ended_at_ms: backup.endedAtMs,
    database_bytes: backup.databaseBytes,
    stored_bytes: backup.storedBytes,
    reaches_present: reachesPresent,
  };
}

function archiveToJson(archive: WalArchive): BackupsJson["archive"] {
  const { id, target, position, tested, gaps } = archive;
  return {
    id,
    target,
    timeline: position.timeline,
    lsn: formatLsn(position.lsn),
    archived_at_ms: position.atMs || null,
    restorable_from_ms: currentBackups(archive)[0]?.endedAtMs ?? null,
    tested_at_ms: tested?.atMs ?? null,
    test_took_ms: tested?.tookMs ?? null,
    gaps: gaps.filter(({ toLsn }) => toLsn > oldestNeededLsn(archive))
      .map(({ fromLsn, toLsn, afterMs, why }) => ({
        from_lsn: formatLsn(fromLsn),
        to_lsn: formatLsn(toLsn),
        after_ms: afterMs,
        why,
      })),
  };
}

/** The archive and its backups, as a node knows them. */
export function backupsToJson(context: NodeContext): BackupsJson {
  const { archive } = context.machine.archive();
  const current = new Set(archive && currentBackups(archive));
  return {
    health: backupHealthToJson(context),
    archive: archive && archiveToJson(archive),
    key: backupKeyToJson(context),
    backups:
      archive?.backups.map((one) => backupToJson(one, current.has(one))) ?? [],
    jobs: archive?.jobs.map(backupJobToJson) ?? [],
  };
}
