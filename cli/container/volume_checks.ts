/**
 * The checks that keep a container from starting on an unsuitable volume. Most of them prevent one accident: creating
 * a new, empty database while the real one is elsewhere.
 *
 * @module
 */
import { join } from "node:path";
import { canWriteDirectory, listNames, nullIfSystemError, pathExists } from "../../base/mod.ts";
import { usageFailure } from "../framework/failure.ts";
import { compact } from "../framework/text.ts";
import { refuseContainer } from "./refuse.ts";

/** Marks a volume that was first used with this image: the container engine copies the file into every new volume. */
const IMAGE_MARK = ".pgraft-image";
/** How many levels of a volume are searched for a database. */
const SEARCH_DEPTH = 3;

/** Refuses a directory that the container's user cannot write to. A missing one passes, and is created later. */
export async function refuseUnwritableDirectory(directory: string): Promise<void> {
  if (canWriteDirectory(directory) || !await pathExists(directory)) return;
  const { uid, gid } = await Deno.stat(directory);
  const problem = `The container user (UID ${Deno.uid()}) cannot write to ${directory}`;

  const canRunAsOwner = uid !== 0 && uid !== Deno.uid();
  if (canRunAsOwner) refuseContainer(problem, `user: "${uid}:${gid}"`);
  throw usageFailure(`${problem}. Mount the volume read-write, and run on the host:`, `chown ${Deno.uid()} DIRECTORY`);
}

/** Refuses a volume that contains a mount point or a tablespace. Neither can move into `dataDir`. */
export async function refuseUnmovable(volume: string, dataDir: string, mounts: readonly string[]): Promise<void> {
  const links = (await listNames(join(volume, "pg_tblspc"))).map((name) => join(volume, "pg_tblspc", name));
  // An entry that is not a symlink moves with the database.
  const tablespaces = await Promise.all(links.map((link) => Deno.readLink(link).catch(nullIfSystemError)));
  const inside = [...mounts, ...compact(tablespaces)].find((path) => path.startsWith(`${volume}/`));
  if (inside === undefined) return;
  throw usageFailure(
    `Cannot move the database to ${dataDir} because it contains the mount point or tablespace ${inside}. ` +
      `Using the previous image, relocate that outside ${volume}`,
  );
}

/** Searches for a database in an unexpected directory, which indicates a mistake in PGDATA or the mount point. */
export async function refuseOtherDatabase(directory: string, depth = SEARCH_DEPTH): Promise<void> {
  // Skip regular files, and unreadable directories such as lost+found.
  const names = await listNames(directory).catch(nullIfSystemError) ?? [];
  if (names.includes("PG_VERSION")) {
    refuseContainer(`Found a database in an unexpected directory of the volume: ${directory}`, `PGDATA: ${directory}`);
  }
  if (depth === 0) return;
  for (const name of names) await refuseOtherDatabase(join(directory, name), depth - 1);
}

/**
 * Refuses a volume whose data was left in an anonymous volume. Up to version 17, the official image mounts one over
 * `data`, even inside the user's volume.
 */
export async function refuseAnonymousVolume(home: string): Promise<void> {
  const names = await listNames(home);
  if (!names.includes("data") || names.includes(IMAGE_MARK)) return;
  refuseContainer(
    "The previous image stored the database in an anonymous volume. Find it with docker volume ls, and mount it",
    `volumes: ["THAT_VOLUME:${home}/data"]`,
  );
}
