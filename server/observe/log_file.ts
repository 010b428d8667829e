import { messageOf } from "../../base/mod.ts";
import type { LogDestination } from "./line_writer.ts";

/** A log file that can be rotated, by renaming or by truncating it. */
export interface LogFile extends LogDestination, Disposable {
  /** Opens the path again. If that fails, lines keep going to the previous file. */
  reopen(): Promise<void>;
}

/**
 * Opens a file to append log lines to.
 *
 * @param path The file; it is created if it is missing.
 */
export async function openLogFile(path: string): Promise<LogFile> {
  let file = await openToAppend(path);
  let writing: Promise<number> | null = null;
  return {
    write: (bytes) => writing = file.write(bytes),
    writeSync: (bytes) => file.writeSync(bytes),
    async reopen(): Promise<void> {
      const next = await openToAppend(path);
      using _previous = file;
      file = next;
      await writing?.catch(() => {});
    },
    [Symbol.dispose]: () => file.close(),
  };
}

async function openToAppend(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { create: true, append: true, mode: 0o640 });
  } catch (cause) {
    throw new Error(
      `${
        messageOf(cause)
      }: set file in [log] to a file that the node's user may write`,
      { cause },
    );
  }
}
