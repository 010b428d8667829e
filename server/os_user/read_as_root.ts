import { constants, open } from "node:fs/promises";
import { resolve } from "node:path";
import { resolveTrustedPath, ROOT_ONLY } from "./trusted_path.ts";

/**
 * Reads a configuration file as root. On a path that another user can change, root follows no link: it could lead to
 * a file of root's, and error messages would quote that file.
 *
 * @param path The file.
 * @returns The file's text.
 */
export async function readTextAsRoot(path: string): Promise<string> {
  const absolute = resolve(path);
  const resolved = await resolveTrustedPath(absolute, ROOT_ONLY);
  if (resolved.kind !== "others") return await Deno.readTextFile(absolute);
  // Throws NotFound for a missing file, as the plain read does.
  await Deno.lstat(absolute);
  const file = await open(absolute, constants.O_RDONLY | constants.O_NONBLOCK);
  try {
    // Checked on the open file, so that the path cannot change in between.
    const opened = await Deno.readLink(`/proc/self/fd/${file.fd}`);
    const info = await file.stat();
    if (opened === absolute && info.isFile() && info.nlink === 1) {
      return await file.readFile("utf8");
    }
  } finally {
    await file.close();
  }
  throw new Error(
    `other users can change ${resolved.path}, and root follows no link there: name a regular file by its real path`,
  );
}
