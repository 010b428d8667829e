/**
 * Writes a base backup into a data directory. The backups of a chain are unpacked in order, so each incremental backup
 * overwrites the pages that changed. The parts of one backup are unpacked in parallel.
 *
 * @module
 */
import { basename, isAbsolute, join } from "node:path";
import { forEachInParallel, nullIfMissing, nullIfSystemError, numbersBetween, syncPath } from "../../../base/mod.ts";
import {
  type BackupFile,
  createPrivateDir,
  makeDirectories,
  makeLocation,
  type Tablespace,
  writePieces,
} from "../../instance/mod.ts";
import {
  ArchiveDamage,
  backupKeys,
  type ObjectStore,
  RepositoryUnavailable,
  type RestorePlan,
} from "../archive/mod.ts";
import { checkDestination, InsufficientSpace, requireRestoreSpace, type UnpackDestination } from "./destination.ts";
import { countUnpacked, MAX_SYNCS, UnpackJournal } from "./journal.ts";
import { type BackupManifest, readManifest } from "./manifest.ts";
import { startProgress } from "./progress.ts";
import { concurrencyOf, runDataTask } from "./tasks.ts";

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
    const file = join(dataDir, path);
    const info = await nullIfMissing(Deno.stat(file));
    if (info === null || info.size !== bytes) return file;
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
    const shrunk: BackupFile[] = [];
    for (const { path, bytes } of files) {
      const finalBytes = finalSizes.get(path) ?? 0;
      if (finalBytes < bytes) shrunk.push({ path, bytes: finalBytes });
    }
    layers.push({ id: backup.id, parts, shrunk });
  }
  return layers;
}

/** Unpacks the parts of a chain, except for the first `resumedParts`. Only a durable restore has a journal. */
async function unpackLayers(
  store: ObjectStore,
  layers: readonly Layer[],
  destination: UnpackDestination,
  journal: UnpackJournal | null,
  resumedParts: number,
): Promise<void> {
  const { dataDir, signal, onProgress } = destination;
  const isDurable = journal !== null;
  const totalParts = layers.reduce((sum, { parts }) => sum + parts, 0);
  const advance = startProgress("Unpacking", totalParts, onProgress, resumedParts);

  // The journal numbers parts across the whole chain, while each backup numbers its own from 0.
  let earlierParts = 0;
  for (const { id, parts, shrunk } of layers) {
    const remaining = numbersBetween(Math.max(0, resumedParts - earlierParts), parts);
    await forEachInParallel(remaining, concurrencyOf(store), async (number) => {
      await requireRestoreSpace(destination, 0);
      const key = backupKeys(id).part(number);
      const paths = await runDataTask(store, { kind: "unpack", key, dataDir, isDurable, shrunk }, signal);
      advance(1);
      await journal?.add(earlierParts + number, paths);
    });
    earlierParts += parts;
  }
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
  const { dataDir, signal } = destination;
  await checkDestination(manifest, destination);

  const isDurable = destination.purpose === "node";
  const resumedParts = await countUnpacked(plan, dataDir);
  if (resumedParts === 0) {
    await makeDirectories(dataDir, manifest, (tablespace) => placeTablespace(destination, tablespace));
  }
  const journal = isDurable ? new UnpackJournal(plan, dataDir, resumedParts, manifest.directories) : null;
  const layers = await readLayers(plan, manifest);

  try {
    await unpackLayers(plan.store, layers, destination, journal, resumedParts);
  } catch (error) {
    // After a disk error, recent writes may be lost, so the journal must not record them as finished.
    const isDiskHealthy = signal.aborted ||
      [RepositoryUnavailable, ArchiveDamage, InsufficientSpace].some((kind) => error instanceof kind);
    // A failed save only makes the next run repeat some parts, and must not hide the original error.
    if (isDiskHealthy) await journal?.save().catch(nullIfSystemError);
    throw error;
  }

  // Empty files appear in no part.
  const empty = manifest.files.filter(({ bytes }) => bytes === 0).map(({ path }) => path);
  await writePieces(dataDir, empty.map((path) => [path, []]), { isDurable });
  const changed = resumedParts > 0 ? await findChangedFile(dataDir, manifest) : null;
  if (changed !== null) {
    await journal?.remove();
    throw new Error(`${changed} was modified after the restore was interrupted. Run the command again to start over`);
  }

  await Deno.writeTextFile(join(dataDir, "backup_label"), manifest.label, { mode: 0o600 });
  if (!journal) return;
  // With many tables this takes long, so the journal stays until the end.
  const unsynced = ["backup_label", ...manifest.directories, ...empty];
  await forEachInParallel(unsynced, MAX_SYNCS, (path) => syncPath(join(dataDir, path)));
  await journal.remove();
}
