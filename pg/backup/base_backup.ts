import { join } from "node:path";
import { forEachInParallel, type Lsn, pause } from "../../base/mod.ts";
import { backupKeys, type BaseBackup, type ObjectStore } from "../archive/mod.ts";
import {
  type BackupFile,
  CLOCK,
  type DedicatedConnection,
  listBackup,
  type Piece,
  readControl,
  readPieces,
  startBackup,
  totalBytesOf,
} from "../instance/mod.ts";
import {
  type BackupManifest,
  type BackupProgress,
  createManifest,
  encodePart,
  type PartPiece,
  percentOf,
  readManifest,
} from "./manifest.ts";
import { DATA_PAGE_BYTES, databaseOfMainFork, findBadPage, isPageUnchanged } from "./pages.ts";

const PART_BYTES = 8 * 1024 * 1024;
const READ_BYTES = 1024 * 1024;
/** A part ends at this many pieces, so that their list fits into the room for it. */
const MAX_PIECES = 512;
const INDEX_BYTES = 1024 * 1024;
const MAX_UPLOADS = 4;
/** Each takes a second to confirm, and more would tell nothing new. */
const MAX_BAD_PAGES = 10;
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
  /** Gets a sentence that names a page with a wrong checksum. The backup goes on unless it throws. */
  readonly onBadPage: (text: string) => void;
}

/** The part that is being filled. */
interface Part {
  readonly buffer: Uint8Array<ArrayBuffer>;
  readonly pieces: PartPiece[];
  bytes: number;
}

/** `spare` has the buffers of uploaded parts. A new one would cost a page fault for every 4 kB. */
function emptyPart(spare: Part["buffer"][]): Part {
  return { buffer: spare.pop() ?? new Uint8Array(PART_BYTES + READ_BYTES + INDEX_BYTES), pieces: [], bytes: 0 };
}

/** Adds to a part those pages of a piece that the parent lacks. */
function keepChanges(part: Part, { path, offset, data }: Piece, knownBytes: number, sinceLsn: Lsn): void {
  const { buffer, pieces } = part;
  const step = knownBytes > offset ? DATA_PAGE_BYTES : data.length;
  for (let at = 0; at < data.length; at += step) {
    const page = data.subarray(at, at + step);
    if (offset + at + step <= knownBytes && isPageUnchanged(page, sinceLsn)) continue;
    buffer.set(page, part.bytes);
    part.bytes += page.length;
    const [lastPath, lastOffset = 0, lastLength = 0] = pieces.at(-1) ?? [];
    if (lastPath === path && lastOffset + lastLength === offset + at) {
      pieces[pieces.length - 1] = [path, lastOffset, lastLength + page.length];
    } else pieces.push([path, offset + at, page.length]);
  }
}

/**
 * `known` has the parent's sizes of the files whose pages tell when they changed. `sizes` receives those that were
 * read. `checkedLsn` is the backup's start, or null if pages can't be checked.
 */
async function* readParts(
  options: BaseBackupOptions,
  listed: readonly BackupFile[],
  known: ReadonlyMap<string, number>,
  sizes: Map<string, number>,
  spare: Part["buffer"][],
  checkedLsn: Lsn | null,
): AsyncGenerator<Part> {
  const { dataDir, signal, maxRate, parent } = options;
  const totalBytes = totalBytesOf(listed);
  let [part, doneBytes, badPages, dueMs] = [emptyPart(spare), 0, 0, CLOCK.nowMs()];
  const buffer = new Uint8Array(READ_BYTES);
  for (const { path, bytes } of listed) {
    // A relation's later growth is in the WAL. Other files may have been replaced by longer ones.
    for await (const piece of readPieces(dataDir, path, buffer, databaseOfMainFork(path) === null ? Infinity : bytes)) {
      signal.throwIfAborted();
      const bad = checkedLsn !== null && badPages < MAX_BAD_PAGES && await findBadPage(dataDir, piece, checkedLsn);
      if (bad) {
        badPages += 1;
        options.onBadPage(bad);
      }
      const { length } = piece.data;
      keepChanges(part, piece, known.get(path) ?? 0, parent?.startLsn ?? 0);
      sizes.set(path, piece.offset + length);
      options.onProgress(`Copying, ${percentOf(doneBytes += length, totalBytes)}`);
      if (part.bytes >= PART_BYTES || part.pieces.length >= MAX_PIECES) {
        yield part;
        part = emptyPart(spare);
      }
      // Rate limit: after a stall, allow a burst of at most one second.
      if (maxRate > 0) dueMs = Math.max(dueMs, CLOCK.nowMs() - 1000) + 1000 * length / maxRate;
      if (dueMs > CLOCK.nowMs()) await pause(CLOCK, dueMs - CLOCK.nowMs(), signal);
    }
  }
  yield part;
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

/** Copies a running server's files into the archive. The caller enters it in the catalog once its WAL is there. */
export async function copyBaseBackup(
  options: BaseBackupOptions,
): Promise<
  Pick<BaseBackup, "parent" | "startLsn" | "endLsn" | "databaseBytes" | "manifestDigest"> & { readonly parts: number }
> {
  const { id, store, dataDir, session, major, superuser, config, parent } = options;
  const control = await readControl(dataDir);
  if (typeof control === "string") {
    throw new Error(`The pg_control of ${dataDir} can't be used, ${control}: check the disk`);
  }
  const { hasChecksums } = control;
  const former = parent && await readManifest(store, parent);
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
  const keys = backupKeys(id);
  const sizes = new Map<string, number>();
  const spare: Part["buffer"][] = [];
  let parts = 0;
  await forEachInParallel(
    readParts(options, listing.files, known, sizes, spare, hasChecksums && rows.length > 0 ? backup.startLsn : null),
    MAX_UPLOADS,
    async ({ buffer, bytes, pieces }) => {
      await store.create(keys.part(parts++), encodePart(buffer, bytes, pieces));
      spare.push(buffer);
    },
  );
  if ((await store.list(keys.folder)).length < parts) {
    throw new Error("The target lacks parts that it had taken: check its storage");
  }
  const { lsn, label } = await backup.stop();
  const endLsn = Math.max(lsn, await backup.walEnd(STATEMENT_TIMEOUT_MS));
  await refuseNewTablespace(options);
  const files = Array.from(sizes, ([path, bytes]) => ({ path, bytes }));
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
    parts,
    databaseBytes: totalBytesOf(files),
  };
}
