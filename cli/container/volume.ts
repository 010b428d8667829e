import { dirname, join, resolve } from "node:path";
import { canChange, listNames, pathExists, readTextFileIfExists, syncPath } from "../../base/mod.ts";
import { ownedReason } from "../../pg/instance/mod.ts";
import { RESTORED_FILE } from "../../server/members/restored.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";

/** The data directory inside a volume that the official image used as the data directory itself. */
const INNER_DATA_DIR = "pgdata";
/** The staging directory of that move. */
const MOVING_DIR = "pgdata.moving";
const NODE_DIR = "pgraft";
/** The engine copies this file from the image into a new volume. */
const IMAGE_MARK = ".pgraft-image";
/** How many levels of a volume are searched for a database. */
const SEARCH_DEPTH = 3;
/** The official image's locale. Text sorts the same in both images. */
const DEFAULT_LOCALE = "en_US.utf8";
/** pgraft always turns checksums on, and writes pg_hba.conf itself. */
const NEEDLESS_INITDB_OPTION = /^--(?:data-checksums$|auth|encoding=utf-?8$|locale=|no-locale$)/i;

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
  const majors = [major, query.nextMajor].filter((one) => one !== "");
  const official = query.pgdata ? resolve(query.pgdata) : await findOfficialDataDir(query);
  const volume = mounts.filter((mount) => `${official}/`.startsWith(`${mount}/`)).toSorted().at(-1);
  if (volume === undefined) {
    refuseContainer(
      `${official} is on no volume, so the data would be deleted with the container`,
      `volumes: ["pgdata:${query.pgdata ? official : home}"]`,
    );
  }
  await refuseOthersDirectory(volume);
  await refuseOthersDirectory(official);
  // pgraft replaces a data directory by renaming it, which is impossible for a mount point.
  const dataDir = official === volume ? join(volume, INNER_DATA_DIR) : official;
  const places = { nodeDir: join(volume, NODE_DIR), dataDir };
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
    return { ...places, major: version, database: directory === dataDir ? "in_place" : "at_top" };
  }
  // An interrupted restore has left a database beside the data directory.
  if (!await pathExists(join(places.nodeDir, "raft")) && !await pathExists(join(places.nodeDir, RESTORED_FILE))) {
    await refuseOtherDatabase(volume, SEARCH_DEPTH);
    if (volume === home && !query.pgdata) await refuseAnonymousVolume(home);
  }
  return { ...places, major, database: "none" };
}

/** A mount point can't move into the inner directory, and the link to a tablespace would be left pointing nowhere. */
async function refuseUnmovable(volume: string, mounts: readonly string[]): Promise<void> {
  const links = (await listNames(join(volume, "pg_tblspc"))).map((name) => join(volume, "pg_tblspc", name));
  const tablespaces = await Promise.all(links.map((link) => Deno.readLink(link).catch(() => "")));
  const inside = [...mounts, ...tablespaces].find((path) => path.startsWith(`${volume}/`));
  if (inside === undefined) return;
  throw usageFailure(
    `The database must move into ${join(volume, INNER_DATA_DIR)}, and ${inside} can't move with it: ` +
      `with your former image, put that mount or tablespace outside of ${volume}`,
  );
}

/** After a mistake in PGDATA or the mount point, a new empty database must not serve the real one's clients. */
async function refuseOtherDatabase(directory: string, depth: number): Promise<void> {
  const names = await listNames(directory).catch((): string[] => []);
  if (names.includes("PG_VERSION")) {
    refuseContainer(`The volume's database is in ${directory}, where the image does not look`, `PGDATA: ${directory}`);
  }
  if (depth === 0) return;
  for (const name of names) await refuseOtherDatabase(join(directory, name), depth - 1);
}

/** Up to version 17, the official image mounts an unnamed volume over `data`, also inside the user's volume. */
async function refuseAnonymousVolume(home: string): Promise<void> {
  const names = await listNames(home);
  if (!names.includes("data") || names.includes(IMAGE_MARK)) return;
  refuseContainer(
    "The former image kept the database in an unnamed volume, which docker volume ls lists",
    `volumes: ["THAT_VOLUME:${home}/data"]`,
  );
}

/** Up to version 17 the official image uses `data`, and from 18 on `MAJOR/docker`. */
async function findOfficialDataDir({ home, major, mounts }: VolumeQuery): Promise<string> {
  const older = join(home, "data");
  if (mounts.includes(older)) return older;
  if (mounts.includes(home)) await refuseOthersDirectory(home);
  const own = join(home, major, "docker");
  const others = (await listNames(home)).filter((name) => /^\d+$/.test(name)).map((name) => join(home, name, "docker"));
  // The last two are an older volume that is now mounted in the newer place.
  for (const directory of [own, ...others, older, home, join(home, INNER_DATA_DIR)]) {
    const isData = await pathExists(join(directory, "PG_VERSION")).catch(() => true);
    // An upgrade renames the directory for a moment.
    if (isData || await pathExists(join(directory, MOVING_DIR)) || await pathExists(`${directory}.pgraft-former`)) {
      return directory;
    }
  }
  return own;
}

async function refuseOthersDirectory(directory: string): Promise<void> {
  if (canChange(directory) || !await pathExists(directory)) return;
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

/** Refuses to start the container. */
export function refuseContainer(what: string, line: string): never {
  throw usageFailure(`${what}; write a line such as:`, line);
}

/** The address ranges of containers and pods. */
const PRIVATE_NETWORKS = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7"];
const SHORT_INITDB_OPTIONS: Readonly<Record<string, string>> = {
  "-A": "--auth",
  "-E": "--encoding",
  "-k": "--data-checksums",
  "-T": "--text-search-config",
};

/** Returns the superuser's name. */
export function containerSuperuser(env: Environment): string {
  return env["POSTGRES_USER"] || "postgres";
}

/** Translates the variables with which the official image creates a database. */
export function newDatabaseSettings(env: Environment): Record<string, string> {
  if (!env["POSTGRES_PASSWORD"] && env["POSTGRES_HOST_AUTH_METHOD"] !== "trust") {
    refuseContainer(
      "The volume has no database yet, and the superuser needs a password",
      "POSTGRES_PASSWORD: a-long-password",
    );
  }
  const options = splitInitdbArguments(env["POSTGRES_INITDB_ARGS"] ?? "");
  const locale = options.includes("--no-locale")
    ? "C"
    : options.find((option) => option.startsWith("--locale="))?.split("=")[1];
  const database = env["POSTGRES_DB"] || containerSuperuser(env);
  return {
    "postgresql.initdb_locale": locale || env["LANG"] || DEFAULT_LOCALE,
    "postgresql.initdb_options": options.filter((option) => !NEEDLESS_INITDB_OPTION.test(option)).join(" "),
    "postgresql.first_database": database === "postgres" ? "" : database,
  };
}

/** Writes each option as `--name` or `--name=value`. */
function splitInitdbArguments(text: string): string[] {
  const options = text.replaceAll(/["']/g, "").trim().split(/\s+(?=-)/);
  return options.filter((option) => option !== "").map((option) => {
    const [, name = option, value = ""] = /^(--[\w-]+|-\w)[=\s]*(.*)$/.exec(option) ?? [];
    const long = SHORT_INITDB_OPTIONS[name] ?? name;
    return value === "" ? long : `${long}=${value}`;
  });
}

/** Translates the arguments of `postgres -c name=value`. */
export function serverArgumentSettings(args: readonly string[]): Record<string, string> {
  return Object.fromEntries(
    args.filter((word) => word !== "-c").map((word) => {
      const [, name, value = ""] = /^(?:-c\s*|--)?(\w[\w.-]*)=(.*)$/.exec(word) ?? [];
      if (name === undefined) {
        refuseContainer(
          `The image takes only parameters as arguments, and ${word} is none`,
          "command: postgres -c max_connections=200",
        );
      }
      const parameter = name.replaceAll("-", "_");
      const reason = ownedReason(parameter);
      if (reason !== null) throw usageFailure(`The command sets ${parameter}, which pgraft owns: ${reason}; remove it`);
      return [`postgresql.parameters.${parameter}`, value];
    }),
  );
}

/** Lists the pg_hba rules of a new cluster. */
export function containerHbaSettings(env: Environment, formerFile: string | null): Record<string, string> {
  const method = env["POSTGRES_HOST_AUTH_METHOD"] || "scram-sha-256";
  const text = formerFile ?? `local all all trust\nhost all all all ${method}`;
  const lines = text.replaceAll("\\\n", "").split("\n").map((line) => line.trim());
  const rules = lines.filter((line) => /^[^#]/.test(line)).flatMap((rule) => {
    const [, method] = /^host\s+all\s+all\s+all\s+(.+)/.exec(rule) ?? [];
    if (method === undefined) return [rule];
    // Applications of the official image log in as the superuser, whom the router admits only by name and address.
    const user = `"${containerSuperuser(env)}"`;
    return [...PRIVATE_NETWORKS.map((network) => `host all ${user} ${network} ${method}`), rule];
  });
  return Object.fromEntries(rules.map((rule, at) => [`postgresql.hba.image_${at + 1}`, rule]));
}
