import { type FileHandle, open, rmdir } from "node:fs/promises";
import { constants } from "node:fs";
import { basename, dirname, join, resolve } from "node:path";
import {
  commandWord,
  currentUserAndGroup,
  endOf,
  listNames,
  messageOf,
  nullIfMissing,
  nullIfSystemError,
  readFully,
  removeIfThere,
  syncPath,
  systemClock,
  withTimeout,
  writeNewFile,
} from "../../../base/mod.ts";
import { ArchiveDamage, type Bytes, type ObjectStore, RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { isOldDraft, MAX_NAMES, maxBytesOf, oversizedObject } from "./object_names.ts";

const TIMEOUT_MS = 60_000;
/** Objects are written here, and linked to their keys when they are whole. */
const DRAFTS = ".drafts";
const SLOWEST_BYTES_PER_MS = 64;
/** What a network file system gives while its server is away: ENOENT, EIO, ENOTCONN, ETIMEDOUT, EHOSTDOWN, ESTALE. */
const AWAY = /\(os error (2|5|107|110|112|116)\)/;

/** It never waits, as it would for ever at a named pipe. */
function openToRead(path: string, flags: number): Promise<FileHandle> {
  return open(path, constants.O_RDONLY | constants.O_NONBLOCK | flags).catch((error) => {
    // In the words of Deno's own calls, which are judged alike.
    const [, first = "", rest = ""] = /^\w+: (.)([^,]*)/.exec(error.message) ?? [];
    const message = `${first.toUpperCase()}${rest} (os error ${-error.errno})`;
    if (error.code === "ENOENT") throw new Deno.errors.NotFound(message);
    throw error.code === "EACCES" ? new Deno.errors.PermissionDenied(message) : new Error(message);
  });
}

/**
 * Runs a function with a path that leads to a folder of the target and nowhere else, even while somebody replaces that
 * folder. Whoever can write to the target could otherwise link it to the data directory, and have that deleted.
 */
async function inFolder<T>(root: string, folder: string, run: (path: string) => Promise<T>): Promise<T> {
  const path = resolve(await Deno.realPath(root), folder);
  const opened = await openToRead(path, constants.O_DIRECTORY);
  try {
    const held = Deno.build.os === "linux" ? `/proc/self/fd/${opened.fd}` : path;
    if (await Deno.realPath(held) !== path) throw new Error(`${folder} is behind a symbolic link`);
    return await run(`${held}/`);
  } finally {
    await opened.close();
  }
}

/** For a new name at the top of the target, the names of which one must be there already. Empty for none. */
type Neighbors = (name: string) => readonly string[];

/** `folder` is held open, so it can't be unmounted between this check and the write. */
async function requireNeighbor(folder: string, path: string, neighbors: Neighbors): Promise<void> {
  const names = dirname(path) === "." && path !== DRAFTS ? neighbors(path) : [];
  if (names.length === 0) return;
  await Promise.any(names.map((name) => Deno.lstat(folder + name))).catch(({ errors }) => Promise.reject(errors[0]));
}

/** Never makes the target itself: a missing one may be a file system that is not mounted. */
async function ensureFolder(root: string, folder: string, neighbors: Neighbors): Promise<void> {
  if (folder === "." || await nullIfMissing(Deno.stat(join(root, folder)))) return;
  await ensureFolder(root, dirname(folder), neighbors);
  await inFolder(root, dirname(folder), async (parent) => {
    await requireNeighbor(parent, folder, neighbors);
    await Deno.mkdir(parent + basename(folder), { mode: 0o700 }).catch((error) => {
      if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
    });
    await syncPath(parent);
  });
}

async function createFile(
  root: string,
  key: string,
  bytes: Uint8Array,
  neighbors: Neighbors,
): Promise<"created" | "exists"> {
  await ensureFolder(root, DRAFTS, neighbors);
  await ensureFolder(root, dirname(key), neighbors);
  return await inFolder(root, DRAFTS, (drafts) =>
    inFolder(root, dirname(key), async (folder) => {
      await requireNeighbor(folder, key, neighbors);
      const draft = `${drafts}${Date.now()}-${crypto.randomUUID()}`;
      try {
        await writeNewFile(draft, bytes);
        // Unlike a rename, a link never replaces a file.
        const result = await Deno.link(draft, folder + basename(key)).then(() => "created" as const, (error) =>
          error instanceof Deno.errors.AlreadyExists ? "exists" as const : Promise.reject(error));
        await syncPath(folder);
        return result;
      } finally {
        await removeIfThere(draft);
      }
    }));
}

/** Removes what nodes were writing when they died. */
function removeOldDrafts(root: string): Promise<void> {
  return inFolder(root, DRAFTS, async (drafts) => {
    for (const name of await listNames(drafts)) {
      if (isOldDraft(name)) await removeIfThere(drafts + name);
    }
  });
}

async function readFile(root: string, key: string): Promise<Bytes> {
  const path = join(root, key);
  if (!(await Deno.lstat(path)).isFile) throw new Error(`${basename(path)} is no regular file`);
  // Somebody may replace the file now. What is open can't change, and a pipe has no size.
  await using opened = await openToRead(path, constants.O_NOFOLLOW);
  const { size } = await opened.stat();
  if (size > maxBytesOf(key)) throw oversizedObject(key);
  const bytes = new Uint8Array(size);
  if (size === 0) return bytes;
  using file = await Deno.open(Deno.build.os === "linux" ? `/proc/self/fd/${opened.fd}` : path);
  return bytes.subarray(0, await readFully(file, bytes));
}

async function removeFile(root: string, key: string): Promise<void> {
  await inFolder(root, dirname(key), (folder) => removeIfThere(folder + basename(key)));
  // The folders of expired WAL and backups would otherwise accumulate. This fails unless the folder is empty.
  const [, parent, name] = /^(.+\/(?:wal|base))\/([^/]+)\//.exec(key) ?? [];
  if (parent) await inFolder(root, parent, (folder) => rmdir(folder + name).catch(nullIfSystemError));
}

async function listFiles(path: string): Promise<string[]> {
  const names: string[] = [];
  for await (const { isFile, name } of Deno.readDir(path)) {
    if (isFile && names.push(name) > MAX_NAMES) throw new Error("a folder has too many objects");
  }
  return names.sort();
}

function adviceFor(error: unknown, root: string): string {
  const { user } = currentUserAndGroup();
  if (error instanceof Deno.errors.PermissionDenied) {
    return `let the user ${user} read and write it, with one user ID on all members`;
  }
  return error instanceof Deno.errors.NotFound
    ? `mount it, or make it with sudo install -d -o ${user} ${commandWord(root)}`
    : "check its file system";
}

/**
 * Keeps objects as files. The file system must have hard links, as NFS does.
 *
 * @param root An existing directory.
 * @param signal Ends the wait for all calls.
 */
export function createDirectoryStore(root: string, signal: AbortSignal, neighbors: Neighbors = () => []): ObjectStore {
  // A call on a hung mount holds a thread, and the node's own files need the same threads.
  let overdue = 0;
  let cleaning: Promise<void> | null = null;
  const call = async <T>(run: () => Promise<T>): Promise<T> => {
    signal.throwIfAborted();
    try {
      if (overdue === 0) {
        const work = run();
        const result = await withTimeout(work, { clock: systemClock(), timeoutMs: TIMEOUT_MS, signal });
        if (result) return result.value;
        overdue += 1;
        endOf(work).then(() => overdue -= 1);
      }
      throw new RepositoryUnavailable("it does not answer");
    } catch (error) {
      signal.throwIfAborted();
      if (error instanceof ArchiveDamage) throw error;
      // The rest names a draft, and would make each failure look new.
      const [why] = messageOf(error).split(" (os error");
      throw new (error instanceof RepositoryUnavailable || AWAY.test(messageOf(error)) ? RepositoryUnavailable : Error)(
        `The directory ${root} can't be used (${why}): ${adviceFor(error, root)}`,
        { cause: error },
      );
    }
  };
  return {
    create: (key, bytes) =>
      call(async () => {
        await (cleaning ??= removeOldDrafts(root).catch(logAtDebug("Old drafts were not removed from the target")));
        return await createFile(root, key, bytes, neighbors);
      }),
    read: (key) => call(() => nullIfMissing(readFile(root, key))),
    list: (folder) => call(async () => await nullIfMissing(inFolder(root, folder, listFiles)) ?? []),
    remove: (key) => call(async () => void await nullIfMissing(removeFile(root, key))),
  };
}

/** Returns how long the slowest supported link needs for so many bytes. */
export function slowestTransferMs(sizeBytes: number): number {
  return Math.ceil(sizeBytes / SLOWEST_BYTES_PER_MS);
}
