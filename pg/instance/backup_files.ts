import { join } from "node:path";
import { nullIfMissing } from "../../base/mod.ts";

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
  /** Parents come before what is in them. */
  readonly directories: readonly string[];
  readonly tablespaces: readonly Tablespace[];
  /** `global/pg_control` is the last. */
  readonly files: readonly BackupFile[];
}

/** pg_control is copied last, after all files that it may refer to. */
const CONTROL_FILE = "global/pg_control";

/** Directories whose content belongs to the running server, or is copied in another way (pg_wal). */
const EMPTIED: ReadonlySet<string> = new Set([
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
const LEFT_OUT: ReadonlySet<string> = new Set([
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

const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const SESSIONS_OWN = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** A relation's number, its fork and its part. */
const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

/**
 * Selects the files to copy: no temporary files, and only the init forks of unlogged relations.
 *
 * @param directory The path relative to the data directory; empty for its root.
 * @param names The names of the files in it.
 * @returns The names that are copied.
 */
export function namesToCopy(
  directory: string,
  names: readonly string[],
): string[] {
  const isDatabase = /(?:^base\/\d+|\/\d+)$/.test(directory);
  const unlogged = new Set(
    isDatabase
      ? names.flatMap((name) => {
        const [, number, fork] = RELATION.exec(name) ?? [];
        return fork === "init" && number !== undefined ? [number] : [];
      })
      : [],
  );
  return names.filter((name) => {
    if (TEMPORARY.test(name)) return false;
    if (directory === "") return !LEFT_OUT.has(name);
    if (!isDatabase) return true;
    if (SESSIONS_OWN.test(name)) return false;
    const [, number, fork] = RELATION.exec(name) ?? [];
    return number === undefined || fork === "init" || !unlogged.has(number);
  });
}

interface Found {
  readonly directories: string[];
  readonly tablespaces: Tablespace[];
  readonly files: BackupFile[];
}

async function entriesOf(path: string): Promise<Deno.DirEntry[]> {
  // The directory may have been dropped since its parent was read.
  return await nullIfMissing(Array.fromAsync(Deno.readDir(path))) ?? [];
}

async function sizeOf(path: string): Promise<number | null> {
  try {
    return (await Deno.stat(path)).size;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

async function listIn(
  dataDir: string,
  directory: string,
  found: Found,
): Promise<void> {
  if (EMPTIED.has(directory)) return;
  const entries = await entriesOf(join(dataDir, directory));
  const plain = entries.filter(({ isFile }) => isFile).map(({ name }) => name);
  // WAL is sent separately, from the backup's start LSN.
  const copied = directory === "pg_wal" ? [] : namesToCopy(directory, plain);
  for (const name of copied) {
    const path = join(directory, name);
    const bytes = await sizeOf(join(dataDir, path));
    if (bytes !== null) found.files.push({ path, bytes });
  }
  for (const { name, isDirectory, isSymlink } of entries) {
    const path = join(directory, name);
    if (isSymlink && directory === "pg_tblspc") {
      const location = await Deno.readLink(join(dataDir, path));
      found.tablespaces.push({ path, location });
      await listTablespace(dataDir, path, found);
      continue;
    }
    const isLog = isSymlink && path === "pg_wal";
    if (!isDirectory && !isLog || TEMPORARY.test(name)) continue;
    found.directories.push(path);
    await listIn(dataDir, path, found);
  }
}

/** Lists only PostgreSQL's own subdirectories of a tablespace. */
async function listTablespace(
  dataDir: string,
  path: string,
  found: Found,
): Promise<void> {
  for (const { name, isDirectory } of await entriesOf(join(dataDir, path))) {
    if (!isDirectory || !/^PG_\d+_\d+$/.test(name)) continue;
    found.directories.push(join(path, name));
    await listIn(dataDir, join(path, name), found);
  }
}

/**
 * Lists the content of a backup, except WAL.
 *
 * @param dataDir The data directory, of a server that may run.
 * @returns The directories, tablespaces and files.
 */
export async function listBackup(dataDir: string): Promise<BackupListing> {
  const found: Found = { directories: [], tablespaces: [], files: [] };
  await listIn(dataDir, "", found);
  const isLast = ({ path }: BackupFile): number =>
    path === CONTROL_FILE ? 1 : 0;
  return { ...found, files: found.files.sort((a, b) => isLast(a) - isLast(b)) };
}
