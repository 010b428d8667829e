/**
 * The file operations that pgraft performs as root.
 *
 * The database user could replace any path component that it can write with a symlink, and so make root read, write or
 * give away another file. Root therefore acts only on paths that {@linkcode resolveTrustedPath} has found to be out of
 * other users' reach.
 *
 * @module
 */
import { lchownSync } from "node:fs";
import { constants, open } from "node:fs/promises";
import { isAbsolute, join, resolve } from "node:path";
import {
  isOsError,
  listNames,
  nullIfMissing,
  type OsAccount,
  pathExists,
  syncPath,
  writeAll,
} from "../../../base/mod.ts";

/** More symlinks in one path count as a loop. */
const MAX_LINKS = 40;
const GROUP_WRITES = 0o020;
const OTHERS_WRITE = 0o002;
const STICKY = 0o1000;
export const ROOT_ONLY: TrustedOwners = { uids: [0], gids: [] };

/** The result of resolving a path through components that only trusted users can change. */
type PathResolution =
  | { readonly kind: "exists"; readonly path: string; readonly info: Deno.FileInfo }
  | {
    readonly kind: "missing";
    readonly path: string;
    /** The remaining components below the missing one. */
    readonly remaining: readonly string[];
  }
  /** An untrusted user can change this component. */
  | { readonly kind: "untrusted"; readonly path: string };

/** The users and groups that may change a path. */
export interface TrustedOwners {
  readonly uids: readonly number[];
  readonly gids: readonly number[];
}

/** Whether an untrusted user can change a file's content or a directory's entries. */
function isWritableByUntrusted({ uid, gid, mode, isDirectory }: Deno.FileInfo, trusted: TrustedOwners): boolean {
  // The owner can change the mode, so an untrusted owner decides before any permission bit.
  if (!isTrustedId(uid, trusted.uids)) return true;
  // The mode is always known on Unix.
  const bits = mode ?? 0;
  // In a sticky directory, other users cannot rename or remove an entry that they do not own.
  if (isDirectory && (bits & STICKY) !== 0) return false;
  if ((bits & OTHERS_WRITE) !== 0) return true;
  return (bits & GROUP_WRITES) !== 0 && !isTrustedId(gid, trusted.gids);
}

function isTrustedId(id: number | null, trustedIds: readonly number[]): boolean {
  return id !== null && trustedIds.includes(id);
}

/**
 * Resolves an absolute path, including symlinks, from the root down. Stops at the first component that is missing, or
 * that an untrusted user can change. Each directory is checked before its entries, so such a user cannot replace a
 * component that has passed.
 */
export async function resolveTrustedPath(path: string, trusted: TrustedOwners): Promise<PathResolution> {
  let current = "/";
  let remaining = componentsOf(path);
  let links = 0;
  while (links <= MAX_LINKS) {
    const info = await Deno.lstat(current);
    if (isWritableByUntrusted(info, trusted)) return { kind: "untrusted", path: current };
    const [name, ...rest] = remaining;
    if (name === undefined) return { kind: "exists", path: current, info };
    const next = join(current, name);
    const entry = await nullIfMissing(Deno.lstat(next));
    if (entry === null) return { kind: "missing", path: next, remaining: rest };
    // The owner of an entry can replace it, even in a sticky directory.
    if (!isTrustedId(entry.uid, trusted.uids)) return { kind: "untrusted", path: next };
    if (entry.isSymlink) {
      links += 1;
      const target = await Deno.readLink(next);
      if (isAbsolute(target)) current = "/";
      remaining = [...componentsOf(target), ...rest];
      continue;
    }
    current = next;
    remaining = rest;
  }
  throw new Error(`"${path}" contains a symbolic link loop: fix the links`);
}

function componentsOf(path: string): string[] {
  return path.split("/").filter((part) => part !== "" && part !== ".");
}

/**
 * As root, creates a directory and makes a user its owner. Does nothing if any user but root can change a part of the
 * path: the user must then create it without root's help.
 *
 * @returns Whether it was created.
 */
export async function createDirectoryFor(path: string, account: OsAccount): Promise<boolean> {
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind !== "missing") return false;
  let current = resolved.path;
  for (const name of resolved.remaining) {
    await Deno.mkdir(current, { mode: 0o755 });
    current = join(current, name);
  }

  await Deno.mkdir(current, { mode: 0o700 });
  chownToAccount(current, account);
  return true;
}

/**
 * As root, gives an empty directory, such as a new volume, to a user. Does nothing if the directory has content, or if
 * any user but root can change a part of the path.
 */
export async function chownEmptyDirectory(path: string, account: OsAccount): Promise<void> {
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind !== "exists" || !resolved.info.isDirectory) return;
  const entries = await Array.fromAsync(Deno.readDir(resolved.path));
  if (entries.some(({ name }) => name !== "lost+found")) return;
  chownToAccount(resolved.path, account);
}

/**
 * As root, changes the owner of a file without following a symlink.
 *
 * @param path The file, in a directory that only root can change.
 */
export function chownToAccount(path: string, { uid, gid }: OsAccount): void {
  lchownSync(path, uid, gid);
}

/** A file of a node's configuration directory. */
export interface NewConfigFile {
  readonly name: string;
  readonly text: string;
  readonly readers: "everybody" | "node";
}

/**
 * Creates a configuration directory if it is missing.
 *
 * @param path An absolute path.
 * @throws {Error} If this process is root, and another user can change the path.
 */
export async function createConfigDirectory(path: string): Promise<void> {
  if (Deno.uid() !== 0) return await Deno.mkdir(path, { recursive: true, mode: 0o755 });
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind === "exists") return;
  if (resolved.kind === "untrusted") {
    throw new Error(
      `Cannot write secrets as root because ${resolved.path} is writable by other users: choose another --dir, or run pgraft init as a non-root user`,
    );
  }

  let current = resolved.path;
  // The empty name stands for the first missing directory itself.
  for (const name of ["", ...resolved.remaining]) {
    current = join(current, name);
    await Deno.mkdir(current, { mode: 0o755 });
    // The node's user must be able to enter it, whatever root's umask is.
    await Deno.chmod(current, 0o755);
  }
}

/**
 * Creates files in order and syncs them. Follows no link, replaces nothing, and removes them again if one fails.
 *
 * @param account For root, the node's user, whose group may read the files. Else null.
 */
export async function createConfigFiles(
  directory: string,
  files: readonly NewConfigFile[],
  account: OsAccount | null,
): Promise<void> {
  await using undo = new AsyncDisposableStack();
  const privateMode = account ? 0o640 : 0o600;
  for (const { name, text, readers } of files) {
    const path = join(directory, name);
    using file = await Deno.open(path, { write: true, createNew: true, mode: 0o600 });
    undo.defer(() => Deno.remove(path));
    if (account) chownToAccount(path, { ...account, uid: 0 });
    await Deno.chmod(path, readers === "node" ? privateMode : 0o644);
    await writeAll(file, text);
    await file.sync();
  }

  await syncPath(directory);
  // All files are written, so cancel their removal.
  undo.move();
}

/**
 * Reads a configuration file as root. On a path that another user can change, root follows no link: it could lead to a
 * file of root's, and error messages would quote that file.
 */
export async function readTextAsRoot(path: string): Promise<string> {
  const absolute = resolve(path);
  const resolved = await resolveTrustedPath(absolute, ROOT_ONLY);
  if (resolved.kind !== "untrusted") return await Deno.readTextFile(absolute);

  // Throws NotFound for a missing file, as the plain read does.
  await Deno.lstat(absolute);
  // Without O_NONBLOCK, a FIFO at this path would block the call.
  const file = await open(absolute, constants.O_RDONLY | constants.O_NONBLOCK);
  try {
    // Checked on the open file, so that the path cannot change in between.
    const opened = await Deno.readLink(`/proc/self/fd/${file.fd}`);
    const info = await file.stat();
    const followedNoSymlink = opened === absolute;
    const hasNoOtherHardLink = info.nlink === 1;
    if (followedNoSymlink && info.isFile() && hasNoOtherHardLink) return await file.readFile("utf8");
  } finally {
    await file.close();
  }
  throw new Error(
    `${resolved.path} is writable by other users, so links in it are not followed as root: specify the real path of a regular file`,
  );
}

/** Moves the named files into a new subdirectory, and returns its path; null if none of them exists. */
export async function moveConfigFilesAside(directory: string, names: readonly string[]): Promise<string | null> {
  const entries = await listNames(directory);
  const existing = names.filter((name) => entries.includes(name));
  if (existing.length === 0) return null;
  const aside = join(directory, `aside-${Date.now()}`);
  await Deno.mkdir(aside, { mode: 0o700 });
  for (const name of existing) await Deno.rename(join(directory, name), join(aside, name));
  return aside;
}

/** Whether a path exists, or cannot be examined by this user. It opens no file, so root may call it on any path. */
export async function mayExist(path: string): Promise<boolean> {
  try {
    return await pathExists(path);
  } catch (error) {
    if (isOsError(error)) return true;
    throw error;
  }
}
