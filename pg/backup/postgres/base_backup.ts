/**
 * Takes a base backup of a running primary, with PostgreSQL's low-level backup API.
 *
 * Between the start and the stop of the backup, the data directory is copied into parts of a few megabytes, in
 * parallel. An incremental backup reads all files too, but omits the pages whose LSN precedes its parent's start.
 *
 * {@linkcode copyBaseBackup} talks to PostgreSQL, and {@linkcode storeBackupFiles} does all that grows with the number of
 * files, so that it can run in another process.
 *
 * @module
 */
import { join } from "node:path";
import { forEachInParallel, type Lsn, RateLimiter } from "../../../base/mod.ts";
import {
  type BackupFile,
  CLOCK,
  DATA_PAGE_BYTES,
  databaseOfMainFork,
  type DedicatedConnection,
  findDamagedDatabase,
  listBackup,
  readControl,
  startBackup,
  totalBytesOf,
} from "../../instance/mod.ts";
import { backupKeys, type BaseBackup, openArchivedWal, type WalArchive } from "../archive/mod.ts";
import { type BackupManifest, createManifest, readManifest } from "./manifest.ts";
import { startProgress } from "./progress.ts";
import { type FileRange, MAX_PIECES, PART_BYTES } from "./store_part.ts";
import { concurrencyOf, runDataTask, type TaskContext } from "./tasks.ts";

/** A task stores few pages of a file that the parent has, so it is given this many times as much to read. */
const INCREMENTAL_FACTOR = 16;
/** Starting a backup waits for a checkpoint. */
const STATEMENT_TIMEOUT_MS = 3_600_000;

/** Returns no rows on a server with a nonstandard page or file size, which disables all handling of single pages. */
const DATABASES_QUERY = `
select oid::pg_catalog.text, xmin::pg_catalog.text, datname as name
from pg_catalog.pg_database
where pg_catalog.current_setting('block_size') = $1
  and pg_catalog.current_setting('segment_size') = '1GB'`;

/** What to back up. */
interface BackupSource extends Pick<BackupManifest, "major" | "superuser" | "config"> {
  readonly id: string;
  readonly dataDir: string;
  /** What must not be copied through a symbolic link. */
  readonly secretPaths: readonly string[];
  /** A backup on this server's history, whose unchanged pages are left out. */
  readonly parent: BaseBackup | null;
  /** The bytes to read per second at most; 0 for no limit. */
  readonly maxRate: number;
}

/** Options of {@linkcode copyBaseBackup}. */
interface BaseBackupOptions extends BackupSource {
  /** A time before the checkpoint at which the backup starts. */
  readonly requestedAtMs: number;
  /** PostgreSQL aborts the backup when this session ends. */
  readonly session: DedicatedConnection;
  /** Runs {@linkcode storeBackupFiles}. */
  readonly storeFiles: (backup: RunningBackup) => Promise<CopiedBackup>;
}

/** What is known once PostgreSQL has ended a backup. */
interface BackupEnd extends Pick<BaseBackup, "endLsn" | "endedAtMs"> {
  /** Whether `pg_database` changed during the backup. If so, check the WAL with `checkChangedDatabases`. */
  readonly hasChangedDatabases: boolean;
}

/** A backup that PostgreSQL has started. */
interface RunningBackup extends BackupSource, Pick<BackupManifest, "hasChecksums" | "databases" | "databaseNames"> {
  readonly startLsn: Lsn;
  /** Ends it, once all files are stored. */
  readonly stop: () => Promise<BackupEnd & Pick<BackupManifest, "label">>;
}

type CopiedFields = "parent" | "startLsn" | "databaseBytes" | "manifestDigest" | "badPage" | "parts";

/** A backup whose files are stored, but which is not in the catalog yet. */
interface CopiedBackup extends BackupEnd, Pick<BaseBackup, CopiedFields> {}

/** Divides files into groups of ranges, each of which is expected to fill about one part. */
function* planTasks(
  files: readonly BackupFile[],
  parentSizes: ReadonlyMap<string, number>,
  maxRate: number,
): Generator<FileRange[]> {
  // A task reads at full speed, so under a rate limit it gets no more than a part or a second's worth.
  const partsPerSecond = maxRate === 0 ? Infinity : maxRate / PART_BYTES;
  const factor = Math.max(1, Math.min(INCREMENTAL_FACTOR, partsPerSecond));
  let ranges: FileRange[] = [];
  let expectedBytes = 0;
  for (const { path, bytes } of files) {
    const knownBytes = parentSizes.get(path) ?? 0;
    // An empty file gets one range too.
    for (let offset = 0; offset === 0 || offset < bytes; offset += PART_BYTES) {
      const end = Math.min(bytes, offset + PART_BYTES);
      const isInParent = end <= knownBytes;
      const added = isInParent ? (end - offset) / factor : end - offset;
      if (expectedBytes + added > PART_BYTES || ranges.length === MAX_PIECES) {
        yield ranges;
        ranges = [];
        expectedBytes = 0;
      }
      // A relation's later growth is in the WAL. Other files may have been replaced by longer ones.
      const readsToEnd = end === bytes && databaseOfMainFork(path) === null;
      ranges.push({ path, offset, knownBytes, end: readsToEnd ? null : end });
      expectedBytes += added;
    }
  }
  yield ranges;
}

/**
 * Stores the listed files, and returns their sizes as they were read.
 *
 * @param checkedLsn The backup's start, or null if page checksums can't be verified.
 */
async function storeParts(
  { store, signal, onProgress }: TaskContext,
  { id, dataDir, parent, maxRate }: BackupSource,
  listed: readonly BackupFile[],
  parentSizes: ReadonlyMap<string, number>,
  checkedLsn: Lsn | null,
): Promise<Pick<BackupManifest, "files" | "parts"> & Pick<BaseBackup, "badPage">> {
  const sizes = new Map<string, number>();
  const advance = startProgress("Copying", totalBytesOf(listed), onProgress);
  let parts = 0;
  const limiter = new RateLimiter(CLOCK, () => maxRate);
  let firstBadPage: string | null = null;

  const copy = async (ranges: readonly FileRange[]): Promise<void> => {
    // Ranges that do not fit into one part continue in another.
    while (ranges.length > 0) {
      const key = backupKeys(id).part(parts);
      parts += 1;
      const { files, readBytes, badPage, rest } = await runDataTask(store, {
        kind: "store",
        key,
        dataDir,
        ranges,
        sinceLsn: parent?.startLsn ?? 0,
        // Each corrupt page takes a second to confirm, and one is enough to mark the backup.
        checkedLsn: firstBadPage === null ? checkedLsn : null,
      }, signal);
      for (const { path, bytes } of files) sizes.set(path, Math.max(bytes, sizes.get(path) ?? 0));
      firstBadPage ??= badPage;
      advance(readBytes);

      await limiter.admit(readBytes, signal);
      ranges = rest;
    }
  };
  await forEachInParallel(planTasks(listed, parentSizes, maxRate), concurrencyOf(store), copy);
  return { parts, badPage: firstBadPage, files: Array.from(sizes, ([path, bytes]) => ({ path, bytes })) };
}

/**
 * Returns the parent's sizes of the files that can be backed up incrementally. That excludes databases created or moved
 * since the parent: their pages were copied with their old LSNs, and would look unchanged.
 */
function comparableFiles(parent: BackupManifest, databases: BackupManifest["databases"]): Map<string, number> {
  const sizes = new Map<string, number>();
  for (const { path, bytes } of parent.files) {
    const database = databaseOfMainFork(path);
    if (database === null) continue;
    const isSameDatabase = database in databases && databases[database] === parent.databases[database];
    if (isSameDatabase) sizes.set(path, bytes);
  }
  return sizes;
}

/** Throws if tablespaces changed during the backup. A restore could not replay that, and so never become consistent. */
async function refuseNewTablespace(dataDir: string, requestedAtMs: number): Promise<void> {
  const changedAtMs = (await Deno.stat(join(dataDir, "pg_tblspc"))).mtime?.getTime() ?? 0;
  // A time in the future comes from a clock that was set back, and would otherwise fail every backup.
  if (changedAtMs > requestedAtMs && changedAtMs <= Date.now()) {
    throw new Error("A tablespace was created or dropped during the backup. Retry the backup");
  }
}

/** Returns a fingerprint that changes whenever a database is created, moved or dropped. */
async function readDatabaseVersions(session: DedicatedConnection): Promise<string> {
  const sql = "select oid::pg_catalog.text, xmin::pg_catalog.text from pg_catalog.pg_database order by 1";
  return JSON.stringify(await session.run(sql, [], STATEMENT_TIMEOUT_MS));
}

/** Stores the files of a running backup, stops it, and stores its manifest. */
export async function storeBackupFiles(context: TaskContext, backup: RunningBackup): Promise<CopiedBackup> {
  const { store } = context;
  const { id, dataDir, major, superuser, config, parent, startLsn, hasChecksums, databases, databaseNames } = backup;
  const parentManifest = parent && await readManifest(store, parent);
  // Enabling checksums changes all pages without a WAL record.
  const parentSizes = parentManifest?.hasChecksums === hasChecksums
    ? comparableFiles(parentManifest, databases)
    : new Map();

  const listing = await listBackup(dataDir, backup.secretPaths);
  const hasStandardPages = Object.keys(databases).length > 0;
  const checkedLsn = hasChecksums && hasStandardPages ? startLsn : null;
  const { files, parts, badPage } = await storeParts(context, backup, listing.files, parentSizes, checkedLsn);
  if ((await store.list(backupKeys(id).folder)).length < parts) {
    throw new Error("Uploaded backup parts are missing from the repository. Check the repository's storage");
  }

  const { label, ...end } = await backup.stop();
  const manifest: BackupManifest = {
    ...listing,
    files,
    parts,
    major,
    superuser,
    config,
    hasChecksums,
    databases,
    databaseNames,
    label,
  };
  return {
    ...end,
    manifestDigest: await createManifest(store, id, manifest),
    // If no file could be compared with the parent, every page was stored, and this is a full backup.
    parent: parent && parentSizes.size > 0 ? parent.id : null,
    startLsn,
    parts,
    badPage,
    databaseBytes: totalBytesOf(files),
  };
}

/** Copies the primary's files into the archive. The caller enters it in the catalog once its WAL is there. */
export async function copyBaseBackup(
  { session, requestedAtMs, storeFiles, ...source }: BaseBackupOptions,
): Promise<CopiedBackup> {
  const { id, dataDir, major } = source;
  const control = await readControl(dataDir);
  if (!control.ok) {
    throw new Error(`Could not read pg_control in ${dataDir}: ${control.reason}. Check the disk`);
  }
  const versions = await readDatabaseVersions(session);

  const backup = await startBackup(session, major, `pgraft ${id}`, STATEMENT_TIMEOUT_MS);
  const databaseRows = await session.run<{ oid: string; xmin: string; name: string }>(
    DATABASES_QUERY,
    [String(DATA_PAGE_BYTES)],
    STATEMENT_TIMEOUT_MS,
  );
  return await storeFiles({
    ...source,
    startLsn: backup.startLsn,
    hasChecksums: control.value.hasChecksums,
    databases: Object.fromEntries(databaseRows.map(({ oid, xmin }) => [oid, xmin])),
    databaseNames: Object.fromEntries(databaseRows.map(({ oid, name }) => [oid, name])),
    stop: async () => {
      const { lsn, label } = await backup.stop();
      const endedAtMs = Date.now();
      await refuseNewTablespace(dataDir, requestedAtMs);
      return { endLsn: lsn, endedAtMs, label, hasChangedDatabases: versions !== await readDatabaseVersions(session) };
    },
  });
}

/** Scans a backup's archived WAL, and describes a change to a database that has made it unusable; null if none has. */
export async function checkChangedDatabases(
  { store, signal }: TaskContext,
  { history, segmentBytes, startLsn, endLsn, major }:
    & Pick<WalArchive, "history" | "segmentBytes">
    & Pick<BaseBackup, "startLsn" | "endLsn">
    & Pick<BackupManifest, "major">,
): Promise<string | null> {
  const wal = await openArchivedWal(store, history, segmentBytes);
  const source = async (segment: number): Promise<Uint8Array | null> =>
    segment * segmentBytes < endLsn ? await wal.readSegment(segment, endLsn) : null;
  return await findDamagedDatabase({ source, segmentBytes, startLsn, major }, signal);
}
