/**
 * Reads the files that a user names on the command line, and reports errors as command failures.
 *
 * @module
 */
import { isUtf8 } from "node:buffer";
import { messageOf } from "../../base/mod.ts";
import { CommandFailure, commandFailure } from "./failure.ts";
import type { Io } from "./io.ts";

/** Reads a file, or throws a failure that names it. */
export function readNamedFile(io: Io, path: string): Promise<Uint8Array> {
  return io.readFile(path).catch((error) => {
    if (error instanceof CommandFailure) throw error;
    throw commandFailure(`Could not read file ${path}: ${messageOf(error)}`);
  });
}

/** Reads a text file. Invalid UTF-8 becomes replacement characters. */
export async function readNamedText(io: Io, path: string): Promise<string> {
  return new TextDecoder().decode(await readNamedFile(io, path));
}

/** Reads a file, or standard input for `-`. Throws unless it is UTF-8, because a guess would change the text. */
export async function readExactText(io: Io, path: string): Promise<string> {
  const bytes = await (path === "-" ? io.readInput() : readNamedFile(io, path));
  if (isUtf8(bytes)) return new TextDecoder().decode(bytes);
  throw commandFailure("The input is not valid UTF-8; convert it, for example with iconv");
}
