import { join } from "node:path";
import { type OsAccount, syncPath, writeAll } from "../../base/mod.ts";
import { chownToAccount } from "./directory_owner.ts";
import { resolveTrustedPath, ROOT_ONLY } from "./trusted_path.ts";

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
export async function makeConfigDirectory(path: string): Promise<void> {
  if (Deno.uid() !== 0) {
    return await Deno.mkdir(path, { recursive: true, mode: 0o755 });
  }
  const resolved = await resolveTrustedPath(path, ROOT_ONLY);
  if (resolved.kind === "there") return;
  if (resolved.kind === "others") {
    throw new Error(
      `Others can change ${resolved.path}, so root writes no secrets below it: choose another --dir, or run pgraft init without root`,
    );
  }
  let at = resolved.path;
  for (const name of ["", ...resolved.left]) {
    at = join(at, name);
    await Deno.mkdir(at, { mode: 0o755 });
    // The node's user must get in, whatever root's umask is.
    await Deno.chmod(at, 0o755);
  }
}

/**
 * Creates files in order and syncs them. Follows no link, replaces nothing, and removes them again if one fails.
 *
 * @param directory A directory of {@linkcode makeConfigDirectory}.
 * @param files The files.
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
    using file = await Deno.open(path, {
      write: true,
      createNew: true,
      mode: 0o600,
    });
    undo.defer(() => Deno.remove(path));
    if (account) chownToAccount(path, { ...account, uid: 0 });
    await Deno.chmod(path, readers === "node" ? privateMode : 0o644);
    await writeAll(file, text);
    await file.sync();
  }
  await syncPath(directory);
  undo.move();
}
