import { join } from "node:path";
import {
  formatLsn,
  type Lsn,
  messageOf,
  nullIfMissing,
  parseLsn,
  withTimeout,
} from "../../base/mod.ts";
import { encodeBackup, MAX_PIECE_BYTES } from "./backup_copy.ts";
import type { DedicatedConnection } from "./connection.ts";
import { readControl } from "./control_file.ts";
import { InstanceError } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { listWalFiles, segmentOf, walSegmentName } from "./wal_reader.ts";

/** A checkpoint, which the start of a backup makes, may take long on a slow disk. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
const STATEMENT_TIMEOUT_MS = 30_000;
/** The keepalive interval. */
const TELL_EVERY_MS = 5_000;
/** After this many bytes, completed WAL segments are sent so that they can be recycled. */
const LOG_EVERY_BYTES = 64 * 1024 * 1024;
/** A receiver that reads nothing for this long is gone or frozen. */
const READER_TIMEOUT_MS = 60_000;

/** The session may be idle for the whole backup. */
const SESSION_SETTINGS = {
  statement_timeout: "0",
  idle_session_timeout: "0",
  lock_timeout: "0",
};
/** pg_control is copied last, after all files that it may refer to. */
const CONTROL_FILE = "global/pg_control";
const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const SESSIONS_OWN = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** A relation's number, its fork and its part. */
const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

/** A backup that has begun; it ends with its session. */
interface Backup {
  readonly place: InstanceContext;
  readonly session: DedicatedConnection;
  readonly major: number;
  readonly slot: string;
  readonly segmentBytes: number;
  readonly timeline: number;
  /** The first WAL segment not yet sent. */
  nextSegment: number;
  pieces: number;
  /** Bytes sent since WAL was last sent. */
  bytes: number;
}

/** Parses a position that PostgreSQL has returned. */
export function requireLsn(text: string | undefined): Lsn {
  const lsn = parseLsn(text ?? "");
  if (lsn !== null) return lsn;
  throw new InstanceError(
    "query_failed",
    `PostgreSQL said "${text}" for a position of its log: see its log`,
  );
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

/** A standby that does not stream may be on an abandoned history. */
const SOURCE_STATE = `
select pg_catalog.pg_is_in_recovery() as standby,
  (select received_tli from pg_catalog.pg_stat_wal_receiver where status = 'streaming') as received`;

/** A backup's WAL must be on one timeline. */
function timelineMismatch({ dataDir }: InstanceContext): InstanceError {
  return new InstanceError(
    "command_failed",
    `The standby in "${dataDir}" follows another timeline than its last checkpoint is on: clone from the primary, or later`,
  );
}

/** Starts the backup. A temporary slot retains its WAL. */
async function begin(
  context: InstanceContext,
  session: DedicatedConnection,
): Promise<Backup> {
  const { major } = context.options.binaries;
  const [now] = await session.run<
    { standby: boolean; received: number | null }
  >(
    SOURCE_STATE,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  const received = now?.received ?? null;
  if (now?.standby !== false && received === null) {
    throw new InstanceError(
      "query_failed",
      "This node is no primary, and streams from none: clone from the one that is",
    );
  }
  const slot = `pgraft_backup_${crypto.randomUUID().slice(0, 8)}`;
  await session.run(
    "select pg_catalog.pg_create_physical_replication_slot($1, true, true)",
    [slot],
    STATEMENT_TIMEOUT_MS,
  );
  const [started] = await session.run<{ lsn: string }>(
    startBackupStatement(major),
    ["pgraft"],
    CHECKPOINT_TIMEOUT_MS,
  );
  const control = await readControl(context.dataDir);
  if (typeof control === "string") {
    throw new InstanceError(
      "unreadable_data",
      `The pg_control of "${context.dataDir}" cannot be used, ${control}: check the disk`,
    );
  }
  const { segmentBytes, timeline } = control;
  if (received !== null && received !== timeline) {
    throw timelineMismatch(context);
  }
  const startLsn = requireLsn(started?.lsn);
  return {
    place: context,
    session,
    major,
    slot,
    segmentBytes,
    timeline,
    nextSegment: segmentOf(startLsn, segmentBytes),
    pieces: 0,
    bytes: 0,
  };
}

/** Sends a file up to its current size. A dropped file is skipped, because WAL records the drop. */
async function* sendFile(
  backup: Backup,
  path: string,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  let file: Deno.FsFile;
  try {
    file = await Deno.open(join(backup.place.dataDir, path));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return;
    throw error;
  }
  try {
    // WAL covers any later growth.
    const { size } = await file.stat();
    let offset = 0;
    do {
      const buffer = new Uint8Array(Math.min(MAX_PIECE_BYTES, size - offset));
      const length = buffer.length === 0 ? 0 : await file.read(buffer) ?? 0;
      const data = buffer.subarray(0, length);
      yield encodeBackup({ type: "piece", path, offset }, data);
      backup.pieces += 1;
      backup.bytes += length;
      if (length === 0) return;
      offset += length;
    } while (offset < size);
  } finally {
    file.close();
  }
}

/** Sends the WAL segments before `until`, which must be complete, and advances the slot. */
async function* sendLog(
  backup: Backup,
  until: number,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const { session, slot, segmentBytes, place: context, timeline } = backup;
  backup.bytes = 0;
  if (backup.nextSegment >= until) return;
  for (; backup.nextSegment < until; backup.nextSegment++) {
    const name = walSegmentName(timeline, backup.nextSegment, segmentBytes);
    const before = backup.pieces;
    yield* sendFile(backup, `pg_wal/${name}`);
    if (backup.pieces > before) continue;
    throw new InstanceError(
      "command_failed",
      `The log's file ${name} in "${context.dataDir}" is gone, since more log was written during the copy than max_slot_wal_keep_size allows: raise it, or install pg_basebackup`,
    );
  }
  await session.run(
    "select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)",
    [slot, formatLsn(until * segmentBytes)],
    STATEMENT_TIMEOUT_MS,
  );
}

async function* sendFinishedLog(
  backup: Backup,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const [row] = await backup.session.run<{ lsn: string }>(
    WAL_END_QUERY,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  yield* sendLog(backup, segmentOf(requireLsn(row?.lsn), backup.segmentBytes));
}

/** Stops the backup and sends the remaining WAL that the copy needs to become consistent. */
async function* finish(
  backup: Backup,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const { session, place: context, segmentBytes, major } = backup;
  const stopping = session.run<{ lsn: string; label: string; map: string }>(
    stopBackupStatement(major),
    [],
    CHECKPOINT_TIMEOUT_MS,
  );
  yield* sendKeepalives(context, stopping);
  const [row] = await stopping;
  await checkTimeline(backup);
  const lastByte = requireLsn(row?.lsn) - 1;
  yield* sendLog(backup, segmentOf(lastByte, segmentBytes) + 1);
  // Fillers too (R17): recovery looks for newer timelines one number after the other.
  for (
    const name of await listWalFiles(context.dataDir, /^[0-9A-F]{8}\.history$/)
  ) {
    yield* sendFile(backup, `pg_wal/${name}`);
  }
  yield encodeBackup({
    type: "end",
    label: row?.label ?? "",
    tablespaceMap: row?.map ?? "",
    pieces: backup.pieces,
  });
}

/** A standby may have followed its upstream to another timeline meanwhile, where the copy's end then lies. */
async function checkTimeline(
  { place: context, timeline }: Backup,
): Promise<void> {
  const control = await readControl(context.dataDir);
  if (typeof control === "string") return;
  const { minRecoveryTimeline } = control;
  if (minRecoveryTimeline !== 0 && minRecoveryTimeline !== timeline) {
    throw timelineMismatch(context);
  }
}

/** Sends keepalives until `work` settles. */
async function* sendKeepalives(
  { clock }: InstanceContext,
  work: Promise<unknown>,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const ended = work.then(() => true, () => true);
  while (!await withTimeout(ended, { clock, timeoutMs: TELL_EVERY_MS })) {
    yield encodeBackup({ type: "wait" });
  }
}

async function* send(
  context: InstanceContext,
  session: DedicatedConnection,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const beginning = begin(context, session);
  yield* sendKeepalives(context, beginning);
  const backup = await beginning;
  const { directories, tablespaces, files } = await listBackup(context.dataDir);
  const control = await readControl(context.dataDir);
  yield encodeBackup({
    type: "begin",
    systemId: typeof control === "string" ? "" : control.systemId,
    major: backup.major,
    totalBytes: files.reduce((sum, { bytes }) => sum + bytes, 0),
  });
  for (const path of directories) {
    if (path.startsWith("pg_tblspc/")) continue;
    yield encodeBackup({ type: "directory", path });
  }
  for (const tablespace of tablespaces) {
    yield encodeBackup({ type: "tablespace", ...tablespace });
  }
  for (const path of directories) {
    if (!path.startsWith("pg_tblspc/")) continue;
    yield encodeBackup({ type: "directory", path });
  }
  for (const { path } of files) {
    for await (const piece of sendFile(backup, path)) {
      yield piece;
      if (backup.bytes >= LOG_EVERY_BYTES) yield* sendFinishedLog(backup);
    }
  }
  yield* finish(backup);
}

async function* sendOrSayWhyNot(
  context: InstanceContext,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  let session: DedicatedConnection | null = null;
  try {
    session = await context.connections.open({
      timeoutMs: STATEMENT_TIMEOUT_MS,
      settings: SESSION_SETTINGS,
    });
    yield* send(context, session);
  } catch (error) {
    const why = messageOf(error);
    context.options.log("warning", `A copy for another node failed: ${why}`);
    yield encodeBackup({ type: "failed", why });
  } finally {
    // The server ends a backup and drops its slot with the session that began it.
    await session?.end();
  }
}

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming
 * standby is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 *
 * @param context The instance.
 * @returns The frames, produced on demand. The backup is aborted if the receiver stalls.
 */
export function streamBackup(
  context: InstanceContext,
): ReadableStream<Uint8Array<ArrayBuffer>> {
  const pieces = sendOrSayWhyNot(context);
  let timer: { cancel(): void } | null = null;
  const end = async (): Promise<void> => {
    timer?.cancel();
    await pieces.return(undefined);
  };
  return new ReadableStream({
    pull: async (controller) => {
      timer?.cancel();
      const { done, value } = await pieces.next();
      if (done) return controller.close();
      controller.enqueue(value);
      timer = context.clock.after(READER_TIMEOUT_MS, () => {
        context.options.log(
          "warning",
          `A copy for another node was given up: nobody has read for ${READER_TIMEOUT_MS} ms`,
        );
        // The receiver detects the missing end frame.
        controller.close();
        end().catch(() => {});
      });
    },
    cancel: end,
  });
}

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
