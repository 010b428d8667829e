/**
 * `pgraft archive export`: writes a backup and its WAL to a directory on which a stock PostgreSQL can start.
 *
 * @module
 */
import { formatLsn, formatRoundedBytes } from "../../../base/mod.ts";
import type { BackupKey, RecoveryStop, RestoreTarget } from "../../../pg/backup/archive/mod.ts";
import {
  checkExportDirectories,
  exportBackup,
  mapTablespaces,
  readPlannedManifest,
} from "../../../pg/backup/postgres/mod.ts";
import type { RepositoryAccess } from "../repository/repository.ts";
import type { RestoreChoice } from "./archive_search.ts";
import { accessSource, type ArchiveSource, readSourceKeys } from "./archive_source.ts";
import { findRestorePlan, type FoundPlan } from "./find_plan.ts";

/** Options of {@linkcode exportFromRepository}. */
interface ExportOptions extends Omit<RestoreChoice, "to"> {
  /** The recovery target, or null to stop at the end of the backup. */
  readonly to: RestoreTarget | null;
  /** An absolute path. */
  readonly directory: string;
  /** Maps the original locations of tablespaces to new ones. */
  readonly tablespaces: ReadonlyMap<string, string>;
  readonly isDryRun: boolean;
  readonly onProgress: (text: string) => void;
}

async function planExport(
  access: RepositoryAccess,
  keys: readonly BackupKey[],
  options: ExportOptions,
): Promise<FoundPlan> {
  if (options.to !== null) return await findRestorePlan(access, keys, { ...options, to: options.to });

  // Without a recovery target the export ends with the backup, so it does not matter if later WAL is missing.
  const to: RestoreTarget = options.from === null ? { kind: "latest" } : { kind: "name", name: options.from };
  const planned = await findRestorePlan(access, keys, { ...options, to, allowShort: true });
  const stop: RecoveryStop = { kind: "lsn", lsn: planned.plan.backup.endLsn };
  return { ...planned, plan: { ...planned.plan, stop } };
}

/** Exports a backup in the format of `pg_basebackup`. Returns the lines of a summary. */
export async function exportFromRepository(source: ArchiveSource, options: ExportOptions): Promise<string[]> {
  const { onProgress } = options;
  const dataDir = options.directory;
  using access = await accessSource(source, onProgress);
  const { plan, notes } = await planExport(access, await readSourceKeys(source), options);
  for (const note of notes) onProgress(note);

  const { backup } = plan;
  const manifest = mapTablespaces(await readPlannedManifest(plan), options.tablespaces);
  if (options.isDryRun) {
    await checkExportDirectories(manifest, dataDir);
    return [
      `Dry run: backup ${backup.id} would be exported to ${dataDir} (${formatRoundedBytes(backup.databaseBytes)}, ` +
      "excluding WAL).",
    ];
  }

  const destination = { dataDir, purpose: "node", signal: source.signal, onProgress } as const;
  const { endLsn, newLocations } = await exportBackup(plan, manifest, destination);
  const where = options.to ? "" : " (the end of the backup)";
  return [
    `Exported backup ${backup.id} to ${dataDir}, with WAL up to ${formatLsn(endLsn)}${where}.`,
    ...manifest.tablespaces.map(({ location }) => `Exported a tablespace to ${location}.`),
    ...newLocations.map((location) =>
      `WAL replay will create a tablespace. Create the empty directory ${location} before starting PostgreSQL.`
    ),
    `You can verify the directory with pg_verifybackup and start PostgreSQL ${manifest.major} on it.`,
  ];
}
