import { join } from "node:path";
import { forEachInParallel, type Lsn, pause } from "../../../base/mod.ts";
import { backupKeys, type BaseBackup, type ObjectStore } from "../archive/mod.ts";
import {
  type BackupFile,
  CLOCK,
  type DedicatedConnection,
  listBackup,
  readControl,
  startBackup,
  totalBytesOf,
} from "../../instance/mod.ts";
import { type BackupManifest, type BackupProgress, createManifest, readManifest, startProgress } from "./manifest.ts";
import { DATA_PAGE_BYTES, databaseOfMainFork } from "./pages.ts";
import { concurrencyOf, type FileRange, MAX_PIECES, PART_BYTES, runDataTask } from "./tasks.ts";

/** Of a file that the parent has, a task reads this many times as much, since it keeps few of the pages. */
const INCREMENTAL_FACTOR = 16;
/** The start includes a checkpoint. */
const STATEMENT_TIMEOUT_MS = 3_600_000;

/** Options of {@linkcode copyBaseBackup}. */
interface BaseBackupOptions extends Pick<BackupManifest, "major" | "superuser" | "config"> {
  readonly id: string;
  readonly store: ObjectStore;
  readonly dataDir: string;
  /** A time before the checkpoint at which the backup starts. */
  readonly requestedAtMs: number;
  /** PostgreSQL gives the backup up when this session ends. */
  readonly session: DedicatedConnection;
  /** A backup on this server's history, whose unchanged pages are left out. */
  readonly parent: BaseBackup | null;
  /** The bytes to read per second at most; 0 for no limit. */
  readonly maxRate: number;
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** Groups files into the ranges of tasks. `known` has the parent's sizes of those whose pages tell when they changed. */
function* planTasks(
  files: readonly BackupFile[],
  known: ReadonlyMap<string, number>,
  maxRate: number,
): Generator<FileRange[]> {
  // A task reads at full speed, so under a rate limit it gets no more than a part or a second's worth.
  const factor = Math.max(1, Math.min(INCREMENTAL_FACTOR, (maxRate || Infinity) / PART_BYTES));
  let ranges: FileRange[] = [];
  let weight = 0;
  for (const { path, bytes } of files) {
    const knownBytes = known.get(path) ?? 0;
    for (let offset = 0; offset === 0 || offset < bytes; offset += PART_BYTES) {
      const end = Math.min(bytes, offset + PART_BYTES);
      const added = (end - offset) / (end <= knownBytes ? factor : 1);
      if (weight + added > PART_BYTES || ranges.length === MAX_PIECES) {
        yield ranges;
        [ranges, weight] = [[], 0];
      }
      // A relation's later growth is in the WAL. Other files may have been replaced by longer ones.
      ranges.push({ path, offset, knownBytes, end: end === bytes && databaseOfMainFork(path) === null ? null : end });
      weight += added;
    }
  }
  yield ranges;
}

/** `checkedLsn` is the backup's start, or null if pages can't be checked. Returns the files as they were read. */
async function storeParts(
  { id, store, dataDir, parent, maxRate, signal, onProgress }: BaseBackupOptions,
  listed: readonly BackupFile[],
  known: ReadonlyMap<string, number>,
  checkedLsn: Lsn | null,
): Promise<Pick<BackupManifest, "files" | "parts"> & Pick<BaseBackup, "badPage">> {
  const sizes = new Map<string, number>();
  const advance = startProgress("Copying", totalBytesOf(listed), onProgress);
  let [parts, dueMs] = [0, CLOCK.nowMs()];
  let firstBadPage: string | null = null;
  const copy = async (ranges: readonly FileRange[]): Promise<void> => {
    while (ranges.length > 0) {
      const { files, readBytes, badPage, rest } = await runDataTask(store, {
        kind: "store",
        key: backupKeys(id).part(parts++),
        dataDir,
        ranges,
        sinceLsn: parent?.startLsn ?? 0,
        // Each corrupt page takes a second to confirm, and one is enough to mark the backup.
        checkedLsn: firstBadPage === null ? checkedLsn : null,
      }, signal);
      for (const { path, bytes } of files) sizes.set(path, Math.max(bytes, sizes.get(path) ?? 0));
      firstBadPage ??= badPage;
      advance(readBytes);
      // Rate limit: after a stall, allow a burst of at most one second.
      if (maxRate > 0) dueMs = Math.max(dueMs, CLOCK.nowMs() - 1000) + 1000 * readBytes / maxRate;
      if (dueMs > CLOCK.nowMs()) await pause(CLOCK, dueMs - CLOCK.nowMs(), signal);
      ranges = rest;
    }
  };
  await forEachInParallel(planTasks(listed, known, maxRate), concurrencyOf(store), copy);
  return { parts, badPage: firstBadPage, files: Array.from(sizes, ([path, bytes]) => ({ path, bytes })) };
}

/** A database that was made or moved since the parent has copied pages, which look older than they are. */
function comparableFiles(parent: BackupManifest, databases: BackupManifest["databases"]): Map<string, number> {
  return new Map(parent.files.flatMap(({ path, bytes }) => {
    const database = databaseOfMainFork(path) ?? "";
    return database in databases && databases[database] === parent.databases[database] ? [[path, bytes]] : [];
  }));
}

/** No restore could replay its creation, without which the backup is not consistent. */
async function refuseNewTablespace({ dataDir, requestedAtMs }: BaseBackupOptions): Promise<void> {
  const changedAtMs = (await Deno.stat(join(dataDir, "pg_tblspc"))).mtime?.getTime() ?? 0;
  if (changedAtMs > requestedAtMs && changedAtMs <= Date.now()) {
    throw new Error("A tablespace was made or dropped meanwhile: make the backup again");
  }
}

/** Changes whenever a database is made, moved or dropped. */
async function readDatabaseVersions(session: DedicatedConnection): Promise<string> {
  const sql = "select oid::pg_catalog.text, xmin::pg_catalog.text from pg_catalog.pg_database order by 1";
  return JSON.stringify(await session.run(sql, [], STATEMENT_TIMEOUT_MS));
}

/** Copies the primary's files into the archive. The caller enters it in the catalog once its WAL is there. */
export async function copyBaseBackup(
  options: BaseBackupOptions,
): Promise<
  Pick<BaseBackup, "parent" | "startLsn" | "endLsn" | "endedAtMs" | "databaseBytes" | "manifestDigest" | "badPage"> & {
    readonly parts: number;
    /** If so, its WAL must pass `findDamagedDatabase`. */
    readonly hasChangedDatabases: boolean;
  }
> {
  const { id, store, dataDir, session, major, superuser, config, parent } = options;
  const control = await readControl(dataDir);
  if (!control.ok) {
    throw new Error(`The pg_control of ${dataDir} can't be used, ${control.reason}: check the disk`);
  }
  const { hasChecksums } = control.value;
  const former = parent && await readManifest(store, parent);
  const versions = await readDatabaseVersions(session);
  const backup = await startBackup(session, major, `pgraft ${id}`, STATEMENT_TIMEOUT_MS);
  const rows = await session.run<{ oid: string; xmin: string; name: string }>(
    "select oid::pg_catalog.text, xmin::pg_catalog.text, datname as name from pg_catalog.pg_database where pg_catalog.current_setting('block_size') = $1 and pg_catalog.current_setting('segment_size') = '1GB'",
    [String(DATA_PAGE_BYTES)],
    STATEMENT_TIMEOUT_MS,
  );
  const databases = Object.fromEntries(rows.map(({ oid, xmin }) => [oid, xmin]));
  // Enabling checksums changes all pages without a WAL record.
  const known = former?.hasChecksums === hasChecksums ? comparableFiles(former, databases) : new Map();
  const listing = await listBackup(dataDir);
  const checkedLsn = hasChecksums && rows.length > 0 ? backup.startLsn : null;
  const { files, parts, badPage } = await storeParts(options, listing.files, known, checkedLsn);
  if ((await store.list(backupKeys(id).folder)).length < parts) {
    throw new Error("The target lacks parts that it had taken: check its storage");
  }
  const { lsn: endLsn, label } = await backup.stop();
  const endedAtMs = Date.now();
  await refuseNewTablespace(options);
  const hasChangedDatabases = versions !== await readDatabaseVersions(session);
  const manifest: BackupManifest = {
    ...listing,
    files,
    parts,
    major,
    superuser,
    config,
    hasChecksums,
    databases,
    databaseNames: Object.fromEntries(rows.map(({ oid, name }) => [oid, name])),
    label,
  };
  return {
    manifestDigest: await createManifest(store, id, manifest),
    parent: parent && known.size > 0 ? parent.id : null,
    startLsn: backup.startLsn,
    endLsn,
    endedAtMs,
    parts,
    badPage,
    hasChangedDatabases,
    databaseBytes: totalBytesOf(files),
  };
}
