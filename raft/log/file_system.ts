/**
 * The file operations that the log store needs, and their implementation on Deno. The interface lets tests substitute a
 * file system that loses unsynced data, tears writes or runs out of space.
 *
 * @module
 */
import { dirname } from "node:path";
import { nullIfMissing, readFully, syncPath, writeAll } from "../../base/mod.ts";
import { DiskFullError } from "../errors.ts";

const NO_SPACE_CODES: readonly unknown[] = ["ENOSPC", "EDQUOT"];
/**
 * Writes up to this size are synchronous: a copy to the page cache takes microseconds, a hand-off to another thread
 * about a hundred. Only the following sync must stay off the event loop.
 */
const MAX_BLOCKING_WRITE_BYTES = 128 * 1024;

/** One open file. */
export interface StoreFile {
  size(): Promise<number>;
  /** Reads from `offset` until `into` is full or the file ends. Returns the number of bytes. */
  read(offset: number, into: Uint8Array): Promise<number>;
  /**
   * Writes all of `data` at `offset`; the file grows as needed.
   *
   * @throws {DiskFullError} When there is no space for it; a part may be written.
   */
  write(offset: number, data: Uint8Array): Promise<void>;
  /** Makes content and size durable (fdatasync) without blocking the event loop. */
  syncData(): Promise<void>;
  close(): void;
}

/** A held lock. */
export interface FileLock {
  release(): void;
}

/** One directory: the store's whole interface to the operating system. Calls on one file never overlap. */
export interface FileSystem {
  /** Creates the directory durably, if it is missing. */
  prepare(): Promise<void>;
  /** Takes an exclusive lock without waiting; null if it is already held. It is released when the process exits. */
  lock(name: string): Promise<FileLock | null>;
  /** Returns the names of the files. */
  list(): Promise<string[]>;
  /** Opens an existing file for reading and writing. */
  open(name: string): Promise<StoreFile>;
  /**
   * Creates a file, and fails if it exists. Its name is durable only after `syncDirectory`.
   *
   * @throws {DiskFullError} When there is no space for it.
   */
  create(name: string): Promise<StoreFile>;
  /** Renames a file; one that has the new name is replaced. */
  rename(from: string, to: string): Promise<void>;
  remove(name: string): Promise<void>;
  /** Makes the creations, renames and removals so far durable. */
  syncDirectory(): Promise<void>;
}

/** Reads a whole file. */
export async function readStoreFile(files: FileSystem, name: string): Promise<Uint8Array> {
  const file = await files.open(name);
  try {
    const bytes = new Uint8Array(await file.size());
    const count = await file.read(0, bytes);
    return bytes.subarray(0, count);
  } finally {
    file.close();
  }
}

/** Converts an out-of-space error into a {@linkcode DiskFullError}, and returns any other error unchanged. */
function asDiskFull(error: unknown, name: string): unknown {
  if (!(error instanceof Error) || !("code" in error)) return error;
  if (!NO_SPACE_CODES.includes(error.code)) return error;
  return new DiskFullError(`file "${name}"`, { cause: error });
}

/** Awaits an operation on the file `name`, and converts its error with {@linkcode asDiskFull}. */
async function mapDiskFull<T>(name: string, operation: Promise<T>): Promise<T> {
  try {
    return await operation;
  } catch (error) {
    throw asDiskFull(error, name);
  }
}

function writeAllSync(file: Deno.FsFile, data: Uint8Array): void {
  let count = file.writeSync(data);
  while (count < data.length) count += file.writeSync(data.subarray(count));
}

/** Differs from every offset, and so forces a seek. */
const UNKNOWN_POSITION = -1;

/** Provides reads and writes at an offset on top of Deno's file cursor, which is why calls must not overlap. */
function denoFile(file: Deno.FsFile, name: string): StoreFile {
  // Appends are sequential, so most writes need no seek. A seek or a write that fails may leave the file anywhere, so
  // the position is unknown until it has succeeded, and the call after a failure seeks.
  let position = 0;
  async function moveTo(offset: number): Promise<void> {
    if (offset === position) return;
    position = UNKNOWN_POSITION;
    position = await file.seek(offset, Deno.SeekMode.Start);
  }
  return {
    size: async () => (await file.stat()).size,
    read: async (offset, into) => {
      await moveTo(offset);
      position = UNKNOWN_POSITION;
      const count = await readFully(file, into);
      position = offset + count;
      return count;
    },
    write: async (offset, data) => {
      await moveTo(offset);
      position = UNKNOWN_POSITION;
      try {
        if (data.length <= MAX_BLOCKING_WRITE_BYTES) writeAllSync(file, data);
        else await writeAll(file, data);
      } catch (error) {
        throw asDiskFull(error, name);
      }
      position = offset + data.length;
    },
    syncData: () => file.syncData(),
    close: () => file.close(),
  };
}

async function isDirectory(path: string): Promise<boolean> {
  return (await nullIfMissing(Deno.stat(path)))?.isDirectory ?? false;
}

/** Creates a directory and its missing parents. Each parent is synced, so that the new entry survives a crash. */
async function makeDirectory(path: string): Promise<void> {
  if (await isDirectory(path)) return;
  const parent = dirname(path);
  if (parent !== path) await makeDirectory(parent);
  await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  await syncPath(parent);
}

/** Takes an exclusive advisory lock, which lasts until the file is closed. Returns null if it is already held. */
async function tryLock(path: string): Promise<FileLock | null> {
  const file = await Deno.open(path, { create: true, write: true, mode: 0o600 });
  let isLocked = false;
  try {
    isLocked = await file.tryLock(true);
  } finally {
    if (!isLocked) file.close();
  }
  return isLocked ? { release: () => file.close() } : null;
}

/** Creates a {@linkcode FileSystem} for a local directory, which need not exist. */
export function denoFileSystem(path: string): FileSystem {
  const pathOf = (name: string): string => `${path}/${name}`;
  return {
    prepare: () => makeDirectory(path),
    lock: (name) => tryLock(pathOf(name)),
    list: async () => {
      const entries = await Array.fromAsync(Deno.readDir(path));
      return entries.filter(({ isFile }) => isFile).map(({ name }) => name);
    },
    open: async (name) => denoFile(await Deno.open(pathOf(name), { read: true, write: true }), name),
    create: async (name) => {
      const options = { read: true, write: true, createNew: true, mode: 0o600 };
      return denoFile(await mapDiskFull(name, Deno.open(pathOf(name), options)), name);
    },
    rename: (from, to) => mapDiskFull(to, Deno.rename(pathOf(from), pathOf(to))),
    remove: (name) => Deno.remove(pathOf(name)),
    syncDirectory: () => syncPath(path),
  };
}
