import { basename, dirname, isAbsolute, join } from "node:path";
import {
  forEachInParallel,
  numbersBetween,
  systemClock,
  writeAll,
} from "../../base/mod.ts";
import { backupKeys, readObject, type RestorePlan } from "../archive/mod.ts";
import {
  type Binaries,
  checkDataPath,
  freeBytesAt,
  makeLocation,
  runCommand,
} from "../instance/mod.ts";
import {
  type BackupManifest,
  type BackupProgress,
  decodePart,
  percentOf,
  readManifest,
} from "./manifest.ts";

const MAX_DOWNLOADS = 4;
const MAX_OPEN_FILES = 8;
const MB = 1024 * 1024;
const EARLY_SYNC_BYTES = MB;
/** A restore ends before less than this is free. A temporary copy shares the disk with a running node. */
const RESERVE_BYTES = { node: 256 * MB, temporary: 1024 * MB };
const SYNC_TIMEOUT_MS = 86_400_000;
const PRIVATE = { recursive: true, mode: 0o700 };

/** Where a backup is restored. */
export interface RestoreSite {
  readonly binaries: Binaries;
  readonly dataDir: string;
  /** A temporary copy has its tablespaces within its directory, and is not made durable. */
  readonly purpose: "temporary" | "node";
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** Throws unless a directory's disk has room for so many bytes, and a reserve. */
export async function requireRestoreRoom(
  { dataDir: directory, purpose }: RestoreSite,
  bytes: number,
): Promise<void> {
  const freeBytes = await freeBytesAt(directory);
  if (freeBytes >= bytes + RESERVE_BYTES[purpose]) return;
  throw new Error(
    `The restore needs ${
      Math.ceil((bytes + RESERVE_BYTES[purpose]) / MB)
    } MB in ${dirname(directory)}, and ${
      Math.floor(freeBytes / MB)
    } MB are free: free some, or use another machine`,
  );
}

/** Reads the manifest of a plan's backup. */
export function readPlannedManifest(
  { store, backup }: RestorePlan,
): Promise<BackupManifest> {
  return readManifest(store, backup);
}

/** Throws if a backup can't be restored at a site. It changes nothing. */
export async function checkRestoreSite(
  { major, files }: BackupManifest,
  site: RestoreSite,
): Promise<void> {
  const { binaries, purpose } = site;
  if (major !== binaries.major) {
    throw new Error(
      `The backup is of PostgreSQL ${major}, and ${binaries.dir} has ${binaries.version}: install ${major}, and name it with bin_dir in [postgresql]`,
    );
  }
  const here = files.filter(({ path }) =>
    purpose === "temporary" || !path.startsWith("pg_tblspc/")
  );
  await requireRestoreRoom(
    site,
    here.reduce((sum, { bytes }) => sum + bytes, 0),
  );
}

async function makeDirectories(
  { directories, tablespaces, files }: BackupManifest,
  { dataDir, purpose }: RestoreSite,
): Promise<void> {
  [...directories, ...[...tablespaces, ...files].map(({ path }) => path)]
    .forEach(checkDataPath);
  await Deno.mkdir(join(dataDir, "pg_tblspc"), PRIVATE);
  for (const { path, location } of tablespaces) {
    const isOutside = purpose === "node" && isAbsolute(location);
    const here = isOutside
      ? await makeLocation(location, dataDir)
      : join("..", "pgraft_tablespaces", basename(path));
    if (!isOutside) await Deno.mkdir(join(dataDir, "pg_tblspc", here), PRIVATE);
    await Deno.symlink(here, join(dataDir, path));
  }
  for (const path of directories) {
    await Deno.mkdir(join(dataDir, path), PRIVATE);
  }
}

function openForWriting(dataDir: string, path: string): Promise<Deno.FsFile> {
  return Deno.open(join(dataDir, path), {
    write: true,
    create: true,
    mode: 0o600,
  });
}

/** An older backup of the chain may have files that are shorter by now, or gone. */
async function writePart(
  { dataDir, purpose }: RestoreSite,
  part: Uint8Array,
  sizes: ReadonlyMap<string, number>,
): Promise<void> {
  const wanted = decodePart(part).filter(({ path, offset }) =>
    offset < (sizes.get(path) ?? 0)
  );
  await forEachInParallel(
    Map.groupBy(wanted, ({ path }) => path),
    MAX_OPEN_FILES,
    async ([path, pieces]) => {
      using file = await openForWriting(dataDir, path);
      for (const { offset, data } of pieces) {
        if (offset > 0) await file.seek(offset, Deno.SeekMode.Start);
        await writeAll(file, data.subarray(0, (sizes.get(path) ?? 0) - offset));
      }
      // The disk writes large files while later parts are unpacked, and not all of them at the end.
      const bytes = pieces.reduce((sum, { data }) => sum + data.length, 0);
      if (purpose === "node" && bytes >= EARLY_SYNC_BYTES) {
        await file.syncData();
      }
    },
  );
}

/** Writes the files of a plan's backup into an empty directory, with its `backup_label`. */
export async function unpackBackup(
  { store, chain }: RestorePlan,
  manifest: BackupManifest,
  site: RestoreSite,
): Promise<void> {
  const { dataDir, signal } = site;
  await checkRestoreSite(manifest, site);
  await makeDirectories(manifest, site);
  const sizes = new Map(manifest.files.map(({ path, bytes }) => [path, bytes]));
  for (const backup of chain) {
    const { id } = backup;
    const keys = backupKeys(id);
    const { parts } = await readManifest(store, backup);
    await forEachInParallel(
      numbersBetween(0, parts),
      MAX_DOWNLOADS,
      async (number) => {
        signal.throwIfAborted();
        site.onProgress(`Unpacking ${id}, ${percentOf(number, parts)}`);
        await requireRestoreRoom(site, 0);
        await writePart(
          site,
          await readObject(store, keys.part(number)),
          sizes,
        );
      },
    );
  }
  await forEachInParallel(
    manifest.files.filter(({ bytes }) => bytes === 0),
    MAX_OPEN_FILES,
    async ({ path }) => (await openForWriting(dataDir, path)).close(),
  );
  await Deno.writeTextFile(join(dataDir, "backup_label"), manifest.label, {
    mode: 0o600,
  });
}

/** Makes a restored directory durable, with its tablespaces. */
export async function syncRestoredData(
  { binaries, dataDir, signal }: RestoreSite,
): Promise<void> {
  const { code, stderr } = await runCommand(join(binaries.dir, "initdb"), [
    "--sync-only",
    "-D",
    dataDir,
  ], { clock: systemClock(), timeoutMs: SYNC_TIMEOUT_MS, signal });
  if (code !== 0) {
    throw new Error(
      `${dataDir} could not be synced: ${stderr.trim()}. Check the disk`,
    );
  }
}
