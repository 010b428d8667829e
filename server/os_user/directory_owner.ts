import { lchownSync } from "node:fs";
import { join } from "node:path";
import type { OsAccount } from "../../base/mod.ts";
import { resolveTrustedPath, ROOT_ONLY } from "./trusted_path.ts";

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
 * As root, gives an empty directory, such as a new volume, to a user. Does nothing if the directory has content, or if
 * any user but root can change a part of the path.
 *
 * @param path The directory.
 * @param account The new owner.
 */
export async function chownEmptyDirectory(
  path: string,
  account: OsAccount,
): Promise<void> {
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind !== "there" || !resolved.info.isDirectory) return;
  const entries = await Array.fromAsync(Deno.readDir(resolved.path));
  if (entries.some(({ name }) => name !== "lost+found")) return;
  chownToAccount(resolved.path, account);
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
