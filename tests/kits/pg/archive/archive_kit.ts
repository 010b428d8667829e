import {
  type BackupJob,
  backupKeys,
  type BackupPolicy,
  type BaseBackup,
  createCatalogEntry,
  createFolderEntries,
  createJsonObject,
  type ObjectStore,
  type RepositoryReport,
  type WalArchive,
  walFolderName,
  walObjectKey,
  type WalRange,
} from "../../../../pg/backup/archive/mod.ts";

/** A time, in days after 02:00 UTC on a Sunday. */
export function backupDay(days: number): number {
  return Date.UTC(2027, 0, 3, 2) + Math.round(days * 86_400_000);
}

/** The default settings. */
export const SAMPLE_BACKUP_POLICY: BackupPolicy = {
  uploadIntervalMs: 10_000,
  intervalMs: 86_400_000,
  startTimeMs: 7_200_000,
  fullIntervalMs: 7 * 86_400_000,
  testIntervalMs: 7 * 86_400_000,
  keepForMs: 14 * 86_400_000,
  keepFull: 2,
  keepMonthly: 0,
  auditIntervalMs: 3_600_000,
};

/** A member's report of a usable target. */
export function usableRepositoryReport(marker = "m", policy: Partial<BackupPolicy> = {}): RepositoryReport {
  return { kind: "usable", target: "/t", marker, encrypts: false, policy: { ...SAMPLE_BACKUP_POLICY, ...policy } };
}

/** A full backup whose ID is its day. Each day has 100 bytes of WAL. */
export function sampleBackup(day: number, more: Partial<BaseBackup> = {}): BaseBackup {
  return {
    id: String(day),
    name: null,
    parent: null,
    member: 1,
    incarnation: 1,
    badPage: null,
    timeline: 2,
    startLsn: 100 * day + 10,
    endLsn: 100 * day + 20,
    walFolder: walFolderName(2, 2, 0),
    startedAtMs: backupDay(day),
    endedAtMs: backupDay(day) + 60_000,
    databaseBytes: 1,
    storedBytes: 1,
    parts: 1,
    manifestDigest: "",
    ...more,
  };
}

/** A job that runs, or has failed at a time. */
export function sampleBackupJob(kind: "full" | "test", failedAtMs: number | null = null): BackupJob {
  return {
    id: "j",
    task: kind === "test" ? { kind, backup: null } : { kind, name: null },
    state: failedAtMs === null ? "running" : "failed",
    member: 1,
    epoch: 2,
    text: "No room",
    createdAtMs: backupDay(0),
    endedAtMs: failedAtMs,
  };
}

/** An archive in epoch 2, on day 1. It was backed up and tested on day 0. */
export function sampleArchive(more: Partial<WalArchive> = {}): WalArchive {
  return {
    id: "a",
    cluster: "shop",
    target: "/t",
    marker: "m",
    systemId: "1",
    major: 15,
    follows: [],
    segmentBytes: 4096,
    firstLsn: 0,
    bootstrappedAtMs: backupDay(0),
    beganAtMs: backupDay(0),
    epoch: 2,
    history: [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 8 }],
    claim: { number: 2, nonce: "n" },
    expiredClaims: 0,
    origin: null,
    closedBy: null,
    position: { timeline: 2, folder: walFolderName(2, 2, 0), lsn: 4000, atMs: backupDay(1) },
    trouble: null,
    gaps: [],
    backups: [sampleBackup(0)],
    garbage: [],
    jobs: [],
    abandoned: [],
    auditedAtMs: backupDay(1),
    missing: [],
    damaged: [],
    tested: { atMs: backupDay(0), tookMs: 1, isRestored: true },
    ...more,
  };
}

/** Stores a backup's objects, with no real content. */
export async function addSampleBackup(store: ObjectStore, archive: WalArchive, backup: BaseBackup): Promise<void> {
  const { manifest, manifestCopy, part } = backupKeys(backup.id);
  for (const key of [manifest, manifestCopy, part(0), ...backup.extras ?? []]) await createJsonObject(store, key, {});
  await createCatalogEntry(store, archive, backup);
}

/** A WAL object that was uploaded after all earlier WAL. Each timeline has one folder. */
export interface SampleWal extends WalRange {
  readonly atMs: number;
}

export function sampleWalKey(wal: SampleWal): string {
  return walObjectKey(walFolderName(2, wal.timeline, 0), { ...wal, durableLsn: wal.startLsn });
}

/** Stores a WAL object and the index entries of its folder. */
export async function addSampleWal(store: ObjectStore, wal: SampleWal): Promise<void> {
  await createFolderEntries(store, walFolderName(2, wal.timeline, 0));
  await store.create(sampleWalKey(wal), new Uint8Array(wal.endLsn - wal.startLsn));
}
