import { basename, dirname, join } from "node:path";
import {
  canChange,
  currentUserAndGroup,
  destroy,
  type Expendable,
  type HostPort,
  listNames,
  messageOf,
  nullIfMissing,
  pathExists,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../../base/mod.ts";
import type { NamedHbaRule } from "../../cluster/mod.ts";
import type { Binaries } from "./binaries.ts";
import { type ControlData, readCatalogVersion, readControl } from "./control_file.ts";
import { freeBytesAt, locationsOf, makePrivate, removeWithTablespaces, renameDurably, writeDurably } from "./disk.ts";
import { InstanceError, nativeCodeOf } from "./errors.ts";
import {
  type CommandOptions,
  killProcessesIn,
  MAX_OUTPUT_CHARS,
  passEnvironment,
  postgresPidsIn,
  runCommand,
  settleWithin,
  type SubprocessResult,
} from "./processes.ts";
import { clientEnvironment } from "./session_settings.ts";
import { linkTarget, WalDisk } from "./wal_disk.ts";

/** The kernel limits a socket path to 108 bytes, including the terminating zero. */
const MAX_SOCKET_PATH_BYTES = 106;
const LONGEST_SOCKET_NAME = ".s.PGSQL.65535.lock";
/** Where psql looks for a socket by default. */
export const PUBLIC_SOCKET_DIR = "/var/run/postgresql";
/** statfs blocks on a hung disk. */
const STATFS_TIMEOUT_MS = 2_000;
/** Backups and pg_rewind skip names with this prefix. */
export const PROBE_FILE = "pgsql_tmp_pgraft_probe";
const DISK_FAULT_CODES = ["EIO", "EROFS"];
/** In the data directory, so that clones and rewinds copy it with the data. */
const MARK_FILE = "pgraft_copy";
const LIST_TIMEOUT_MS = 30_000;
const INIT_FORK = "_init";
/** The page header has a WAL position and a checksum, which differ between equal pages. */
const PAGE_HEADER_BYTES = 24;
/** PostgreSQL's SEQ_MAGIC, in the last eight bytes of a sequence's page. */
const SEQUENCE_MAGIC = 0x1717;
const MAX_PAGE_BYTES = 32 * 1024;

export type InstanceLog = (
  level: "debug" | "info" | "warning" | "error",
  message: string,
  fields?: Readonly<Record<string, unknown>>,
) => void;

/** The settings of an instance. */
export interface InstanceOptions {
  /** A major upgrade replaces them while the server is stopped. */
  binaries: Binaries;
  readonly dataDir: string;
  /** A directory on a disk of its own, for the WAL. */
  readonly walDir?: string | null;
  /** pgraft's own directory for this instance; it is made if missing. */
  readonly runDir: string;
  /** Whether to add a socket in the system's directory, if this user may write there. */
  readonly hasPublicSocket?: boolean;
  readonly listen: HostPort;
  /** The role that pgraft works as, over the local socket. */
  readonly superuser: string;
  /** The group of the members' replication roles. */
  readonly replicationUser: string;
  /** Shown by PostgreSQL in the process list. */
  readonly clusterName: string;
  /** The paths of PEM files; replication then goes over TLS only. `ca` has signed the other members' certificates. */
  readonly tls?: TlsFiles | null;
  /** The rotation size and file count of the server log. */
  readonly serverLog?: { readonly maxBytes: number; readonly files: number };
  /** The names of further environment variables to pass to PostgreSQL's programs. */
  readonly passEnvironment?: readonly string[];
  /** The users' own parameters. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The users' own lines for pg_hba.conf, in order. */
  readonly hbaRules: readonly NamedHbaRule[];
  readonly log: InstanceLog;
}

/** The paths or the texts of a certificate, its key and a CA. */
export type TlsFiles = Readonly<Record<"cert" | "key" | "ca", string>>;

/** The state of a data directory, read without starting PostgreSQL. */
export type DataState =
  | { readonly kind: "empty" }
  | PresentData
  | {
    readonly kind: "unusable";
    /** Why, and what to do about it. */
    readonly reason: string;
    /** Set if the data is of another major version. */
    readonly isOtherVersion?: true;
    /** Set if a rewind was interrupted. */
    readonly isHalfRewound?: true;
    /** Set if it cannot be read, so that nothing is known about the data. */
    readonly isUnreadable?: true;
    /** Set if its WAL is missing. */
    readonly lacksWal?: true;
    /** Set if a clone must wait for the WAL disk. */
    readonly awaitsDisk?: true;
  };

/** A data directory that PostgreSQL can start from. */
export interface PresentData extends Omit<ControlData, "leastSettings" | "backupStartLsn"> {
  readonly kind: "present";
  /** The major version that wrote it. */
  readonly major: number;
}

/** An instance's data directory, with the copies beside it and the run directory. */
export class DataDir {
  /** Every socket directory, ours first. */
  readonly socketDirs: readonly string[];
  /** Where new data is made before it is renamed into place. */
  readonly staging: string;
  readonly walDisk: WalDisk;
  /** The write of `probeDisks` that is in flight. */
  #probing: Promise<string | null> | null = null;

  constructor(
    readonly options: InstanceOptions,
    /** As /proc shows it. */
    readonly path: string,
    readonly runDir: string,
    /** The directory of the server's own socket, which only its OS user can enter. */
    readonly socketDir: string,
  ) {
    this.socketDirs = options.hasPublicSocket && canChange(PUBLIC_SOCKET_DIR)
      ? [socketDir, PUBLIC_SOCKET_DIR]
      : [socketDir];
    this.staging = `${path}.pgraft-new`;
    this.walDisk = new WalDisk(path, options.walDir ?? null, options.log);
  }

  /** Makes the run directory and finds the real paths. */
  static async open(options: InstanceOptions): Promise<DataDir> {
    if (Deno.uid() === 0) {
      throw new InstanceError(
        "is_root",
        "Root runs no PostgreSQL, and touches nothing of it: its user could have prepared what is there",
      );
    }
    passEnvironment(options.passEnvironment ?? []);
    const path = await findDataDir(options.dataDir);
    await makePrivate(options.runDir);
    const runDir = await Deno.realPath(options.runDir);
    const fits = new TextEncoder().encode(join(runDir, LONGEST_SOCKET_NAME)).length <= MAX_SOCKET_PATH_BYTES;
    const data = new DataDir(options, path, runDir, fits ? runDir : await fallbackSocketDir(runDir));
    await data.walDisk.undoBrokenMove();
    return data;
  }

  /** The path of a file in the data directory. */
  file(name: string): string {
    return join(this.path, name);
  }

  /** Runs one of PostgreSQL's programs. */
  run(program: string, args: readonly string[], options: CommandOptions): Promise<SubprocessResult> {
    return runCommand(join(this.options.binaries.dir, program), args, {
      env: clientEnvironment(this.options.binaries.major, "member"),
      ...options,
    });
  }

  /** Reads pg_control; null if it is invalid. */
  async control(path = this.path): Promise<ControlData | null> {
    const control = await readControl(path);
    return control.ok ? control.value : null;
  }

  /**
   * The command line with which an archive recovery gets as far as a crash recovery would (R13): it has no target,
   * whatever the files say, and accepts a tablespace that is a directory in place of a link.
   */
  async recoverySettings(): Promise<Record<string, string>> {
    const tablespaces = await nullIfMissing(Array.fromAsync(Deno.readDir(this.file("pg_tblspc")))) ?? [];
    return {
      ...Object.fromEntries(["", "_lsn", "_name", "_time", "_xid"].map((kind) => [`recovery_target${kind}`, ""])),
      ...tablespaces.some(({ isDirectory }) => isDirectory) && { allow_in_place_tablespaces: "on" },
    };
  }

  /**
   * Says which part of a stopped server's data is not where it was; null if all is. Recovery would create the files of
   * a tablespace anew in the empty mount point, and its commits would be gone when the disk is back.
   */
  async whyNotMounted(): Promise<string | null> {
    const { path } = this;
    const realPath = await Deno.realPath(path);
    // Processes are found by their working directory (R23).
    if (realPath !== path) return `"${path}" has moved to "${realPath}": restart pgraft`;
    for (const oid of await listNames(this.file("pg_tblspc"))) {
      const location = await linkTarget(this.file(`pg_tblspc/${oid}`));
      if (location === null) continue;
      const version = await versionDirectory(this.path, this.options.binaries.major);
      if (await pathExists(this.file(`pg_tblspc/${oid}/${version}`))) continue;
      return `The tablespace in "${location}" is missing: ` +
        "mount its disk, or rebuild a standby with pgraft ctl nodes reinit. " +
        `To start without its data, create the directory "${join(location, version)}"`;
    }
    return null;
  }

  async inspect(): Promise<DataState> {
    const state = await inspectDataDir(this.path, this.options.binaries);
    const fault = state.kind === "unusable" && state.lacksWal ? await this.walDisk.findFault() : null;
    return fault === null ? state : { kind: "unusable", reason: fault, awaitsDisk: true };
  }

  /** Records the identity of this copy in the data directory (R3, R4). */
  async writeMark(mark: string): Promise<void> {
    await writeDurably(this.file(MARK_FILE), `${mark}\n`);
  }

  async readMark(): Promise<string | null> {
    return (await readTextFileIfExists(this.file(MARK_FILE)))?.trim() ?? null;
  }

  /** The free bytes on the data's disk, or on the WAL's if that has less; null on a timeout. */
  async diskFreeBytes({ withWal } = { withWal: true }): Promise<number | null> {
    const free = [freeBytesAt(this.path), withWal ? freeBytesAt(this.file("pg_wal")).catch(() => Infinity) : Infinity];
    const measured = await settleWithin(STATFS_TIMEOUT_MS, Promise.all(free));
    return measured && Math.min(...measured.value);
  }

  /**
   * Syncs a write to the data directory, to its WAL and to each tablespace. Resolves to the message of the first I/O or
   * read-only error, or to null. It does not resolve while a disk hangs.
   */
  probeDisks(): Promise<string | null> {
    // A hung write blocks a thread, so only one may be in flight.
    return this.#probing ??= this.#syncEachDisk().finally(() => this.#probing = null);
  }

  async #syncEachDisk(): Promise<string | null> {
    const faults: string[] = [];
    const onError = (error: unknown): void => {
      const message = `Could not write to a disk of "${this.path}": ${messageOf(error)}`;
      if (DISK_FAULT_CODES.includes(nativeCodeOf(error))) faults.push(message);
      else this.options.log("debug", message);
    };
    for (const file of [PROBE_FILE, `pg_wal/${PROBE_FILE}`]) await writeAndSync(this.file(file)).catch(onError);
    for (const name of await listNames(this.file("pg_tblspc")).catch(onError) ?? []) {
      // A file of ours would keep a tablespace from being dropped.
      const location = this.file(`pg_tblspc/${name}`);
      await Deno.utime(location, new Date(), new Date()).then(() => syncPath(location)).catch(onError);
    }
    return faults[0] ?? null;
  }

  listFilledUnlogged(): Promise<string[]> {
    return listFilledUnlogged(this.path, this.options.binaries.major);
  }

  /** Throws if any process runs in the data directory. */
  requireStopped(what: string): void {
    const { length } = postgresPidsIn(this.path);
    if (length > 0) {
      throw new InstanceError(
        "not_stopped",
        `PostgreSQL runs in "${this.path}" (${length} processes): stop it before the ${what}`,
      );
    }
  }

  /**
   * Runs `fill` in the staging directory, then renames that to the data directory, which must be empty. What a failed
   * run has left is removed, unless `canGoOn` says that the next one can use it.
   */
  async install<T>(fill: (staging: string) => Promise<T>, canGoOn?: () => Promise<boolean>): Promise<T> {
    const state = await this.inspect();
    if (state.kind !== "empty") {
      throw new InstanceError(
        "foreign_data",
        state.kind === "unusable"
          ? state.reason
          : `"${this.path}" holds the data of cluster ${state.systemId}: adopt it, or choose an empty directory`,
      );
    }
    // The first start moves the WAL there.
    await this.walDisk.requireUsable();
    if (!await canGoOn?.()) await this.clearStaging();
    try {
      const result = await fill(this.staging);
      await renameDurably(this.staging, this.path);
      return result;
    } finally {
      if (!await canGoOn?.()) await this.clearStaging();
    }
  }

  /** Removes the staging directory and kills any program that an earlier agent left in it. */
  async clearStaging(): Promise<void> {
    await killProcessesIn(this.staging);
    await this.removeCopy(this.staging, { kind: "scratch" });
  }

  /** Removes the data directory or a copy beside it. A copy leaves the tablespaces that the data directory uses. */
  async removeCopy(copy: string, reason: Expendable): Promise<void> {
    if (!await pathExists(copy)) return;
    await this.walDisk.remove(copy, reason);
    const kept = copy === this.path ? [] : await locationsOf(this.path);
    await removeWithTablespaces(copy, reason, kept, (message) => this.options.log("warning", message));
  }

  /**
   * Frees the data directory's name for a clone. An existing `.pgraft-old` predates a clone that never streamed, so it
   * is kept instead of that clone.
   */
  async setAside(reason: Expendable): Promise<void> {
    const { path } = this;
    if (await pathExists(`${path}.pgraft-old`)) await this.vacate(reason);
    else if (await pathExists(path)) await renameDurably(path, `${path}.pgraft-old`);
  }

  /** Deletes the data directory, or a copy beside it. It is renamed first, so that a crash leaves no half in its place. */
  async vacate(reason: Expendable, copy = this.path): Promise<void> {
    await this.clearDropped();
    if (!await pathExists(copy)) return;
    await destroy(`Deleting "${copy}"`, reason, () => renameDurably(copy, `${this.path}.pgraft-dropped`));
    await this.clearDropped();
  }

  /** Deletes the copy that `vacate()` has given up, which a crash may have left. */
  async clearDropped(): Promise<void> {
    await this.removeCopy(`${this.path}.pgraft-dropped`, { kind: "given_up" });
  }

  /** Removes the old data that a clone set aside. A copy that streams needs no unfinished clone either. */
  async dropOld(reason: Expendable): Promise<void> {
    if (reason.kind === "clone_streams") await this.clearStaging();
    await this.vacate(reason, `${this.path}.pgraft-old`);
    await this.walDisk.reportStrays();
  }

  /** Deletes the data directory, and what clones and rewinds have left beside it. */
  async removeData(reason: Expendable): Promise<void> {
    this.requireStopped("directory is deleted");
    await this.clearStaging();
    await this.dropOld(reason);
    for (const suffix of ["upgrade/new", "upgrade/copy", "upgrade", "former"]) {
      await this.removeCopy(`${this.path}.pgraft-${suffix}`, reason);
    }
    await this.removeCopy(this.path, reason);
    await removeIfThere(rewindMarker(this.path));
  }

  /** Renames the data directory together with its rewind marker, and returns its new path. */
  async moveAside(suffix: string): Promise<string> {
    this.requireStopped("directory is moved");
    const target = `${this.path}.${suffix}`;
    if (!/^[\w.-]+$/.test(suffix) || await pathExists(target)) {
      throw new InstanceError("bad_directory", `"${target}" exists or is no name: choose another suffix`);
    }
    await renameDurably(this.path, target);
    const marker = rewindMarker(this.path);
    if (await pathExists(marker)) await renameDurably(marker, rewindMarker(target));
    return target;
  }
}

/** Resolves the data directory. Its parent must be writable, because new data is staged there and renamed. */
async function findDataDir(path: string): Promise<string> {
  const parent = dirname(path);
  try {
    await Deno.mkdir(parent, { recursive: true });
  } catch (error) {
    if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
  }
  const problem = dataDirParentProblem(path);
  if (problem !== null) throw new InstanceError("bad_directory", problem);
  return await pathExists(path) ? await Deno.realPath(path) : join(await Deno.realPath(parent), basename(path));
}

/** Why a data directory could not be replaced by a rename; null if it could. */
export function dataDirParentProblem(dataDir: string): string | null {
  const parent = dirname(dataDir);
  if (canChange(parent)) return null;
  const { user } = currentUserAndGroup();
  return `"${dataDir}" is replaced as a whole when it is cloned, and ${user} can't make directories in "${parent}": ` +
    `chown ${user} "${parent}", or choose a directory in one that is ${user}'s`;
}

async function fallbackSocketDir(runDir: string): Promise<string> {
  const bytes = new TextEncoder().encode(runDir);
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  const path = `/tmp/pgraft-${hash.slice(0, 8).toHex()}`;
  try {
    await Deno.mkdir(path, { mode: 0o700 });
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  }
  // Any user can create files and links in /tmp. Accept only a private directory of our own, which others cannot
  // replace.
  const { isDirectory, uid, mode } = await Deno.lstat(path);
  if (isDirectory && uid === Deno.uid() && ((mode ?? 0) & 0o077) === 0) return path;
  throw new InstanceError(
    "bad_directory",
    `"${path}", needed since "${runDir}" is too long for a socket, was made by another user, or others can enter it: remove it, or choose a shorter directory`,
  );
}
async function writeAndSync(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true, create: true, mode: 0o600 });
  await file.write(Uint8Array.of(0));
  await file.syncData();
}

/** The name of this data's own directory in each tablespace. */
async function versionDirectory(dataDir: string, major: number): Promise<string> {
  return `PG_${major}_${await readCatalogVersion(dataDir)}`;
}

/**
 * The unlogged tables and sequences of a stopped server that a start in recovery would reset, as
 * `DATABASE_OID/FILENODE`.
 */
export async function listFilledUnlogged(dataDir: string, major: number): Promise<string[]> {
  // A tablespace's directory may also hold other copies, or a lost+found that only root can read.
  const version = await versionDirectory(dataDir, major);
  const spaces = (await listNames(join(dataDir, "pg_tblspc"))).map((oid) => join(dataDir, "pg_tblspc", oid, version));
  // Reading the name of every table's file would keep Raft's thread busy while writes are down.
  const args = ["-L", join(dataDir, "base"), ...spaces, "-name", `*${INIT_FORK}`];
  const found = await runCommand("find", args, { timeoutMs: LIST_TIMEOUT_MS });
  if (found.code !== 0 || found.stdout.length >= MAX_OUTPUT_CHARS) {
    throw new Error("The unlogged files were not listed");
  }
  const filled: string[] = [];
  for (const file of found.stdout.split("\n").filter((line) => line !== "")) {
    const path = file.slice(0, -INIT_FORK.length);
    if (await isFilled(path)) filled.push(path.split("/").slice(-2).join("/"));
  }
  return filled;
}

/** Recovery copies the init fork over a relation. A table's is empty, and an index has content only with its table. */
async function isFilled(path: string): Promise<boolean> {
  const { size } = await Deno.stat(path + INIT_FORK);
  if (size === 0) return (await Deno.stat(path)).size > 0;
  if (size > MAX_PAGE_BYTES) return false;
  const empty = await Deno.readFile(path + INIT_FORK);
  const magic = new DataView(empty.buffer).getUint32(size - 8, true);
  if (magic !== SEQUENCE_MAGIC) return false;
  const page = await Deno.readFile(path);
  // A promotion may leave a page of zeros.
  return page.some((byte) => byte !== 0) && page.some((byte, at) => at >= PAGE_HEADER_BYTES && byte !== empty[at]);
}
/** Makes the next start a standby (R25). */
export async function writeStandbySignal(dataDir: string): Promise<void> {
  const path = join(dataDir, "standby.signal");
  if (await pathExists(path)) return;
  await writeDurably(path, "");
}
/** The marker file that exists next to the data directory during a rewind. It holds the former pg_control (R29). */
export function rewindMarker(dataDir: string): string {
  return `${dataDir}.rewinding`;
}

function unusable(reason: string): DataState {
  return { kind: "unusable", reason };
}

/** Returns the major version that wrote a data directory. */
export async function dataMajor(dataDir: string): Promise<number | null> {
  try {
    const text = await readTextFileIfExists(join(dataDir, "PG_VERSION"));
    const major = parseInt(text ?? "", 10);
    return Number.isInteger(major) ? major : null;
  } catch (error) {
    if (error instanceof Deno.errors.PermissionDenied) return null;
    throw error;
  }
}

/** Returns the state of a data directory without starting PostgreSQL. */
export async function inspectDataDir(dataDir: string, binaries: Binaries): Promise<DataState> {
  try {
    // A fresh file system has lost+found in its root.
    if ((await listNames(dataDir)).every((name) => name === "lost+found")) return { kind: "empty" };
    const version = (await readTextFileIfExists(join(dataDir, "PG_VERSION")))?.trim();
    if (version === undefined) {
      return unusable(`"${dataDir}" holds files but no PostgreSQL data: choose an empty directory, or move them away`);
    }
    if (await pathExists(rewindMarker(dataDir))) {
      const reason = `A rewind of "${dataDir}" did not finish, so its data is part old, part new: clone it anew`;
      return { kind: "unusable", isHalfRewound: true, reason };
    }
    const major = parseInt(version, 10);
    if (major !== binaries.major) {
      return {
        kind: "unusable",
        isOtherVersion: true,
        reason:
          `"${dataDir}" was written by PostgreSQL ${version}, and "${binaries.dir}" is version ${binaries.version}: install PostgreSQL ${version} and write "version = ${version}" in [postgresql], or upgrade the data with pg_upgrade`,
      };
    }
    const control = await readControl(dataDir);
    if (!control.ok) {
      return unusable(
        `The pg_control of "${dataDir}" cannot be used, ${control.reason}: clone the directory anew, or restore a backup`,
      );
    }
    const wal = join(dataDir, "pg_wal");
    // The first look may fall between the two renames of a move.
    if (!await nullIfMissing(Deno.stat(wal)) && !await nullIfMissing(Deno.stat(wal))) {
      const target = await linkTarget(wal) ?? wal;
      const reason =
        `The WAL of "${dataDir}" is missing from "${target}": mount the disk that has it. Otherwise this node is cloned once another is the primary`;
      return { kind: "unusable", lacksWal: true, reason };
    }

    return { kind: "present", major, ...control.value };
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) {
      return unusable(
        `"${dataDir}" lacks global/pg_control, so it is half a data directory: move it away, or clone it anew`,
      );
    }
    if (!(error instanceof Deno.errors.PermissionDenied || error instanceof Deno.errors.NotADirectory)) throw error;
    const reason = `"${dataDir}" cannot be read: it must be a directory that this user may enter`;
    return { kind: "unusable", isUnreadable: true, reason };
  }
}
