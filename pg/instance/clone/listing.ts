/**
 * Decides which files of a data directory belong in a base backup. Like pg_basebackup, it omits what recovery discards
 * or rebuilds. The server keeps running, so any file may disappear while it is listed.
 *
 * Unlike pg_basebackup, it follows symbolic links, and the copy has a regular file or directory in their place. A link
 * that PostgreSQL uses is followed, or is an obstacle that fails the backup. Any other link is followed only to a file,
 * since a directory may hold anything, such as logs or the backups themselves. No privileges are gained by that: this
 * process runs as PostgreSQL's OS user.
 *
 * @module
 */
import { join, relative, resolve } from "node:path";
import { isOsError, nullIfMissing, nullIfSystemError, pathExists } from "../../../base/mod.ts";
import { dataMajor } from "../host/data_state.ts";
import { InstanceError } from "../host/errors.ts";
import { CONTROL_FILE } from "../host/layout.ts";
import { isWithin, realPathOf } from "../host/wal_disk.ts";

/** The top-level names under which PostgreSQL and its extensions keep data. `pg_log` is a common name for logs. */
const STORAGE = /^(?:base|global|PG_VERSION|pg_(?!log$)\w+)$/;
/** The top-level names of configuration, apart from what postgresql.conf includes. */
const CONFIGURATION = /\.conf$|^conf\.d$/;
const INCLUDE = /^\s*include(?:_dir|_if_exists)?[\s=]*'([^']+)'/gim;
/** pg_basebackup mistakes these links for files, without the warning that would hand a clone over to the agent. */
const BREAKS_BASE_BACKUP = "that pg_basebackup cannot copy, so its target must be moved into its place";
/** How many obstacles a walk records. */
const MAX_OBSTACLES = 10;

/** PostgreSQL's temporary files, pgraft's unfinished writes, and the relation cache, which is rebuilt at startup. */
const TEMPORARY = /^pgsql_tmp|\.pgraft-new$|^pg_internal\.init/;
/** A temporary relation. */
const TEMPORARY_RELATION = /^t\d+_\d+(?:_\w+)?(?:\.\d+)?$/;
/** The name of a relation file: `FILENODE[_FORK][.SEGMENT]`. It captures the filenode and the fork. */
export const RELATION = /^(\d+)(?:_(\w+))?(?:\.\d+)?$/;

/** Directories whose content belongs to the running server, or is copied in another way (pg_wal). */
const EXCLUDED_CONTENTS: ReadonlySet<string> = new Set([
  "pg_dynshmem",
  "pg_notify",
  "pg_replslot",
  "pg_serial",
  "pg_snapshots",
  "pg_stat_tmp",
  "pg_subtrans",
  "pg_wal/archive_status",
  "pg_wal/summaries",
]);

/** Files that belong to the running server or to another backup. */
const EXCLUDED_FILES: ReadonlySet<string> = new Set([
  "backup_label",
  "backup_label.old",
  "tablespace_map",
  "tablespace_map.old",
  "backup_manifest",
  "current_logfiles",
  "current_logfiles.tmp",
  "postgresql.auto.conf.tmp",
  "postmaster.opts",
  "postmaster.pid",
  "promote",
  "standby.signal",
  "recovery.signal",
]);

/** A file of a data directory, and how long it is. */
export interface BackupFile {
  /** Relative to the data directory. */
  readonly path: string;
  readonly bytes: number;
}

/** A tablespace outside of the data directory. */
export interface Tablespace {
  /** The symbolic link, relative to the data directory. */
  readonly path: string;
  /** The link's target. */
  readonly location: string;
}

/** The parts of a data directory that a backup includes. */
export interface BackupListing {
  /** Each directory precedes its subdirectories. */
  readonly directories: readonly string[];
  readonly tablespaces: readonly Tablespace[];
  /** `global/pg_control` is the last. */
  readonly files: readonly BackupFile[];
}

/** Something in a data directory that a backup needs, but cannot copy. */
export interface CopyObstacle {
  /** The absolute path. */
  readonly path: string;
  /** A clause, such as "it is a symbolic link whose target does not exist". */
  readonly reason: string;
}

/** What {@linkcode inspectEntries} has found. */
export interface FileInspection {
  readonly obstacles: readonly CopyObstacle[];
  /** The absolute path of a link to PostgreSQL's data, other than `pg_wal` or a tablespace; null if there is none. */
  readonly linkedStorage: string | null;
}

/** One directory of a walk. */
interface WalkedDirectory {
  readonly directory: string;
  /** The names of its files, including links to files. */
  readonly names: readonly string[];
}

/** One pass over the directories that belong in a backup. It reads no file's size, and follows links as described. */
class DataWalk {
  readonly tablespaces: Tablespace[] = [];
  readonly obstacles: CopyObstacle[] = [];
  linkedStorage: string | null = null;
  /** How many more directory entries may be read. Once it is negative, the walk is incomplete. */
  entriesLeft = Infinity;

  private constructor(
    private readonly dataDir: string,
    private readonly realDataDir: string,
    private readonly realSecretPaths: readonly string[],
    /** The top-level names of what postgresql.conf includes. */
    private readonly included: ReadonlySet<string>,
    private readonly versionDirName: RegExp,
  ) {}

  static async of(dataDir: string, secretPaths: readonly string[]): Promise<DataWalk> {
    // Two versions share a tablespace until an upgrade is finished. A partly restored directory may have no version yet.
    const majorPattern = await dataMajor(dataDir) ?? "\\d+";
    // The walk itself reports an unreadable file.
    const configuration = await Deno.readTextFile(join(dataDir, "postgresql.conf")).catch(nullIfSystemError) ?? "";
    const included = Array.from(
      configuration.matchAll(INCLUDE),
      ([, path = ""]) => topLevelName(relative(dataDir, resolve(dataDir, path))),
    );
    return new DataWalk(
      dataDir,
      await realPathOf(dataDir),
      await Promise.all(secretPaths.map(realPathOf)),
      new Set(included),
      new RegExp(`^PG_${majorPattern}_\\d+$`),
    );
  }

  /**
   * Yields a directory, and then its subdirectories.
   *
   * @param holders The real paths of the directories that hold the links which led here.
   */
  async *directories(directory = "", holders: readonly string[] = []): AsyncGenerator<WalkedDirectory> {
    const names: string[] = [];
    const subdirectories = new Map<string, readonly string[]>();
    for await (const entry of EXCLUDED_CONTENTS.has(directory) ? [] : this.#entriesOf(directory)) {
      const { name, isSymlink } = entry;
      if (TEMPORARY.test(name) || (directory === "" && EXCLUDED_FILES.has(name))) continue;
      // WAL is sent separately, from the backup's start LSN. The root of its disk may also have a lost+found.
      if (directory === "pg_wal" && !EXCLUDED_CONTENTS.has(join(directory, name))) continue;
      if (entry.isFile) {
        // PostgreSQL itself reports an unreadable relation. Not checking them keeps the walk cheap.
        if (RELATION.test(name) || await this.#isReadable(join(directory, name))) names.push(name);
        continue;
      }

      const path = join(directory, name);
      if (entry.isDirectory || (isSymlink && EXCLUDED_CONTENTS.has(path))) {
        subdirectories.set(path, holders);
      } else if (isSymlink) {
        const linkHolders = [...holders, await realPathOf(join(this.dataDir, directory))];
        if (directory === "pg_tblspc") {
          for (const own of await this.#enterTablespace(path)) subdirectories.set(own, linkHolders);
          continue;
        }
        const kind = await this.#follow(path, linkHolders);
        if (kind === "file") names.push(name);
        if (kind === "directory") subdirectories.set(path, linkHolders);
      }
      // Sockets, pipes and devices have no content to copy.
    }

    yield { directory, names };
    for (const [path, pathHolders] of subdirectories) yield* this.directories(path, pathHolders);
  }

  /** Records a tablespace, and returns this server's subdirectory of it. Nothing else in its location is copied. */
  async #enterTablespace(path: string): Promise<string[]> {
    const location = await nullIfMissing(Deno.readLink(join(this.dataDir, path)));
    if (location === null) return [];
    this.tablespaces.push({ path, location });
    const own = (await Array.fromAsync(this.#entriesOf(path))).filter(({ name }) => this.versionDirName.test(name));
    if (own.length === 0) await this.#report(path, `the tablespace is missing from "${location}"`);
    for (const { name, isSymlink } of own) {
      if (isSymlink) await this.#report(join(path, name), `it is a symbolic link ${BREAKS_BASE_BACKUP}`);
    }
    return own.filter(({ isDirectory }) => isDirectory).map(({ name }) => join(path, name));
  }

  /** Decides what a link is copied as; null if it is left out. */
  async #follow(path: string, holders: readonly string[]): Promise<"file" | "directory" | null> {
    const link = join(this.dataDir, path);
    const topLevel = topLevelName(path);
    const isStorage = STORAGE.test(topLevel);
    const isUsed = isStorage || CONFIGURATION.test(topLevel) || this.included.has(topLevel);
    const refuse = async (reason: string): Promise<null> => {
      if (isUsed) await this.#report(path, `it is a symbolic link ${reason}`);
      return null;
    };

    if (path === CONTROL_FILE) return await refuse(BREAKS_BASE_BACKUP);
    const info = await Deno.stat(link).catch(nullIfSystemError);
    if (info === null) return await refuse("whose target is missing or inaccessible");
    if (!info.isFile && !info.isDirectory) return await refuse("to a socket, pipe or device");
    if (info.isDirectory && !isUsed) return null;
    const target = await realPathOf(link);
    if (holders.some((holder) => isWithin(holder, target))) return await refuse("to a directory that contains it");
    if (this.#isSecret(target, isUsed)) return await refuse("to pgraft's secrets");
    if (!await canRead(link)) return await refuse("whose target is not readable");

    if (isStorage && path !== "pg_wal") this.linkedStorage ??= link;
    return info.isFile ? "file" : "directory";
  }

  /** Whether copying a link's target would reveal a secret. PostgreSQL's own files may be in the node's directory. */
  #isSecret(target: string, isUsed: boolean): boolean {
    if (isWithin(target, this.realDataDir)) return false;
    return this.realSecretPaths.some((secret) => isWithin(secret, target) || (!isUsed && isWithin(target, secret)));
  }

  /** Yields entries as they are read, so that a large directory does not block the event loop. */
  async *#entriesOf(directory: string): AsyncGenerator<Deno.DirEntry> {
    try {
      for await (const entry of Deno.readDir(join(this.dataDir, directory))) {
        this.entriesLeft -= 1;
        if (this.entriesLeft < 0) return;
        yield entry;
      }
    } catch (error) {
      if (!isOsError(error)) throw error;
      await this.#report(directory, "the directory is missing or not readable");
    }
  }

  async #isReadable(path: string): Promise<boolean> {
    if (await canRead(join(this.dataDir, path))) return true;
    await this.#report(path, "the file is not readable");
    return false;
  }

  /** Records an obstacle, unless the path was removed since its directory was read. */
  async #report(path: string, reason: string): Promise<void> {
    const absolute = join(this.dataDir, path);
    const isKnown = this.obstacles.some((obstacle) => obstacle.path === absolute);
    if (isKnown || this.obstacles.length >= MAX_OBSTACLES) return;
    const isRemoved = await pathExists(absolute).catch(nullIfSystemError) === false;
    if (!isRemoved) this.obstacles.push({ path: absolute, reason });
  }
}

function topLevelName(path: string): string {
  return path.split("/", 1).join("");
}

/** Opens the file or directory, because Deno's `access()` does not follow links. */
async function canRead(path: string): Promise<boolean> {
  using file = await Deno.open(path).catch(nullIfSystemError);
  return file !== null;
}

/** Inspects a data directory in the calling thread. `isComplete` is false if it has more than `maxEntries`. */
export async function inspectEntries(
  { path, secretPaths, maxEntries }: { path: string; secretPaths: readonly string[]; maxEntries: number },
): Promise<FileInspection & { readonly isComplete: boolean }> {
  const walk = await DataWalk.of(path, secretPaths);
  walk.entriesLeft = maxEntries;
  for await (const _ of walk.directories()) if (walk.entriesLeft < 0) break;
  return { obstacles: walk.obstacles, linkedStorage: walk.linkedStorage, isComplete: walk.entriesLeft >= 0 };
}

/** Says what is wrong with a path, and what to do. */
export function describeObstacle({ path, reason }: CopyObstacle): string {
  return `Cannot copy "${path}": ${reason}. ` +
    "Check its disk, target and permissions, or remove it if PostgreSQL does not need it";
}

/**
 * Lists the content of a backup, except WAL.
 *
 * @param secretPaths See `InstanceOptions`. Required for a listing whose files leave the host.
 * @throws {InstanceError} If something that belongs in the backup cannot be copied.
 */
export async function listBackup(dataDir: string, secretPaths: readonly string[] = []): Promise<BackupListing> {
  const walk = await DataWalk.of(dataDir, secretPaths);
  const listing = await listWalked(dataDir, walk);
  const [obstacle] = walk.obstacles;
  if (obstacle) throw new InstanceError("unreadable_data", describeObstacle(obstacle));
  return listing;
}

/** Lists the files that an unfinished restore has written so far. */
export async function listPartialRestore(dataDir: string): Promise<readonly BackupFile[]> {
  return (await listWalked(dataDir, await DataWalk.of(dataDir, []))).files;
}

/** A node runs this too, so no step between two awaits may do much for each file. */
async function listWalked(dataDir: string, walk: DataWalk): Promise<BackupListing> {
  const directories: string[] = [];
  const files: BackupFile[] = [];
  // pg_control is copied last, after all files that it may refer to.
  const last: BackupFile[] = [];
  for await (const { directory, names } of walk.directories()) {
    if (directory !== "") directories.push(directory);
    for (const name of namesToCopy(directory, names)) {
      const path = join(directory, name);
      // A file may have been dropped since its directory was read.
      const stat = await nullIfMissing(Deno.stat(join(dataDir, path)));
      if (stat) (path === CONTROL_FILE ? last : files).push({ path, bytes: stat.size });
    }
  }
  files.push(...last);
  return { directories, tablespaces: walk.tablespaces, files };
}

/** Lazily selects the files to copy: no temporary files, and only the init forks of unlogged relations. */
export function* namesToCopy(directory: string, names: readonly string[]): Generator<string> {
  const isDatabase = /\/\d+$/.test(directory);
  // A relation is unlogged if it has an init fork. These must be numbers: V8 interns each string that is looked up in a
  // set, and a million consecutive strings of digits collide in its string table for half a minute.
  const unlogged = new Set<number>();
  for (const name of names.filter((name) => isDatabase && name.includes("_init"))) {
    const [, filenode, fork] = RELATION.exec(name) ?? [];
    if (filenode !== undefined && fork === "init") unlogged.add(Number(filenode));
  }

  for (const name of names) {
    if (TEMPORARY.test(name) || (directory === "" && EXCLUDED_FILES.has(name))) continue;
    if (isDatabase && TEMPORARY_RELATION.test(name)) continue;
    const [, filenode, fork] = RELATION.exec(name) ?? [];
    const isUnlogged = filenode !== undefined && unlogged.has(Number(filenode));
    // Recovery recreates an unlogged relation from its init fork.
    if (!isUnlogged || fork === "init") yield name;
  }
}

/** The total size of the files. */
export function totalBytesOf(files: readonly BackupFile[]): number {
  return files.reduce((sum, { bytes }) => sum + bytes, 0);
}
