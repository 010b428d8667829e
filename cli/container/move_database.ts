/**
 * Moves a database from the top of its volume into a subdirectory. pgraft replaces a data directory by renaming it,
 * which is impossible for a mount point. The files pass through a staging directory, so that a partial move is never
 * taken for a database.
 *
 * ```text
 * VOLUME/FILE  --one by one-->  VOLUME/pgdata.moving/FILE  --one atomic rename-->  VOLUME/pgdata/FILE
 * ```
 *
 * @module
 */
import { dirname, join } from "node:path";
import { listNames, pathExists, readTextFileIfExists, syncPath } from "../../base/mod.ts";
import { refuseContainer } from "./refuse.ts";
import { NODE_DIR, STAGING_DIR, type VolumeLayout } from "./volume.ts";

/** The entries that stay at the top of the volume. */
const NOT_DATABASE_FILES = [STAGING_DIR, NODE_DIR, "lost+found"];

/** Moves a database from the top of its volume into `dataDir`, without copying. It resumes after a crash. */
export async function moveDatabaseDown({ dataDir }: VolumeLayout): Promise<void> {
  const volume = dirname(dataDir);
  const staging = join(volume, STAGING_DIR);
  if (await pathExists(dataDir)) {
    refuseContainer(
      `Cannot move the database in ${volume}: ${dataDir} already exists and may contain another database`,
      `PGDATA: ${dataDir}`,
    );
  }

  await Deno.mkdir(staging, { recursive: true, mode: 0o700 });
  const names = (await listNames(volume)).filter((name) => !NOT_DATABASE_FILES.includes(name));
  // PG_VERSION moves first: without it, no server starts on the remaining files.
  const order = names.toSorted((a, b) => Number(b === "PG_VERSION") - Number(a === "PG_VERSION"));
  for (const name of order) await Deno.rename(join(volume, name), join(staging, name));

  // All files must be durably in the staging directory before the last rename declares the move complete.
  await syncPath(staging);
  await syncPath(volume);
  await Deno.rename(staging, dataDir);
  await syncPath(volume);
}

/** Reads a file of the database, also while the database is half moved. */
export async function readDatabaseFile({ dataDir }: VolumeLayout, name: string): Promise<string | null> {
  const volume = dirname(dataDir);
  for (const directory of [dataDir, join(volume, STAGING_DIR), volume]) {
    const text = await readTextFileIfExists(join(directory, name));
    if (text !== null) return text;
  }
  return null;
}
