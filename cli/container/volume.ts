/**
 * Locates the data in a container's volume. The official PostgreSQL image has used two layouts, and both are
 * recognized: up to version 17 the volume is the data directory, and from 18 on it contains `MAJOR/docker`.
 *
 * ```text
 * Mounted at /var/lib/postgresql        Mounted at /var/lib/postgresql/data
 *   18/docker/  the data directory        pgdata/  the data directory, moved here from the top of the volume
 *   pgraft/     the node's files          pgraft/  the node's files
 * ```
 *
 * @module
 */
import { dirname, join, resolve } from "node:path";
import { listNames, nullIfSystemError, pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { RESTORED_FILE } from "../../server/members/restored.ts";
import { refuseContainer } from "./refuse.ts";
import {
  refuseAnonymousVolume,
  refuseOtherDatabase,
  refuseUnmovable,
  refuseUnwritableDirectory,
} from "./volume_checks.ts";

/** The data directory inside a volume that the official image used as the data directory itself. */
const INNER_DATA_DIR = "pgdata";
/** Holds the files while they move there from the top of the volume. */
export const STAGING_DIR = "pgdata.moving";
/** Holds the node's own files, such as its Raft log. */
export const NODE_DIR = "pgraft";

/** The inputs that determine where a container keeps its data. */
export interface VolumeQuery {
  /** The official image's home for data, `/var/lib/postgresql`. */
  readonly home: string;
  /** The value of PGDATA; empty if it is not set. */
  readonly pgdata: string;
  /** The major version of the image's PostgreSQL. */
  readonly major: string;
  /** The image's second major version; empty if it has none. */
  readonly nextMajor: string;
  /** The container's mount points. */
  readonly mounts: readonly string[];
}

/** Where a container keeps its data. */
export interface VolumeLayout {
  /** `[node] data_dir`. */
  readonly nodeDir: string;
  /** `[postgresql] data_dir`. */
  readonly dataDir: string;
  /** The major version to run: that of the database, or the image's first for a new one. */
  readonly major: string;
  /** The database: none yet, in `dataDir`, or still at the top of the volume. */
  readonly database: "none" | "in_place" | "at_top";
}

/**
 * Finds the data in either layout of the official image, and checks that this image can use it. Changes nothing.
 *
 * @throws {CommandFailure} If there is no volume, or its data is of another user or version.
 */
export async function findVolumeLayout(query: VolumeQuery): Promise<VolumeLayout> {
  const { home, major, mounts } = query;
  const officialDir = query.pgdata ? resolve(query.pgdata) : await findOfficialDataDir(query);
  const volume = requireVolume(officialDir, query);
  await refuseUnwritableDirectory(volume);
  await refuseUnwritableDirectory(officialDir);

  // pgraft replaces a data directory by renaming it, which is impossible for a mount point.
  const isMountPoint = officialDir === volume;
  const dataDir = isMountPoint ? join(volume, INNER_DATA_DIR) : officialDir;
  const directories = { nodeDir: join(volume, NODE_DIR), dataDir };

  // On a mount point, these are the locations of PG_VERSION before, during and after the move into dataDir.
  const candidates = isMountPoint ? [volume, join(volume, STAGING_DIR), dataDir] : [dataDir];
  for (const directory of candidates) {
    const version = (await readTextFileIfExists(join(directory, "PG_VERSION")))?.trim();
    if (version === undefined) continue;
    requireSupportedVersion(directory, version, query);
    if (directory === volume) await refuseUnmovable(volume, dataDir, mounts);
    return { ...directories, major: version, database: directory === dataDir ? "in_place" : "at_top" };
  }

  // No database was found. Before a new one is created, make sure that the real one is not merely misplaced. A volume
  // that pgraft has used is exempt, because an interrupted restore leaves a database beside the data directory.
  const isNewToPgraft = !await hasStartedBefore(directories) && !await wasRestored(directories);
  if (isNewToPgraft) {
    await refuseOtherDatabase(volume);
    if (volume === home && !query.pgdata) await refuseAnonymousVolume(home);
  }
  return { ...directories, major, database: "none" };
}

/** Returns the mount point that contains a directory. */
function requireVolume(directory: string, { mounts, home, pgdata }: VolumeQuery): string {
  // Of nested mounts, the innermost sorts last.
  const volume = mounts.filter((mount) => `${directory}/`.startsWith(`${mount}/`)).toSorted().at(-1);
  if (volume === undefined) {
    refuseContainer(
      `${directory} is not on a volume, so the data would be deleted with the container`,
      `volumes: ["pgdata:${pgdata ? directory : home}"]`,
    );
  }
  return volume;
}

function requireSupportedVersion(directory: string, version: string, { major, nextMajor }: VolumeQuery): void {
  const majors = [major, nextMajor].filter((candidate) => candidate !== "");
  if (!majors.includes(version)) {
    const provided = majors.join(" and ");
    refuseContainer(
      `${directory} was initialized by PostgreSQL ${version}, but this image provides PostgreSQL ${provided}`,
      `image: pgraft:${version}`,
    );
  }
}

/** Returns the directory that holds the database before any move. */
export function currentDataDir({ dataDir, database }: VolumeLayout): string {
  return database === "at_top" ? dirname(dataDir) : dataDir;
}

/** Whether `pgraft restore` has run on this volume. */
export function wasRestored({ nodeDir }: Pick<VolumeLayout, "nodeDir">): Promise<boolean> {
  return pathExists(join(nodeDir, RESTORED_FILE));
}

/** Whether a node has run on this volume, and has created its Raft log. */
export function hasStartedBefore({ nodeDir }: Pick<VolumeLayout, "nodeDir">): Promise<boolean> {
  return pathExists(join(nodeDir, "raft"));
}

/** Finds the official image's data directory: `data` up to version 17, and `MAJOR/docker` from 18 on. */
async function findOfficialDataDir({ home, major, mounts }: VolumeQuery): Promise<string> {
  const older = join(home, "data");
  if (mounts.includes(older)) return older;
  if (mounts.includes(home)) await refuseUnwritableDirectory(home);

  const current = join(home, major, "docker");
  const otherVersions = (await listNames(home)).filter((name) => /^\d+$/.test(name)).map((name) =>
    join(home, name, "docker")
  );
  // The first match wins. The last two cover a volume of the older layout that is now mounted at `home`.
  for (const directory of [current, ...otherVersions, older, home, join(home, INNER_DATA_DIR)]) {
    if (await mayHoldDatabase(directory)) return directory;
  }
  return current;
}

async function mayHoldDatabase(directory: string): Promise<boolean> {
  const hasVersionFile = await pathExists(join(directory, "PG_VERSION")).catch(nullIfSystemError);
  // An inaccessible directory counts, so that its permissions are reported instead of a new database being created.
  const isInaccessible = hasVersionFile === null;
  if (isInaccessible || hasVersionFile) return true;

  // PG_VERSION is also absent after an interrupted move, and while a major upgrade swaps the directories.
  return await pathExists(join(directory, STAGING_DIR)) || await pathExists(`${directory}.pgraft-former`);
}
