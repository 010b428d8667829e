import { basename, dirname, isAbsolute, join } from "node:path";
import { forEachInParallel, nullIfMissing, nullIfSystemError, numbersBetween, syncPath } from "../../../base/mod.ts";
import { ArchiveDamage, backupKeys, RepositoryUnavailable, type RestorePlan } from "../archive/mod.ts";
import {
  type Binaries,
  freeBytesAt,
  listBackup,
  makeDirectories,
  makeLocation,
  makePrivate,
  runCommand,
  type Tablespace,
  totalBytesOf,
  writePieces,
} from "../../instance/mod.ts";
import { countUnpacked, MAX_SYNCS, UnpackJournal } from "./journal.ts";
import { type BackupManifest, type BackupProgress, readManifest, startProgress } from "./manifest.ts";
import { firstCheckedBlock } from "./pages.ts";
import { concurrencyOf, runDataTask } from "./tasks.ts";

const MB = 1024 * 1024;
/** A restore ends before less than this is free. A temporary copy shares the disk with a running node. */
const RESERVE_BYTES = { node: 256 * MB, temporary: 1024 * MB };
const SYNC_TIMEOUT_MS = 86_400_000;

/** Where a backup is restored. */
export interface RestoreDestination {
  readonly binaries: Binaries;
  readonly dataDir: string;
  /** A temporary copy has its tablespaces within its directory, and is not made durable. */
  readonly purpose: "temporary" | "node";
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** Where files are only written, which needs no PostgreSQL. */
export type UnpackDestination = Omit<RestoreDestination, "binaries"> & Partial<RestoreDestination>;

/** A restore does not fit on its disk. */
export class InsufficientSpace extends Error {
  override readonly name = "InsufficientSpace";
}

/** Throws unless a directory's disk has room for so many bytes, and a reserve. */
export async function requireRestoreSpace(
  { dataDir: directory, purpose }: UnpackDestination,
  bytes: number,
): Promise<void> {
  const freeBytes = await freeBytesAt(directory);
  if (freeBytes >= bytes + RESERVE_BYTES[purpose]) return;
  const freeMb = Math.floor(freeBytes / MB);
  const otherwise = purpose === "node"
    ? "use another machine"
    : "choose another disk with --dir, or scratch_dir in [backup]";
  throw new InsufficientSpace(
    `The restore needs ${Math.ceil((bytes + RESERVE_BYTES[purpose]) / MB)} MB in ${dirname(directory)}, ` +
      `and ${freeMb} MB are free: free some, or ${otherwise}`,
  );
}

export function readPlannedManifest({ store, backup }: RestorePlan): Promise<BackupManifest> {
  return readManifest(store, backup);
}

/** Throws if a backup can't be restored at a destination. It changes nothing. */
export async function checkDestination(
  { major, files }: BackupManifest,
  destination: UnpackDestination,
): Promise<void> {
  const { binaries, purpose } = destination;
  if (binaries && major !== binaries.major) {
    throw new Error(
      `The backup is of PostgreSQL ${major}, and ${binaries.dir} has ${binaries.version}: install ${major}, and name it with bin_dir in [postgresql]`,
    );
  }
  const bytesHere = (all: BackupManifest["files"]): number =>
    totalBytesOf(all.filter(({ path }) => purpose === "temporary" || !path.startsWith("pg_tblspc/")));
  // What an earlier restore has left is either used or removed.
  await requireRestoreSpace(destination, bytesHere(files) - bytesHere((await listBackup(destination.dataDir)).files));
}

async function placeTablespace(
  { dataDir, purpose }: UnpackDestination,
  { path, location }: Tablespace,
): Promise<string> {
  if (purpose === "node" && isAbsolute(location)) return await makeLocation(location, dataDir);
  const inside = join("..", "pgraft_tablespaces", basename(path));
  await makePrivate(join(dataDir, "pg_tblspc", inside));
  return inside;
}

/** Somebody may have removed files between two runs, as in a tablespace's directory. */
async function findChangedFile(dataDir: string, { files }: BackupManifest): Promise<string | null> {
  for (const { path, bytes } of files) {
    if ((await nullIfMissing(Deno.stat(join(dataDir, path))))?.size !== bytes) return join(dataDir, path);
  }
  return null;
}

/**
 * Writes the files of a plan's backup, with its `backup_label`. The directory must be empty, unless
 * {@linkcode countUnpacked} finds parts in it.
 */
export async function unpackBackup(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<void> {
  const { store, chain } = plan;
  const { dataDir, signal } = destination;
  await checkDestination(manifest, destination);
  const isDurable = destination.purpose === "node";
  const kept = await countUnpacked(plan, dataDir);
  if (kept === 0) await makeDirectories(dataDir, manifest, (tablespace) => placeTablespace(destination, tablespace));
  const journal = isDurable ? new UnpackJournal(plan, dataDir, kept, manifest.directories) : null;
  const sizes = new Map(manifest.files.map(({ path, bytes }) => [path, bytes]));
  const layers = [];
  for (const backup of chain) {
    const { parts, files } = await readManifest(store, backup);
    // An older backup of the chain may have files that are shorter by now, or gone.
    const shrunk = files.filter(({ path, bytes }) => (sizes.get(path) ?? 0) < bytes);
    layers.push({ id: backup.id, parts, shrunk: shrunk.map(({ path }) => ({ path, bytes: sizes.get(path) ?? 0 })) });
  }
  const total = layers.reduce((sum, { parts }) => sum + parts, 0);
  const advance = startProgress("Unpacking", total, destination.onProgress, kept);
  let first = 0;
  try {
    for (const { id, parts, shrunk } of layers) {
      await forEachInParallel(
        numbersBetween(Math.max(0, kept - first), parts),
        concurrencyOf(store),
        async (number) => {
          await requireRestoreSpace(destination, 0);
          const key = backupKeys(id).part(number);
          const paths = await runDataTask(store, { kind: "unpack", key, dataDir, isDurable, shrunk }, signal);
          advance(1);
          await journal?.add(first + number, paths);
        },
      );
      first += parts;
    }
  } catch (error) {
    // Any other error may be the disk's, and then what was written since the last save is in doubt.
    const isDiskSound = signal.aborted ||
      [RepositoryUnavailable, ArchiveDamage, InsufficientSpace].some((kind) => error instanceof kind);
    if (isDiskSound) await journal?.save().catch(nullIfSystemError);
    throw error;
  }
  const empty = manifest.files.flatMap(({ path, bytes }) => bytes === 0 ? path : []);
  await writePieces(dataDir, empty.map((path) => [path, []]), isDurable);
  const changed = kept > 0 ? await findChangedFile(dataDir, manifest) : null;
  if (changed !== null) {
    await journal?.remove();
    throw new Error(`${changed} was changed since the earlier restore: run this again, and it begins anew`);
  }
  await Deno.writeTextFile(join(dataDir, "backup_label"), manifest.label, { mode: 0o600 });
  if (!journal) return;
  // With many tables this takes long, so the journal stays until the end.
  const rest = ["backup_label", ...manifest.directories, ...empty];
  await forEachInParallel(rest, MAX_SYNCS, (path) => syncPath(join(dataDir, path)));
  await journal.remove();
}

/** Makes a restored directory durable, with its tablespaces. */
export async function syncRestoredData({ binaries, dataDir, signal }: RestoreDestination): Promise<void> {
  const { code, stderr } = await runCommand(join(binaries.dir, "initdb"), ["--sync-only", "-D", dataDir], {
    timeoutMs: SYNC_TIMEOUT_MS,
    signal,
  });
  if (code !== 0) throw new Error(`${dataDir} could not be synced: ${stderr.trim()}. Check the disk`);
}

/** Checks every page of a stopped database that has checksums. Returns their number, or throws at a damaged one. */
export async function verifyPageChecksums({ store }: RestorePlan, destination: RestoreDestination): Promise<number> {
  const { dataDir, signal } = destination;
  const files = (await listBackup(dataDir)).files.filter(({ path, bytes }) =>
    bytes > 0 && firstCheckedBlock(path) !== null
  );
  const advance = startProgress("Checking pages", totalBytesOf(files), destination.onProgress);
  let pages = 0;
  await forEachInParallel(files, concurrencyOf(store), async ({ path, bytes }) => {
    if (bytes > MB) await requireRestoreSpace(destination, 0);
    const checked = await runDataTask(store, { kind: "check_pages", dataDir, path }, signal);
    pages += checked;
    advance(bytes);
  });
  return pages;
}
