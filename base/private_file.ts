import { dirname } from "node:path";

/**
 * Reads a text file that may be missing.
 *
 * @param path Its path.
 * @returns The text, or null if the file does not exist.
 */
export async function readTextFileIfExists(
  path: string,
): Promise<string | null> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

/**
 * Writes the whole buffer. On a nearly full disk, a single `write()` may write only a part.
 *
 * @param file An open file.
 * @param data The bytes to write at the current position.
 */
export async function writeAll(
  file: Pick<Deno.FsFile, "write">,
  data: Uint8Array,
): Promise<void> {
  for (let at = 0; at < data.length;) at += await file.write(data.subarray(at));
}

/**
 * Atomically replaces a file, with mode 0600, and syncs the file and its directory.
 *
 * @param path Its path.
 * @param text The content.
 */
export async function writePrivateFile(
  path: string,
  text: string,
): Promise<void> {
  const draft = `${path}.new`;
  // A temporary file left by an earlier attempt could have another mode.
  await Deno.remove(draft).catch(() => {});
  {
    using file = await Deno.open(draft, {
      write: true,
      createNew: true,
      mode: 0o600,
    });
    await writeAll(file, new TextEncoder().encode(text));
    await file.sync();
  }
  await Deno.rename(draft, path);
  using directory = await Deno.open(dirname(path));
  await directory.sync();
}
