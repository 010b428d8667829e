/**
 * Presents the replicated backup state as health and JSON. Nothing here contacts the repository.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import {
  areKeysConfirmed,
  type BackupHealth,
  backupHealthOf,
  type BackupJob,
  type BackupProblem,
  type BaseBackup,
  currentBackups,
  defectsOf,
  intactBackups,
  isEncrypting,
  oldestNeededLsn,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { namesIn } from "../../platform/state/member_table.ts";
import { ARCHIVE, archivingMembers } from "../member.ts";
import type { BackupJobJson, BackupJson, BackupKeyJson, BackupsJson } from "../schemas.ts";

/** How far backups protect the cluster; null if no node has a repository. */
export function currentBackupHealth({ machine }: LocalNode): BackupHealth | null {
  return backupHealthOf(machine.get(ARCHIVE), archivingMembers(machine.get(CLUSTER)), Date.now(), namesIn(machine));
}

/** Why the archive does not keep up with the primary; null if it does, or if there is none. */
export function whyArchivingLags(node: LocalNode): string | null {
  const problems = currentBackupHealth(node)?.problems ?? [];
  return problems.find(({ code }) => code === "backup_upload" || code === "backup_behind")?.text ?? null;
}

function textsOf(health: BackupHealth | null, severity: BackupProblem["severity"]): string[] {
  return health?.problems.filter((problem) => problem.severity === severity).map(({ text }) => text) ?? [];
}

/** The backup health without its warnings, which are listed separately. Null if no node has a repository. */
export function backupHealthToJson(node: LocalNode): BackupsJson["health"] {
  const health = currentBackupHealth(node);
  return health && { ...health, problems: textsOf(health, "problem") };
}

/** The key in use, without its secret; null before the first archive. */
export function backupKeyToJson({ machine }: LocalNode): BackupKeyJson | null {
  const state = machine.get(ARCHIVE);
  const key = state.keys.at(-1);
  if (!key) return null;
  const encrypts = isEncrypting(state, archivingMembers(machine.get(CLUSTER)));
  return { id: key.id, encrypts, has_confirmed_copy: areKeysConfirmed(state) };
}

export function backupJobToJson({ id, task, state, member, text }: BackupJob): BackupJobJson {
  return { id, kind: task.kind, state, node_id: member, text };
}

/**
 * Returns a function that converts an archive's backups to JSON. The catalog is evaluated once for all of them. Backups
 * are looked up by identity, so pass only elements of `archive.backups`.
 */
export function backupSerializer(archive: WalArchive): (backup: BaseBackup) => BackupJson {
  const current = new Set(currentBackups(archive));
  const intact = new Set(intactBackups(archive));
  const describeDamage = ({ id }: BaseBackup): string =>
    defectsOf(archive).find((defect) => defect.kind === "backup" && defect.id === id)?.why ??
      "Required WAL or a parent backup is missing or corrupted";
  return (backup) => ({
    id: backup.id,
    name: backup.name,
    parent: backup.parent,
    timeline: backup.timeline,
    node_id: backup.member,
    start_lsn: formatLsn(backup.startLsn),
    end_lsn: formatLsn(backup.endLsn),
    started_at_ms: backup.startedAtMs,
    ended_at_ms: backup.endedAtMs,
    database_bytes: backup.databaseBytes,
    stored_bytes: backup.storedBytes,
    has_complete_wal: current.has(backup),
    is_kept: backup.isKept === true,
    is_standalone: backup.isStandalone === true,
    is_tested: backup.isTested === true,
    damage: intact.has(backup) ? null : describeDamage(backup),
    bad_page: backup.badPage ?? null,
  });
}

/** The earliest time from which every moment up to the present can be restored, or null if there is none. */
function restorableFromMs(archive: WalArchive): number | null {
  // A closed archive receives no more WAL, so it does not reach the present.
  if (archive.closedBy) return null;
  const [oldest] = currentBackups(archive);
  return oldest?.endedAtMs ?? null;
}

function archiveToJson(archive: WalArchive): BackupsJson["archive"] {
  const { id, target, position, tested } = archive;
  // Omit the forks and gaps before the oldest retained backup, because they affect no restore.
  const oldestLsn = oldestNeededLsn(archive);
  const abandoned = archive.abandoned.filter(({ forkLsn }) => forkLsn > oldestLsn);
  const gaps = archive.gaps.filter(({ toLsn }) => toLsn > oldestLsn);
  return {
    id,
    repository: target,
    timeline: position.timeline,
    lsn: formatLsn(position.lsn),
    archived_at_ms: position.atMs || null,
    restorable_from_ms: restorableFromMs(archive),
    tested_at_ms: tested?.atMs ?? null,
    test_duration_ms: tested?.tookMs ?? null,
    audited_at_ms: archive.auditedAtMs,
    abandoned_timelines: abandoned.map(({ timeline, forkLsn, endLsn, atMs }) => ({
      timeline,
      fork_lsn: formatLsn(forkLsn),
      end_lsn: formatLsn(endLsn),
      restorable_until_ms: atMs,
    })),
    gaps: gaps.map(({ fromLsn, toLsn, afterMs, why }) => ({
      from_lsn: formatLsn(fromLsn),
      to_lsn: formatLsn(toLsn),
      last_restorable_at_ms: afterMs,
      reason: why,
    })),
  };
}

/** The archive and its backups, as a node knows them. */
export function backupsToJson(node: LocalNode): BackupsJson {
  const { archive, former } = node.state(ARCHIVE);
  return {
    health: backupHealthToJson(node),
    warnings: textsOf(currentBackupHealth(node), "warning"),
    archive: archive && archiveToJson(archive),
    former_archives: former.filter(({ backups }) => backups.length > 0).map((old) => ({
      id: old.id,
      major: old.major,
      lsn: formatLsn(old.position.lsn),
      archived_at_ms: old.position.atMs,
      backups: old.backups.map(backupSerializer(old)).map((backup) => ({ ...backup, has_complete_wal: false })),
    })),
    other_archives: (archive?.others ?? []).map(({ id, origin, isNewer, kept }) => ({
      id,
      origin,
      is_newer: isNewer,
      kept_backups: [...kept],
    })),
    backup_key: backupKeyToJson(node),
    backups: archive?.backups.map(backupSerializer(archive)) ?? [],
    jobs: archive?.jobs.map(backupJobToJson) ?? [],
  };
}
