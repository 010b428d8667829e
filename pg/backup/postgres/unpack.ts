/**
 * Writes a base backup into a data directory. The backups of a chain are unpacked in order, so each incremental backup
 * overwrites the pages that changed. The parts of one backup are unpacked in parallel.
 *
 * @module
 */
import { basename, isAbsolute, join } from "node:path";
import { forEachInParallel, nullIfMissing, nullIfSystemError, numbersBetween, syncPath } from "../../../base/mod.ts";
import {
  createPrivateDir,
  listBackup,
  makeDirectories,
  makeLocation,
  runCommand,
  type Tablespace,
  totalBytesOf,
  writePieces,
} from "../../instance/mod.ts";
import { ArchiveDamage, backupKeys, RepositoryUnavailable, type RestorePlan } from "../archive/mod.ts";
import {
  checkDestination,
  InsufficientSpace,
  requireRestoreSpace,
  type RestoreDestination,
  type UnpackDestination,
} from "./destination.ts";
import { countUnpacked, MAX_SYNCS, UnpackJournal } from "./journal.ts";
import { type BackupManifest, readManifest } from "./manifest.ts";
import { firstCheckedBlock } from "./pages.ts";
import { startProgress } from "./progress.ts";
import { concurrencyOf, runDataTask } from "./tasks.ts";

const SYNC_TIMEOUT_MS = 86_400_000;
/** During verification, free space is checked before each file that is larger than this. */
const LARGE_FILE_BYTES = 1024 * 1024;

export function readPlannedManifest({ store, backup }: RestorePlan): Promise<BackupManifest> {
  return readManifest(store, backup);
}

/** Creates a tablespace's directory, and returns the path that its link in `pg_tblspc` must point to. */
async function placeTablespace(
  { dataDir, purpose }: UnpackDestination,
  { path, location }: Tablespace,
): Promise<string> {
  if (purpose === "node" && isAbsolute(location)) return await makeLocation(location, dataDir);
  const inside = join("..", "pgraft_tablespaces", basename(path));
  await createPrivateDir(join(dataDir, "pg_tblspc", inside));
  return inside;
}

/** Finds a file that is missing or has the wrong size, as when somebody emptied a tablespace between two runs. */
async function findChangedFile(dataDir: string, { files }: BackupManifest): Promise<string | null> {
  for (const { path, bytes } of files) {
    if ((await nullIfMissing(Deno.stat(join(dataDir, path))))?.size !== bytes) return join(dataDir, path);
  }
  return null;
}

/** One backup of a chain. */
interface Layer {
  readonly id: string;
  readonly parts: number;
  /** Its files that are shorter in the final backup, with their final sizes. Deleted files have 0 bytes. */
  readonly shrunk: BackupManifest["files"];
}

async function readLayers({ store, chain }: RestorePlan, final: BackupManifest): Promise<Layer[]> {
  const finalSizes = new Map(final.files.map(({ path, bytes }) => [path, bytes]));
  const layers: Layer[] = [];
  for (const backup of chain) {
    const { parts, files } = await readManifest(store, backup);
    const shrunk = files
      .filter(({ path, bytes }) => (finalSizes.get(path) ?? 0) < bytes)
      .map(({ path }) => ({ path, bytes: finalSizes.get(path) ?? 0 }));
    layers.push({ id: backup.id, parts, shrunk });
  }
  return layers;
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
  const { store } = plan;
  const { dataDir, signal } = destination;
  await checkDestination(manifest, destination);

  const isDurable = destination.purpose === "node";
  const resumedParts = await countUnpacked(plan, dataDir);
  if (resumedParts === 0) {
    await makeDirectories(dataDir, manifest, (tablespace) => placeTablespace(destination, tablespace));
  }
  const journal = isDurable ? new UnpackJournal(plan, dataDir, resumedParts, manifest.directories) : null;
  const layers = await readLayers(plan, manifest);
  const total = layers.reduce((sum, { parts }) => sum + parts, 0);

  const advance = startProgress("Unpacking", total, destination.onProgress, resumedParts);
  let firstPart = 0;
  try {
    for (const { id, parts, shrunk } of layers) {
      await forEachInParallel(
        numbersBetween(Math.max(0, resumedParts - firstPart), parts),
        concurrencyOf(store),
        async (number) => {
          await requireRestoreSpace(destination, 0);
          const key = backupKeys(id).part(number);
          const paths = await runDataTask(store, { kind: "unpack", key, dataDir, isDurable, shrunk }, signal);
          advance(1);
          await journal?.add(firstPart + number, paths);
        },
      );
      firstPart += parts;
    }
  } catch (error) {
    // Save the progress only after errors that can't be the disk's. Otherwise the recent writes may be lost.
    const isDiskHealthy = signal.aborted ||
      [RepositoryUnavailable, ArchiveDamage, InsufficientSpace].some((kind) => error instanceof kind);
    if (isDiskHealthy) await journal?.save().catch(nullIfSystemError);
    throw error;
  }

  // Empty files appear in no part.
  const empty = manifest.files.filter(({ bytes }) => bytes === 0).map(({ path }) => path);
  await writePieces(dataDir, empty.map((path) => [path, []]), { isDurable });
  const changed = resumedParts > 0 ? await findChangedFile(dataDir, manifest) : null;
  if (changed !== null) {
    await journal?.remove();
    throw new Error(`${changed} was changed since the earlier restore: run this again, and it begins anew`);
  }

  await Deno.writeTextFile(join(dataDir, "backup_label"), manifest.label, { mode: 0o600 });
  if (!journal) return;
  // With many tables this takes long, so the journal stays until the end.
  const unsynced = ["backup_label", ...manifest.directories, ...empty];
  await forEachInParallel(unsynced, MAX_SYNCS, (path) => syncPath(join(dataDir, path)));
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
    if (bytes > LARGE_FILE_BYTES) await requireRestoreSpace(destination, 0);
    const checked = await runDataTask(store, { kind: "check_pages", dataDir, path }, signal);
    pages += checked;
    advance(bytes);
  });
  return pages;
}
