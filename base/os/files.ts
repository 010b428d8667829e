import { dirname } from "node:path";
import { readKernelFile } from "./cgroup.ts";
import { messageOf, nullIf } from "../errors.ts";
import { currentUserAndGroup } from "./processes.ts";
import { endOf } from "../scope.ts";

/** File descriptors reserved for Raft's log, the agent, backups and outgoing connections. */
const RESERVED_FILES = 512;
const MAX_API_FILES = 4096;
const MAX_PEER_FILES = 2048;
const MAX_BRIDGE_FILES = 512;

/** Awaits a file operation. Returns null if its path does not exist. */
export async function nullIfMissing<T>(operation: Promise<T>): Promise<T | null> {
  return await operation.catch(nullIf(Deno.errors.NotFound));
}

/** A path below a regular file does not exist either. */
const nullIfBelowFile = nullIf(Deno.errors.NotADirectory);

/** Returns whether there is something at the path. A broken link counts. */
export async function pathExists(path: string): Promise<boolean> {
  return await nullIfMissing(Deno.lstat(path)).catch(nullIfBelowFile) !== null;
}

/** Removes a file or tree if it exists. */
export async function removeIfThere(path: string): Promise<void> {
  await nullIfMissing(Deno.remove(path, { recursive: true })).catch(nullIfBelowFile);
}

/** Returns the sorted names in a directory, or none if it is missing. */
export async function listNames(path: string): Promise<string[]> {
  const entries = await nullIfMissing(Array.fromAsync(Deno.readDir(path)));
  return (entries ?? []).map(({ name }) => name).sort();
}

/** Calls fsync on a file or directory. */
export async function syncPath(path: string): Promise<void> {
  using file = await Deno.open(path);
  await file.sync();
}

/** Returns null if the file does not exist. */
export async function readTextFileIfExists(path: string): Promise<string | null> {
  return await nullIfMissing(Deno.readTextFile(path)).catch(nullIfBelowFile);
}

/** Writes the whole buffer. On a nearly full disk, a single `write()` may write only a part. */
export async function writeAll(file: Pick<Deno.FsFile, "write">, content: string | Uint8Array): Promise<void> {
  const data = typeof content === "string" ? new TextEncoder().encode(content) : content;
  for (let at = 0; at < data.length;) at += await file.write(data.subarray(at));
}

/** Reads until the buffer is full or the file ends. Returns the number of bytes. */
export async function readFully(file: Pick<Deno.FsFile, "read">, into: Uint8Array): Promise<number> {
  let length = 0;
  while (length < into.length) {
    const count = await file.read(into.subarray(length));
    if (count === null) break;
    length += count;
  }
  return length;
}

/** The last write of each file that is being written. Overlapping ones would rename each other's temporary file. */
const LAST_WRITES = new Map<string, Promise<void>>();

/**
 * Atomically replaces a file, with mode 0600, and syncs the file and its directory. Writes of one file run in order.
 *
 * @param draft The temporary file, in the same directory.
 */
export async function writePrivateFile(
  path: string,
  content: string | Uint8Array,
  draft = `${path}.new`,
): Promise<void> {
  const write = endOf(LAST_WRITES.get(path)).then(() => replaceFile(path, content, draft));
  LAST_WRITES.set(path, write);
  try {
    await write;
  } finally {
    if (LAST_WRITES.get(path) === write) LAST_WRITES.delete(path);
  }
}

/** Creates a file with mode 0600, and syncs it. Fails if the file exists. */
export async function writeNewFile(path: string, content: string | Uint8Array): Promise<void> {
  using file = await Deno.open(path, { write: true, createNew: true, mode: 0o600 });
  await writeAll(file, content);
  await file.sync();
}

async function replaceFile(path: string, content: string | Uint8Array, draft: string): Promise<void> {
  // A temporary file left by an earlier attempt could have another mode.
  await nullIfMissing(Deno.remove(draft));
  await writeNewFile(draft, content);
  await Deno.rename(draft, path);
  await syncPath(dirname(path));
}

/** Returns this process's limit of open files. Deno has raised it to the hard limit. */
export function openFileLimit(): number {
  return Number(/^Max open files +(\d+)/m.exec(readKernelFile("/proc/self/limits") ?? "")?.[1] ?? Infinity);
}

/** Divides the file descriptor limit, so that incoming connections can't starve the node itself. */
export function shareFiles(limit: number): Readonly<Record<"api" | "peers" | "bridge" | "router", number>> {
  const free = Math.max(limit - RESERVED_FILES, limit / 2);
  const share = (part: number, max: number): number => Math.min(Math.floor(free * part), max);
  const api = share(1 / 4, MAX_API_FILES);
  const peers = share(1 / 8, MAX_PEER_FILES);
  const bridge = share(1 / 8, MAX_BRIDGE_FILES);
  return { api, peers, bridge, router: Math.floor(free) - api - peers - bridge };
}

function canEnter(directory: string): boolean {
  try {
    Deno.statSync(`${directory}/.`);
    return true;
  } catch (error) {
    return !(error instanceof Deno.errors.PermissionDenied);
  }
}

/**
 * Explains how to make a file readable for this process's user and root only.
 *
 * @example Usage
 * ```ts
 * import { explainReadPermission } from "./files.ts";
 *
 * const words = explainReadPermission("/etc/hostname");
 * if (!words.includes("chmod 640 /etc/hostname")) throw new Error(words);
 * ```
 */
export function explainReadPermission(path: string): string {
  const { user, group } = currentUserAndGroup();
  const parents: string[] = [];
  for (let at = dirname(path); at !== dirname(at); at = dirname(at)) parents.unshift(at);
  const closed = parents.find((parent) => !canEnter(parent));
  return closed === undefined
    ? `${user} may not read it: chown root:${group} ${path} && chmod 640 ${path}`
    : `${user} may not enter ${closed}: chown root:${group} ${closed} && chmod 750 ${closed}, or put the file elsewhere`;
}

/** Explains why a file could not be read. */
export function whyUnreadable(path: string, error: unknown): string {
  return error instanceof Deno.errors.PermissionDenied ? explainReadPermission(path) : messageOf(error);
}
