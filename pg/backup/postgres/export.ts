/**
 * Exports a backup in the format of `pg_basebackup`, for use without pgraft. The result is a data directory with the
 * WAL up to the recovery target in `pg_wal`, and a `backup_manifest` that `pg_verifybackup` accepts. Exporting needs no
 * PostgreSQL binaries.
 *
 * @module
 */
import { isAbsolute, join } from "node:path";
import { destroyPath, listNames, readTextFileIfExists } from "../../../base/mod.ts";
import {
  createPrivateDir,
  formatSettings,
  ownedReason,
  parameterNameOf,
  renameDurably,
  writeDurably,
} from "../../instance/mod.ts";
import type { RestorePlan } from "../archive/mod.ts";
import type { UnpackDestination } from "./destination.ts";
import { syncAndWriteManifest } from "./export_manifest.ts";
import { type ExportedBackup, exportWal, timelineRangesOf } from "./export_wal.ts";
import type { BackupManifest } from "./manifest.ts";
import { unpackBackup } from "./unpack.ts";

/** Settings with which an adopted postgresql.conf may point to files of the original node. */
const PATH_SETTINGS = /^[ \t]*(?:data_directory|hba_file|ident_file|external_pid_file)\b/gim;
/** The exported server must not wait for standbys, write to the archive, consume subscriptions or need certificates. */
const STANDALONE_SETTINGS = {
  synchronous_standby_names: "",
  primary_conninfo: "",
  archive_mode: "off",
  max_logical_replication_workers: "0",
  ssl: "off",
};

/** Rewrites a configuration file durably. A missing file counts as empty. */
async function editFile(dataDir: string, name: string, change: (text: string) => string): Promise<void> {
  const path = join(dataDir, name);
  const text = await readTextFileIfExists(path) ?? "";
  await writeDurably(path, change(text));
}

/** Adapts the configuration files. `timeline` is the one to follow, or null if the WAL stays on the backup's. */
async function writeSettings(dataDir: string, timeline: number | null): Promise<void> {
  const settings = new Map(Object.entries(STANDALONE_SETTINGS));
  if (timeline !== null) {
    // Only archive recovery follows a timeline switch. It falls back to pg_wal when restore_command fails.
    settings.set("restore_command", "false");
    settings.set("recovery_target_timeline", String(timeline));
    // A hot standby would stop wherever the primary raised a limit such as max_connections.
    settings.set("hot_standby", "off");
  }

  await editFile(dataDir, "postgresql.conf", (text) => text.replaceAll(PATH_SETTINGS, "#$&"));
  await editFile(dataDir, "postgresql.auto.conf", (text) => {
    const userLines = text.split("\n").filter((line) => {
      const name = parameterNameOf(line);
      if (name === undefined || settings.has(name)) return false;
      const isManagedByPgraft = ownedReason(name) !== null;
      return !isManagedByPgraft && !name.startsWith("archive_");
    });
    return [...userLines, "# Set by pgraft archive export:", formatSettings(settings)].join("\n");
  });
  if (timeline !== null) await writeDurably(join(dataDir, "recovery.signal"), "");
}

async function writeExport(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<ExportedBackup> {
  const { dataDir } = destination;
  const { backup, wal } = plan;
  await unpackBackup(plan, manifest, destination);

  // Hide pg_control for now, so that PostgreSQL can't start on incomplete WAL if this process is killed.
  const control = join(dataDir, "global", "pg_control");
  await renameDurably(control, `${control}.unfinished`);
  const exported = await exportWal(plan, destination);
  const timelines = timelineRangesOf(wal.history, backup.startLsn, exported.endLsn).map(({ timeline }) => timeline);
  const targetTimeline = timelines.length > 1 ? Math.max(...timelines) : null;
  await writeSettings(dataDir, targetTimeline);
  await renameDurably(`${control}.unfinished`, control);

  await syncAndWriteManifest(plan, manifest, destination);
  return exported;
}

/** Relocates tablespaces, like `pg_basebackup --tablespace-mapping`. */
export function mapTablespaces(manifest: BackupManifest, mapping: ReadonlyMap<string, string>): BackupManifest {
  const known = manifest.tablespaces.map(({ location }) => location);
  const unknown = mapping.keys().find((location) => !known.includes(location));
  if (unknown !== undefined) {
    throw new Error(
      `The backup has no tablespace in ${unknown}. Tablespace locations in the backup: ` +
        `${known.join(", ") || "none"}`,
    );
  }
  const tablespaces = manifest.tablespaces.map(({ path, location }) => ({
    path,
    location: mapping.get(location) ?? location,
  }));
  return { ...manifest, tablespaces };
}

/** Returns the directories that an export writes to: the data directory first, then the external tablespaces. */
function directoriesOf({ tablespaces }: BackupManifest, dataDir: string): string[] {
  return [dataDir, ...tablespaces.map(({ location }) => location).filter((location) => isAbsolute(location))];
}

/** Throws unless the export's directories are all empty or missing, and none is inside another. Changes nothing. */
export async function checkExportDirectories(manifest: BackupManifest, dataDir: string): Promise<void> {
  const directories = directoriesOf(manifest, dataDir);
  for (const [index, path] of directories.entries()) {
    const outer = directories.find((other, otherIndex) => otherIndex !== index && `${path}/`.startsWith(`${other}/`));
    if (outer) {
      throw new Error(`The data directory and tablespace directories must not overlap, but ${path} is inside ${outer}`);
    }
    if ((await listNames(path)).length === 0) continue;
    if (path === dataDir) throw new Error(`Directory ${path} is not empty. Specify a new or empty directory`);
    throw new Error(
      `Tablespace directory ${path} is not empty. To relocate the tablespace, add --tablespace-mapping ` +
        `${path}=NEW_DIRECTORY`,
    );
  }
}

/** Writes a plan's backup with its WAL and a `backup_manifest`. After a failure its directories are empty again. */
export async function exportBackup(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<ExportedBackup> {
  await checkExportDirectories(manifest, destination.dataDir);
  await createPrivateDir(destination.dataDir);
  try {
    return await writeExport(plan, manifest, destination);
  } catch (error) {
    // The directories were empty at the start, so this deletes only what the export has written.
    for (const directory of directoriesOf(manifest, destination.dataDir)) {
      for (const name of await listNames(directory)) await destroyPath(join(directory, name), { kind: "scratch" });
    }
    throw error;
  }
}
