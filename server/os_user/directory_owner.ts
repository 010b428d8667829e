import { lchownSync } from "node:fs";
import { join } from "node:path";
import type { Account } from "../../base/mod.ts";
import { follow, isOpenToOthers, ROOT } from "./trusted_path.ts";

/** The entries of a node's directory that older versions created as root. The user already owns the rest. */
const ROOTS_PARTS = ["raft", "ha", "embedded", "founding.json"];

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
  account: Account,
): Promise<boolean> {
  const way = await follow(path, ROOT);
  if (way.kind !== "missing") return false;
  let at = way.path;
  for (const name of way.left) {
    await Deno.mkdir(at, { mode: 0o755 });
    at = join(at, name);
  }
  await Deno.mkdir(at, { mode: 0o700 });
  give(at, account);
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
export async function handOver(path: string, account: Account): Promise<void> {
  const way = await follow(path, ROOT);
  if (way.kind !== "there" || !way.info.isDirectory) return;
  const names = (await Array.fromAsync(Deno.readDir(way.path)))
    .map(({ name }) => name).filter((name) => name !== "lost+found");
  // This is not a node's directory: the setting is probably wrong.
  if (names.length > 0 && !names.includes("raft")) return;
  for (const name of ROOTS_PARTS) {
    if (names.includes(name)) await giveTree(join(way.path, name), account);
  }
  give(way.path, account);
}

async function giveTree(path: string, account: Account): Promise<void> {
  const info = await Deno.lstat(path);
  const { uid, isDirectory, isFile, nlink } = info;
  // An earlier, interrupted start has already transferred it.
  if (uid !== 0) return;
  const hasOtherName = isFile && (nlink ?? 1) > 1;
  if (hasOtherName || (!info.isSymlink && isOpenToOthers(info, ROOT))) {
    throw new Error(
      `"${path}" belongs to root, and others may have changed it: look at it, then chown -h ${account.name} it, or remove it`,
    );
  }
  if (isDirectory) {
    for await (const { name } of Deno.readDir(path)) {
      await giveTree(join(path, name), account);
    }
  }
  give(path, account);
}

/**
 * As root, changes the owner of a file without following a symlink.
 *
 * @param path The file, in a directory that only root can change.
 * @param account The user.
 */
export function give(path: string, { uid, gid }: Account): void {
  lchownSync(path, uid, gid);
}
