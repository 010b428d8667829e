import { lchownSync } from "node:fs";
import { join } from "node:path";
import type { OsAccount } from "../../base/mod.ts";
import {
  isWritableByUntrusted,
  resolveTrustedPath,
  ROOT_ONLY,
} from "./trusted_path.ts";

/** The entries of a node's directory that older versions created as root. The user already owns the rest. */
const ROOT_OWNED_ENTRIES = ["raft", "ha", "embedded", "founding.json"];

/**
 * As root, creates a directory and makes a user its owner. Does nothing if any user but root can change a part of the
 * path: the user must then create it without root's help.
 *
 * @param path The directory.
 * @param account The new owner.
 * @returns Whether it was made.
 */
export async function makeDirectoryFor(
  path: string,
  account: OsAccount,
): Promise<boolean> {
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind !== "missing") return false;
  let at = resolved.path;
  for (const name of resolved.left) {
    await Deno.mkdir(at, { mode: 0o755 });
    at = join(at, name);
  }
  await Deno.mkdir(at, { mode: 0o700 });
  chownToAccount(at, account);
  return true;
}

/**
 * As root, transfers a node's directory to a user, if it is empty or an older version left it owned by root. Follows
 * no symlink in it and transfers nothing that another user could have placed. The directory itself comes last, so
 * that the user cannot change its content meanwhile.
 *
 * @param path The node's directory.
 * @param account The new owner.
 * @throws {Error} If another user may have changed an entry.
 */
export async function chownNodeDirectory(
  path: string,
  account: OsAccount,
): Promise<void> {
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind !== "there" || !resolved.info.isDirectory) return;
  const names = (await Array.fromAsync(Deno.readDir(resolved.path)))
    .map(({ name }) => name).filter((name) => name !== "lost+found");
  // This is not a node's directory: the setting is probably wrong.
  if (names.length > 0 && !names.includes("raft")) return;
  for (const name of ROOT_OWNED_ENTRIES) {
    if (names.includes(name)) {
      await chownTree(join(resolved.path, name), account);
    }
  }
  chownToAccount(resolved.path, account);
}

async function chownTree(path: string, account: OsAccount): Promise<void> {
  const info = await Deno.lstat(path);
  const { uid, isDirectory, isFile, nlink } = info;
  // An earlier, interrupted start has already transferred it.
  if (uid !== 0) return;
  const hasOtherName = isFile && (nlink ?? 1) > 1;
  if (
    hasOtherName || (!info.isSymlink && isWritableByUntrusted(info, ROOT_ONLY))
  ) {
    throw new Error(
      `"${path}" belongs to root, and others may have changed it: look at it, then chown -h ${account.name} it, or remove it`,
    );
  }
  if (isDirectory) {
    for await (const { name } of Deno.readDir(path)) {
      await chownTree(join(path, name), account);
    }
  }
  chownToAccount(path, account);
}

/**
 * As root, changes the owner of a file without following a symlink.
 *
 * @param path The file, in a directory that only root can change.
 * @param account The user.
 */
export function chownToAccount(path: string, { uid, gid }: OsAccount): void {
  lchownSync(path, uid, gid);
}
