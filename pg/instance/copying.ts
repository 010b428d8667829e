/** What both kinds of base backup share, the stream to another node and the one in an archive. */
import { isAbsolute, join } from "node:path";
import { type Lsn, nullIfMissing, parseLsn, writeAll } from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";

/** pg_control is copied last, after all files that it may refer to. */
export const CONTROL_FILE = "global/pg_control";
const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const SESSIONS_OWN = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** A relation's number, its fork and its part. */
const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

/** Parses a position that PostgreSQL has returned. */
export function requireLsn(text: string | undefined): Lsn {
  const lsn = parseLsn(text ?? "");
  if (lsn !== null) return lsn;
  throw new InstanceError("query_failed", `PostgreSQL said "${text}" for a position of its log: see its log`);
}

/** Starts a backup with the label `$1`. Up to 14 the functions had other names. */
export function startBackupStatement(major: number): string {
  return major < 15
    ? "select pg_catalog.pg_start_backup($1, true, false)::pg_catalog.text as lsn"
    : "select pg_catalog.pg_backup_start($1, true)::pg_catalog.text as lsn";
}

/** Ends the backup of a session. */
export function stopBackupStatement(major: number): string {
  const columns = "lsn::text, labelfile as label, spcmapfile as map";
  return major < 15
    ? `select ${columns} from pg_catalog.pg_stop_backup(false, false)`
    : `select ${columns} from pg_catalog.pg_backup_stop(false)`;
}

/** Selects as `lsn` how far a primary has flushed, or a standby has replayed. */
export const WAL_END_QUERY = `
select (case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
  else pg_catalog.pg_current_wal_flush_lsn() end)::pg_catalog.text as lsn`;

/** A file of a data directory, and how long it is. */
export interface BackupFile {
  /** Relative to the data directory. */
  readonly path: string;
  readonly bytes: number;
}

/** A tablespace outside of the data directory. */
interface Tablespace {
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

/** Selects the files to copy: no temporary files, and only the init forks of unlogged relations. */
export function namesToCopy(directory: string, names: readonly string[]): string[] {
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

/** Lists the content of a backup, except WAL. */
export async function listBackup(dataDir: string): Promise<BackupListing> {
  const directories: string[] = [];
  const tablespaces: Tablespace[] = [];
  const files: BackupFile[] = [];
  // A directory or file may have been dropped since its parent was read.
  const entriesOf = async (directory: string): Promise<Deno.DirEntry[]> =>
    await nullIfMissing(Array.fromAsync(Deno.readDir(join(dataDir, directory)))) ?? [];

  async function list(directory: string): Promise<void> {
    if (directory !== "") directories.push(directory);
    if (EMPTIED.has(directory)) return;
    const entries = await entriesOf(directory);
    const plain = entries.filter(({ isFile }) => isFile).map(({ name }) => name);
    // WAL is sent separately, from the backup's start LSN.
    for (const name of directory === "pg_wal" ? [] : namesToCopy(directory, plain)) {
      const path = join(directory, name);
      const stat = await nullIfMissing(Deno.stat(join(dataDir, path)));
      if (stat) files.push({ path, bytes: stat.size });
    }
    for (const { name, isDirectory, isSymlink } of entries) {
      const path = join(directory, name);
      if (isSymlink && directory === "pg_tblspc") {
        tablespaces.push({ path, location: await Deno.readLink(join(dataDir, path)) });
        // Only PostgreSQL's own subdirectories of a tablespace are copied.
        for (const entry of await entriesOf(path)) {
          if (entry.isDirectory && /^PG_\d+_\d+$/.test(entry.name)) {
            await list(join(path, entry.name));
          }
        }
      } else if ((isDirectory || isSymlink && path === "pg_wal") && !TEMPORARY.test(name)) await list(path);
    }
  }

  await list("");
  files.sort((a, b) => Number(a.path === CONTROL_FILE) - Number(b.path === CONTROL_FILE));
  return { directories, tablespaces, files };
}

/** The size of files together. */
export function totalBytesOf(files: readonly BackupFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}

/** Thrown for a malformed backup stream. */
export class BackupFormatError extends Error {
  override readonly name = "BackupFormatError";
}

/** Refuses a path that would lead out of a data directory. */
export function checkDataPath(path: string): void {
  const parts = path.split("/");
  const isPlain = !isAbsolute(path) && !path.includes("\0") &&
    parts.every((part) => part !== "" && part !== "." && part !== "..");
  if (isPlain) return;
  throw new BackupFormatError(`"${path}" is no path within a data directory`);
}

/** Opens a file of a copy for writing, and keeps what it has. */
export function openInCopy(directory: string, path: string): Promise<Deno.FsFile> {
  return Deno.open(join(directory, path), { write: true, create: true, mode: 0o600 });
}

/** Writes a piece of a file. The pieces of one open file must come in order. */
export async function writePiece(file: Deno.FsFile, offset: number, data: Uint8Array): Promise<void> {
  if (offset > 0) await file.seek(offset, Deno.SeekMode.Start);
  await writeAll(file, data);
}
