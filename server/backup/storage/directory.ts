/**
 * A repository in a directory, typically an NFS mount that all nodes share. It defends against three hazards:
 *
 * - The file system may be unmounted, leaving an empty mount point. See {@linkcode MountGuard}.
 * - The mount may hang. Every call has a timeout, and no new call starts while one is stuck.
 * - Others may write to the directory. Symbolic links and named pipes must not redirect or block us.
 *
 * An object is first written to a temporary file, its "draft", and then linked into place. Readers therefore never see
 * a partial object.
 *
 * @module
 */
import { constants } from "node:fs";
import { type FileHandle, open, rmdir } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import {
  endOf,
  listNames,
  nullIf,
  nullIfMissing,
  nullIfSystemError,
  readFully,
  removeIfExists,
  syncPath,
  systemClock,
  withTimeout,
  writeNewFile,
} from "../../../base/mod.ts";
import { ArchiveDamage, type Bytes, type ObjectStore, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { directoryError, nullIfNotFound } from "./directory_errors.ts";
import { DRAFTS_FOLDER, isOldDraft, newDraftName } from "./drafts.ts";
import { MAX_NAMES, maxBytesOf, oversizedObject } from "./object_names.ts";

const TIMEOUT_MS = 60_000;
/** Captures `ID/wal` and `FOLDER` in a key such as `ID/wal/FOLDER/FILE`, and likewise for `base`. */
const WAL_OR_BACKUP_FOLDER = /^(.+\/(?:wal|base))\/([^/]+)\//;

/** The file system has not completed a call in time. */
class MountTimeout extends RepositoryUnavailable {
  constructor() {
    super("the file system is not responding");
  }
}

/** Opens a path for reading, without blocking on a named pipe. `Deno.open` takes no such flags. */
function openToRead(path: string, flags: number): Promise<FileHandle> {
  return open(path, constants.O_RDONLY | constants.O_NONBLOCK | flags);
}

/** Returns a path that refers to an open file even if its name is replaced. Only Linux has such paths. */
function pinnedPath(file: FileHandle, path: string): string {
  return Deno.build.os === "linux" ? `/proc/self/fd/${file.fd}` : path;
}

/**
 * Calls `run` with a path, ending in a slash, that is pinned to a folder of the repository. Without this, anyone who
 * can write to the repository could swap the folder for a link to the data directory, and have us delete that.
 */
async function inFolder<T>(root: string, folder: string, run: (path: string) => Promise<T>): Promise<T> {
  const path = resolve(await Deno.realPath(root), folder);
  await using handle = await openToRead(path, constants.O_DIRECTORY);
  const pinned = pinnedPath(handle, path);
  if (await Deno.realPath(pinned) !== path) throw new Error(`the path ${folder} contains a symbolic link`);
  return await run(`${pinned}/`);
}

/**
 * Prevents writes to an empty mount point. Given a name that is about to be created at the top of the repository, it
 * returns names of which at least one must already exist there. An empty list allows the write.
 */
type MountGuard = (name: string) => readonly string[];

/** Applies the guard to a new path. `folder` is held open, so it can't be unmounted between the check and the write. */
async function requireMounted(folder: string, path: string, guard: MountGuard): Promise<void> {
  const isTopLevel = dirname(path) === ".";
  if (!isTopLevel || path === DRAFTS_FOLDER) return;
  const expectedNames = guard(path);
  if (expectedNames.length === 0) return;

  try {
    await Promise.any(expectedNames.map((name) => Deno.lstat(folder + name)));
  } catch (error) {
    // None exists. The first system error tells the operator more than the aggregate.
    throw error instanceof AggregateError ? error.errors[0] : error;
  }
}

/** Creates a folder and its parents durably. Never creates the root, whose absence may mean that it is not mounted. */
async function ensureFolder(root: string, folder: string, guard: MountGuard): Promise<void> {
  if (folder === "." || await nullIfMissing(Deno.stat(join(root, folder)))) return;
  await ensureFolder(root, dirname(folder), guard);
  await inFolder(root, dirname(folder), async (parent) => {
    await requireMounted(parent, folder, guard);
    await Deno.mkdir(parent + basename(folder), { mode: 0o700 }).catch(nullIf(Deno.errors.AlreadyExists));
    await syncPath(parent);
  });
}

/** Publishes a draft atomically. Unlike a rename, a link never replaces an existing file. */
async function linkIfAbsent(draft: string, path: string): Promise<"created" | "exists"> {
  try {
    await Deno.link(draft, path);
    return "created";
  } catch (error) {
    if (error instanceof Deno.errors.AlreadyExists) return "exists";
    throw error;
  }
}

async function createFile(
  root: string,
  key: string,
  bytes: Uint8Array,
  guard: MountGuard,
): Promise<"created" | "exists"> {
  await ensureFolder(root, DRAFTS_FOLDER, guard);
  await ensureFolder(root, dirname(key), guard);
  return await inFolder(root, DRAFTS_FOLDER, (drafts) =>
    inFolder(root, dirname(key), async (folder) => {
      await requireMounted(folder, key, guard);
      const draft = drafts + newDraftName();
      try {
        await writeNewFile(draft, bytes);
        const result = await linkIfAbsent(draft, folder + basename(key));
        await syncPath(folder);
        return result;
      } finally {
        await removeIfExists(draft);
      }
    }));
}

/** Removes the drafts that crashed nodes have left behind. */
function removeOldDrafts(root: string): Promise<void> {
  return inFolder(root, DRAFTS_FOLDER, async (drafts) => {
    for (const name of await listNames(drafts)) {
      if (isOldDraft(name)) await removeIfExists(drafts + name);
    }
  });
}

async function readFile(root: string, key: string): Promise<Bytes> {
  const path = join(root, key);
  if (!(await Deno.lstat(path)).isFile) throw new Error(`${basename(path)} is not a regular file`);

  // The file may be replaced after that check. A link then fails to open, and a pipe has size 0, so it is not read.
  await using handle = await openToRead(path, constants.O_NOFOLLOW);
  const { size } = await handle.stat();
  if (size > maxBytesOf(key)) throw oversizedObject(key);

  const bytes = new Uint8Array(size);
  if (size === 0) return bytes;
  using file = await Deno.open(pinnedPath(handle, path));
  return bytes.subarray(0, await readFully(file, bytes));
}

async function removeFile(root: string, key: string): Promise<void> {
  await inFolder(root, dirname(key), (folder) => removeIfExists(folder + basename(key)));

  // Remove a WAL or backup folder along with its last file, or empty folders would accumulate. The error is ignored
  // because rmdir is expected to fail while other files remain.
  const [, parent, name] = WAL_OR_BACKUP_FOLDER.exec(key) ?? [];
  if (parent) await inFolder(root, parent, (folder) => rmdir(folder + name).catch(nullIfSystemError));
}

async function listFiles(path: string): Promise<string[]> {
  const names: string[] = [];
  for await (const { isFile, name } of Deno.readDir(path)) {
    if (isFile) names.push(name);
    if (names.length > MAX_NAMES) throw new Error("a directory contains too many objects");
  }
  return names.sort();
}

/**
 * Creates a store that keeps objects as files. The file system must support hard links, as NFS does.
 *
 * @param root An existing directory.
 * @param signal Ends the wait for all calls.
 */
export function createDirectoryStore(root: string, signal: AbortSignal, guard: MountGuard = () => []): ObjectStore {
  /** The calls that we no longer wait for, but that the file system has not completed. */
  let stuckCalls = 0;
  let cleaning: Promise<void> | null = null;

  async function withinTimeout<T>(run: () => Promise<T>): Promise<T> {
    // A call on a hung mount can't be cancelled, and occupies a thread that the node needs for its own files.
    if (stuckCalls > 0) throw new MountTimeout();
    const work = run();
    const result = await withTimeout(work, { clock: systemClock(), timeoutMs: TIMEOUT_MS, signal });
    if (result) return result.value;

    stuckCalls += 1;
    endOf(work).then(() => {
      stuckCalls -= 1;
    });
    throw new MountTimeout();
  }

  /** Runs a store operation with the timeout, and translates its errors for the operator. */
  async function call<T>(run: () => Promise<T>): Promise<T> {
    signal.throwIfAborted();
    try {
      return await withinTimeout(run);
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof ArchiveDamage) throw error;
      throw directoryError(root, error);
    }
  }

  return {
    create: (key, bytes) =>
      call(async () => {
        // This cleanup runs once, and its failure must not prevent uploads.
        cleaning ??= removeOldDrafts(root).catch(
          logAtDebug("Could not remove stale temporary files from the backup repository"),
        );
        await cleaning;
        return await createFile(root, key, bytes, guard);
      }),
    read: (key) => call(() => readFile(root, key).catch(nullIfNotFound)),
    async list(folder): Promise<string[]> {
      const names = await call(() => inFolder(root, folder, listFiles).catch(nullIfNotFound));
      return names ?? [];
    },
    async remove(key): Promise<void> {
      await call(() => removeFile(root, key).catch(nullIfNotFound));
    },
  };
}
