/**
 * Locates the data in a container's volume. The official PostgreSQL image has used two layouts, and both are
 * recognized. Most checks here prevent one accident: starting a new, empty database while the real one is elsewhere.
 *
 * @module
 */
import { dirname, join, resolve } from "node:path";
import {
  canWriteDirectory,
  listNames,
  nullIfSystemError,
  pathExists,
  readTextFileIfExists,
  syncPath,
} from "../../base/mod.ts";
import { RESTORED_FILE } from "../../server/members/restored.ts";
import { usageFailure } from "../framework/failure.ts";
import { compact } from "../framework/text.ts";
import { refuseContainer } from "./refuse.ts";

/** The data directory inside a volume that the official image used as the data directory itself. */
const INNER_DATA_DIR = "pgdata";
/** The staging directory of that move. */
const MOVING_DIR = "pgdata.moving";
const NODE_DIR = "pgraft";
/** The engine copies this file from the image into a new volume. */
const IMAGE_MARK = ".pgraft-image";
/** How many levels of a volume are searched for a database. */
const SEARCH_DEPTH = 3;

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
  const majors = [major, query.nextMajor].filter((version) => version !== "");
  const official = query.pgdata ? resolve(query.pgdata) : await findOfficialDataDir(query);
  // Of nested mounts, the innermost sorts last.
  const volume = mounts.filter((mount) => `${official}/`.startsWith(`${mount}/`)).toSorted().at(-1);
  if (volume === undefined) {
    refuseContainer(
      `${official} is on no volume, so the data would be deleted with the container`,
      `volumes: ["pgdata:${query.pgdata ? official : home}"]`,
    );
  }
  await refuseForeignDirectory(volume);
  await refuseForeignDirectory(official);

  // pgraft replaces a data directory by renaming it, which is impossible for a mount point.
  const dataDir = official === volume ? join(volume, INNER_DATA_DIR) : official;
  const directories = { nodeDir: join(volume, NODE_DIR), dataDir };
  const candidates = official === volume ? [volume, join(volume, MOVING_DIR), dataDir] : [dataDir];
  for (const directory of candidates) {
    const version = (await readTextFileIfExists(join(directory, "PG_VERSION")))?.trim();
    if (version === undefined) continue;
    if (!majors.includes(version)) {
      refuseContainer(
        `${directory} holds data of PostgreSQL ${version}, and this image has ${majors.join(" and ")}`,
        `image: pgraft:${version}`,
      );
    }
    if (directory === volume) await refuseUnmovable(volume, mounts);
    return { ...directories, major: version, database: directory === dataDir ? "in_place" : "at_top" };
  }

  // Skip the search on a volume that pgraft has used: an interrupted restore leaves a database beside the data directory.
  if (!await hasStartedBefore(directories) && !await pathExists(join(directories.nodeDir, RESTORED_FILE))) {
    await refuseOtherDatabase(volume, SEARCH_DEPTH);
    if (volume === home && !query.pgdata) await refuseAnonymousVolume(home);
  }
  return { ...directories, major, database: "none" };
}

/** Whether a node has run on this volume, and has created its Raft log. */
export function hasStartedBefore({ nodeDir }: Pick<VolumeLayout, "nodeDir">): Promise<boolean> {
  return pathExists(join(nodeDir, "raft"));
}

/** Refuses a volume that contains a mount point or a tablespace. Neither can move into the inner directory. */
async function refuseUnmovable(volume: string, mounts: readonly string[]): Promise<void> {
  const links = (await listNames(join(volume, "pg_tblspc"))).map((name) => join(volume, "pg_tblspc", name));
  // An entry that is not a symlink moves with the database.
  const tablespaces = await Promise.all(links.map((link) => Deno.readLink(link).catch(nullIfSystemError)));
  const inside = [...mounts, ...compact(tablespaces)].find((path) => path.startsWith(`${volume}/`));
  if (inside === undefined) return;
  throw usageFailure(
    `The database must move into ${join(volume, INNER_DATA_DIR)}, and ${inside} can't move with it: ` +
      `with your former image, put that mount or tablespace outside of ${volume}`,
  );
}

/** Searches for a database in an unexpected directory, which indicates a mistake in PGDATA or the mount point. */
async function refuseOtherDatabase(directory: string, depth: number): Promise<void> {
  // Skip regular files, and unreadable directories such as lost+found.
  const names = await listNames(directory).catch(nullIfSystemError) ?? [];
  if (names.includes("PG_VERSION")) {
    refuseContainer(`The volume's database is in ${directory}, where the image does not look`, `PGDATA: ${directory}`);
  }
  if (depth === 0) return;
  for (const name of names) await refuseOtherDatabase(join(directory, name), depth - 1);
}

/**
 * Refuses a volume whose data was left in an anonymous volume. Up to version 17, the official image mounts one over
 * `data`, even inside the user's volume.
 */
async function refuseAnonymousVolume(home: string): Promise<void> {
  const names = await listNames(home);
  if (!names.includes("data") || names.includes(IMAGE_MARK)) return;
  refuseContainer(
    "The former image kept the database in an unnamed volume, which docker volume ls lists",
    `volumes: ["THAT_VOLUME:${home}/data"]`,
  );
}

/** Finds the official image's data directory: `data` up to version 17, and `MAJOR/docker` from 18 on. */
async function findOfficialDataDir({ home, major, mounts }: VolumeQuery): Promise<string> {
  const older = join(home, "data");
  if (mounts.includes(older)) return older;
  if (mounts.includes(home)) await refuseForeignDirectory(home);

  const current = join(home, major, "docker");
  const others = (await listNames(home)).filter((name) => /^\d+$/.test(name)).map((name) => join(home, name, "docker"));
  // The last two are an older volume that is now mounted in the newer place.
  for (const directory of [current, ...others, older, home, join(home, INNER_DATA_DIR)]) {
    // An inaccessible directory may hold the database. The caller reports its permissions.
    const isData = await pathExists(join(directory, "PG_VERSION")).catch(nullIfSystemError) ?? true;
    // An upgrade renames the directory for a moment.
    if (isData || await pathExists(join(directory, MOVING_DIR)) || await pathExists(`${directory}.pgraft-former`)) {
      return directory;
    }
  }
  return current;
}

/** Refuses a directory that the container's user cannot write to. */
async function refuseForeignDirectory(directory: string): Promise<void> {
  if (canWriteDirectory(directory) || !await pathExists(directory)) return;
  const { uid, gid } = await Deno.stat(directory);
  const what = `The container runs as user ${Deno.uid()}, who can't write to ${directory}`;
  if (uid !== 0 && uid !== Deno.uid()) refuseContainer(what, `user: "${uid}:${gid}"`);
  throw usageFailure(`${what}; mount it writable, and run on the host:`, `chown ${Deno.uid()} DIRECTORY`);
}

/**
 * Refuses a database that was not shut down. Its server may still run in another container, whose processes this one
 * cannot see.
 */
export async function refuseUncleanDatabase({ dataDir, database }: VolumeLayout): Promise<void> {
  const directory = database === "at_top" ? dirname(dataDir) : dataDir;
  const reasons = {
    "postmaster.pid": "still runs or has crashed; start it with its former image, and stop it with docker stop",
    "standby.signal": "is a standby, or has lost its directory pgraft; use an empty volume, and the node is cloned",
  };
  for (const [name, reason] of Object.entries(reasons)) {
    if (!await pathExists(join(directory, name))) continue;
    throw usageFailure(`The database in ${directory} ${reason}`);
  }
}

/** Moves a database from the top of its volume into `dataDir`, without copying. It resumes after a crash. */
export async function moveDatabaseDown({ dataDir }: VolumeLayout): Promise<void> {
  const volume = dirname(dataDir);
  const moving = join(volume, MOVING_DIR);
  if (await pathExists(dataDir)) {
    refuseContainer(`${volume} holds a database, and ${dataDir} may hold another`, `PGDATA: ${dataDir}`);
  }

  await Deno.mkdir(moving, { recursive: true, mode: 0o700 });
  const names = (await listNames(volume)).filter((name) => ![MOVING_DIR, NODE_DIR, "lost+found"].includes(name));
  // PG_VERSION moves first: without it, no server starts on the remaining files.
  const order = names.toSorted((a, b) => Number(b === "PG_VERSION") - Number(a === "PG_VERSION"));
  for (const name of order) await Deno.rename(join(volume, name), join(moving, name));

  // All files must be durably in the staging directory before the last rename declares the move complete.
  await syncPath(moving);
  await syncPath(volume);
  await Deno.rename(moving, dataDir);
  await syncPath(volume);
}

/** Reads a file of the database, also while the database is half moved. */
export async function readDatabaseFile({ dataDir }: VolumeLayout, name: string): Promise<string | null> {
  const volume = dirname(dataDir);
  return await readTextFileIfExists(join(dataDir, name)) ??
    await readTextFileIfExists(join(volume, MOVING_DIR, name)) ?? await readTextFileIfExists(join(volume, name));
}
