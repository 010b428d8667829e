/**
 * Copies a running server's data directory: start the backup, list the directory, read its files in pieces, write them
 * elsewhere, stop the backup. A clone sends the pieces to another node, and a base backup keeps them in an archive.
 */
import { isAbsolute, join } from "node:path";
import { forEachInParallel, type Lsn, nullIfMissing, parseLsn, readFully, writeAll } from "../../../base/mod.ts";
import type { DedicatedConnection } from "../server/connection.ts";
import { parseControl } from "../host/control_file.ts";
import { dataMajor } from "../host/data_dir.ts";
import { makePrivate } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";

/** pg_control is copied last, after all files that it may refer to. */
export const CONTROL_FILE = "global/pg_control";
const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const SESSIONS_OWN = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** A relation's number, its fork and its part. */
export const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

const MAX_CONTROL_READS = 3;
const MAX_OPEN_FILES = 8;
/** A large file is synced after each stretch of this size, so that the disk does not write all of it at the end. */
const EARLY_SYNC_BYTES = 8 * 1024 * 1024;

/** Parses a position that PostgreSQL has returned. */
export function requireLsn(text: string | undefined): Lsn {
  const lsn = parseLsn(text ?? "");
  if (lsn !== null) return lsn;
  throw new InstanceError("query_failed", `PostgreSQL said "${text}" for a position of its log: see its log`);
}

/** Selects as `lsn` how far a primary has flushed, or a standby has replayed. */
export const WAL_END_QUERY = `
select (case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
  else pg_catalog.pg_current_wal_flush_lsn() end)::pg_catalog.text as lsn`;

/** A backup that a server has started. PostgreSQL gives it up when the session ends. */
export interface StartedBackup {
  readonly startLsn: Lsn;
  /** How far the server's WAL reaches now. */
  walEnd(timeoutMs: number): Promise<Lsn>;
  /** Returns where the copy becomes consistent, and the text of its `backup_label`. */
  stop(): Promise<{ readonly lsn: Lsn; readonly label: string }>;
}

/** Starts a backup, which includes a checkpoint. The timeout holds for the start and for the stop. */
export async function startBackup(
  session: DedicatedConnection,
  major: number,
  name: string,
  timeoutMs: number,
): Promise<StartedBackup> {
  const [start, stop] = major < 15
    ? ["pg_start_backup($1, true, false)", "pg_stop_backup(false, false)"]
    : ["pg_backup_start($1, true)", "pg_backup_stop(false)"];
  const run = async (text: string, params: string[] = [], limitMs = timeoutMs): ReturnType<StartedBackup["stop"]> => {
    const [row] = await session.run<{ lsn: string; label?: string }>(text, params, limitMs);
    return { lsn: requireLsn(row?.lsn), label: row?.label ?? "" };
  };
  return {
    startLsn: (await run(`select pg_catalog.${start}::pg_catalog.text as lsn`, [name])).lsn,
    walEnd: async (limitMs) => (await run(WAL_END_QUERY, [], limitMs)).lsn,
    stop: () => run(`select lsn::pg_catalog.text, labelfile as label from pg_catalog.${stop}`),
  };
}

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
  // Two versions share a tablespace until an upgrade is finished. A partly restored directory may have no version yet.
  const ownVersion = new RegExp(`^PG_${await dataMajor(dataDir) ?? "\\d+"}_\\d+$`);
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
          if (entry.isDirectory && ownVersion.test(entry.name)) await list(join(path, entry.name));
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

/** Bytes of a file of a data directory. */
export interface Piece {
  readonly path: string;
  readonly offset: number;
  readonly data: Uint8Array;
}

/**
 * Reads a file from `start` to its size of now, or `maxBytes`. An empty file gives one empty piece, and one that is gone none:
 * the WAL has all later changes. Each piece overwrites the last one in `buffer`.
 */
export async function* readPieces(
  dataDir: string,
  path: string,
  buffer: Uint8Array,
  maxBytes = Infinity,
  start = 0,
): AsyncGenerator<Piece> {
  if (path === CONTROL_FILE) return yield { path, offset: 0, data: await readControlFile(join(dataDir, path)) };
  using file = await nullIfMissing(Deno.open(join(dataDir, path)));
  if (!file) return;
  const size = Math.min((await file.stat()).size, maxBytes);
  if (start > 0 && start >= size) return;
  if (start > 0) await file.seek(start, Deno.SeekMode.Start);
  for (let offset = start;; offset += buffer.length) {
    const length = await readFully(file, buffer.subarray(0, size - offset));
    yield { path, offset, data: buffer.subarray(0, length) };
    if (length < buffer.length || offset + length === size) return;
  }
}

/** The server may write pg_control during a read, and no WAL repairs that file. */
async function readControlFile(path: string): Promise<Uint8Array> {
  for (let reads = 0; reads < MAX_CONTROL_READS; reads++) {
    const bytes = await Deno.readFile(path);
    if (parseControl(bytes).ok) return bytes;
  }
  throw new Error(`${path} has a wrong checksum: check the disk`);
}

/** Thrown for a malformed backup stream. */
export class BackupFormatError extends Error {
  override readonly name = "BackupFormatError";
}

/** Refuses a path that would lead out of a data directory. */
function pathInCopy(copy: string, path: string): string {
  const parts = path.split("/");
  const isPlain = !isAbsolute(path) && !path.includes("\0") &&
    parts.every((part) => part !== "" && part !== "." && part !== "..");
  if (isPlain) return join(copy, path);
  throw new BackupFormatError(`"${path}" is no path within a data directory`);
}

/** Makes the directories of a copy. `place` makes that of a tablespace, and returns the target for its link. */
export async function makeDirectories(
  copy: string,
  { directories, tablespaces }: Omit<BackupListing, "files">,
  place: (tablespace: Tablespace) => Promise<string>,
): Promise<void> {
  await makePrivate(join(copy, "pg_tblspc"));
  for (const tablespace of tablespaces) {
    const link = pathInCopy(copy, tablespace.path);
    await Deno.symlink(await place(tablespace), link);
  }
  for (const path of directories) await makePrivate(pathInCopy(copy, path));
}

/** Pieces of one file. Without any, the file is only created. */
export type FilePieces = readonly [path: string, pieces: readonly Piece[]];

/**
 * Writes pieces into a copy, several files at a time and in any order. A file keeps its other bytes. The caller of a
 * durable copy must still sync it.
 */
export function writePieces(
  copy: string,
  files: Iterable<FilePieces> | AsyncIterable<FilePieces>,
  isDurable: boolean,
): Promise<void> {
  return forEachInParallel(files, MAX_OPEN_FILES, async ([path, pieces]) => {
    using file = await Deno.open(pathInCopy(copy, path), { write: true, create: true, mode: 0o600 });
    let position = 0;
    for (const { offset, data } of pieces) {
      if (offset !== position) await file.seek(offset, Deno.SeekMode.Start);
      position = offset + data.length;
      await writeAll(file, data);
      if (isDurable && offset % EARLY_SYNC_BYTES + data.length >= EARLY_SYNC_BYTES) await file.syncData();
    }
  });
}
