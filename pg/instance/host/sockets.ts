/**
 * The location of PostgreSQL's Unix sockets.
 *
 * @module
 */
import { join } from "node:path";
import { InstanceError } from "./errors.ts";

/** The kernel limits a socket path to 108 bytes, including the terminating zero. This leaves one to spare. */
const MAX_SOCKET_PATH_BYTES = 106;
const GROUP_AND_OTHER_ACCESS = 0o077;
const LONGEST_SOCKET_NAME = ".s.PGSQL.65535.lock";
/** Where psql looks for a socket by default. */
export const PUBLIC_SOCKET_DIR = "/var/run/postgresql";

/** The path of a server's socket. */
export function socketIn(directory: string, port: number): string {
  return join(directory, `.s.PGSQL.${port}`);
}

/** Returns a private directory for the socket: the run directory, unless its path is too long for a socket. */
export async function chooseSocketDir(runDir: string): Promise<string> {
  const longestPath = new TextEncoder().encode(join(runDir, LONGEST_SOCKET_NAME));
  return longestPath.length <= MAX_SOCKET_PATH_BYTES ? runDir : await fallbackSocketDir(runDir);
}

/** Creates a directory in /tmp. Its name derives from the run directory, so a restarted agent finds the same socket. */
async function fallbackSocketDir(runDir: string): Promise<string> {
  const bytes = new TextEncoder().encode(runDir);
  const hash = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  const path = `/tmp/pgraft-${hash.slice(0, 8).toHex()}`;
  try {
    await Deno.mkdir(path, { mode: 0o700 });
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
  }

  // Any user can create files and links in /tmp. Accept only a private directory of our own, which others cannot
  // replace.
  const { isDirectory, uid, mode } = await Deno.lstat(path);
  const isPrivate = mode !== null && (mode & GROUP_AND_OTHER_ACCESS) === 0;
  if (isDirectory && uid === Deno.uid() && isPrivate) return path;
  throw new InstanceError(
    "bad_directory",
    `Socket directory "${path}" is owned by or accessible to another user. It is used because "${runDir}" is too ` +
      "long for a socket path. Remove the socket directory, or choose a shorter path",
  );
}
