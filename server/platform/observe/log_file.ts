/**
 * The log destination for `log.file`, which SIGHUP reopens after a rotation.
 *
 * @module
 */
import { endOf, messageOf } from "../../../base/mod.ts";
import type { LogDestination } from "./line_writer.ts";

/**
 * Opens a file to append log lines to, and creates it if it is missing. It can be rotated by renaming or truncating it.
 * If `reopen` fails, lines keep going to the previous file.
 */
export async function openLogFile(path: string): Promise<LogDestination & Disposable & { reopen(): Promise<void> }> {
  let file = await openToAppend(path);
  let lastWrite: Promise<number> | null = null;
  return {
    write: (bytes) => {
      lastWrite = file.write(bytes);
      return lastWrite;
    },
    writeSync: (bytes) => file.writeSync(bytes),
    async reopen(): Promise<void> {
      const next = await openToAppend(path);
      // Switch at once, but close the previous file only after its last write.
      using _previous = file;
      file = next;
      await endOf(lastWrite);
    },
    [Symbol.dispose]: () => file.close(),
  };
}

async function openToAppend(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { create: true, append: true, mode: 0o640 });
  } catch (cause) {
    throw new Error(`${messageOf(cause)}: set file in [log] to a file that the node's user can write to`, { cause });
  }
}
