/**
 * Decides which files of a data directory belong in a base backup. Like pg_basebackup, it omits what recovery discards
 * or rebuilds. The server keeps running, so any file may disappear while it is listed.
 *
 * @module
 */
import { join } from "node:path";
import { nullIfMissing } from "../../../base/mod.ts";
import { dataMajor } from "../host/data_state.ts";
import { CONTROL_FILE } from "../host/layout.ts";

/** PostgreSQL's temporary files, pgraft's unfinished writes, and the relation cache, which is rebuilt at startup. */
const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const TEMPORARY_RELATION = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** The name of a relation file: `FILENODE[_FORK][.SEGMENT]`. It captures the filenode and the fork. */
export const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

/** Directories whose content belongs to the running server, or is copied in another way (pg_wal). */
const EXCLUDED_CONTENTS: ReadonlySet<string> = new Set([
  "pg_dynshmem",
  "pg_notify",
  "pg_replslot",
  "pg_serial",
  "pg_snapshots",
  "pg_stat_tmp",
  "pg_subtrans",
  "pg_wal/archive_status",
  "pg_wal/summaries",
]);

/** Files that belong to the running server or to another backup. */
const EXCLUDED_FILES: ReadonlySet<string> = new Set([
  "backup_label",
  "backup_label.old",
  "tablespace_map",
  "tablespace_map.old",
  "backup_manifest",
  "current_logfiles",
  "current_logfiles.tmp",
  "postgresql.auto.conf.tmp",
  "postmaster.opts",
  "postmaster.pid",
  "promote",
  "standby.signal",
  "recovery.signal",
]);

/** A file of a data directory, and how long it is. */
export interface BackupFile {
  /** Relative to the data directory. */
  readonly path: string;
  readonly bytes: number;
}

/** A tablespace outside of the data directory. */
export interface Tablespace {
  /** The symbolic link, relative to the data directory. */
  readonly path: string;
  /** The link's target. */
  readonly location: string;
}

/** The parts of a data directory that a backup includes. */
export interface BackupListing {
  /** Each directory precedes its subdirectories. */
  readonly directories: readonly string[];
  readonly tablespaces: readonly Tablespace[];
  /** `global/pg_control` is the last. */
  readonly files: readonly BackupFile[];
}

/** Lists the content of a backup, except WAL. */
export async function listBackup(dataDir: string): Promise<BackupListing> {
  const directories: string[] = [];
  const tablespaces: Tablespace[] = [];
  const files: BackupFile[] = [];
  // Two versions share a tablespace until an upgrade is finished. A partly restored directory may have no version yet.
  const majorPattern = await dataMajor(dataDir) ?? "\\d+";
  const versionDirName = new RegExp(`^PG_${majorPattern}_\\d+$`);
  // A directory or file may have been dropped since its parent was read.
  const entriesOf = async (directory: string): Promise<Deno.DirEntry[]> =>
    await nullIfMissing(Array.fromAsync(Deno.readDir(join(dataDir, directory)))) ?? [];

  async function addDirectory(directory: string): Promise<void> {
    if (directory !== "") directories.push(directory);
    if (EXCLUDED_CONTENTS.has(directory)) return;
    const entries = await entriesOf(directory);
    // WAL is sent separately, from the backup's start LSN.
    if (directory !== "pg_wal") await addFiles(directory, entries);

    for (const { name, isDirectory, isSymlink } of entries) {
      const path = join(directory, name);
      const isTablespace = isSymlink && directory === "pg_tblspc";
      // Apart from tablespaces, pg_wal is the only symlink that is followed.
      const isSubdirectory = isDirectory || (isSymlink && path === "pg_wal");
      if (isTablespace) await addTablespace(path);
      else if (isSubdirectory && !TEMPORARY.test(name)) await addDirectory(path);
    }
  }

  async function addFiles(directory: string, entries: readonly Deno.DirEntry[]): Promise<void> {
    const names = entries.filter(({ isFile }) => isFile).map(({ name }) => name);
    for (const name of namesToCopy(directory, names)) {
      const path = join(directory, name);
      const stat = await nullIfMissing(Deno.stat(join(dataDir, path)));
      if (stat) files.push({ path, bytes: stat.size });
    }
  }

  async function addTablespace(path: string): Promise<void> {
    tablespaces.push({ path, location: await Deno.readLink(join(dataDir, path)) });
    // Only this server's subdirectory of a tablespace is copied.
    for (const { name, isDirectory } of await entriesOf(path)) {
      if (isDirectory && versionDirName.test(name)) await addDirectory(join(path, name));
    }
  }

  await addDirectory("");
  // pg_control is copied last, after all files that it may refer to.
  files.sort((a, b) => Number(a.path === CONTROL_FILE) - Number(b.path === CONTROL_FILE));
  return { directories, tablespaces, files };
}

/** Selects the files to copy: no temporary files, and only the init forks of unlogged relations. */
export function namesToCopy(directory: string, names: readonly string[]): string[] {
  const permanent = names.filter((name) => !TEMPORARY.test(name));
  if (directory === "") return permanent.filter((name) => !EXCLUDED_FILES.has(name));

  const isDatabase = /\/\d+$/.test(directory);
  if (!isDatabase) return permanent;

  // A relation is unlogged if it has an init fork.
  const unlogged = new Set<string>();
  for (const name of permanent) {
    const [, filenode, fork] = RELATION.exec(name) ?? [];
    if (filenode !== undefined && fork === "init") unlogged.add(filenode);
  }
  return permanent.filter((name) => {
    if (TEMPORARY_RELATION.test(name)) return false;
    const [, filenode, fork] = RELATION.exec(name) ?? [];
    const isUnlogged = filenode !== undefined && unlogged.has(filenode);
    // Recovery recreates an unlogged relation from its init fork.
    return !isUnlogged || fork === "init";
  });
}

/** The total size of the files. */
export function totalBytesOf(files: readonly BackupFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}
