import { basename, dirname } from "node:path";

/** The kernel limits a socket path to 108 bytes, including the terminating zero. */
const MAX_SOCKET_PATH_BYTES = 107;
/** The directory with a symlink for each open file descriptor. */
const OPEN_FILES = "/proc/self/fd";

/** A Unix socket path that is within the kernel's length limit. */
export interface SocketPath extends Disposable {
  readonly path: string;
}

/**
 * Returns a usable path for a Unix socket. A path that is too long is reached through a file descriptor of its
 * directory, which stays open until the result is disposed of.
 *
 * @param path The socket's path. Its directory must exist.
 * @returns A path that is valid in this process only.
 *
 * @example Usage
 * ```ts
 * import { openSocketPath } from "./socket_path.ts";
 *
 * using short = openSocketPath("/run/pgraft/api.sock");
 * if (short.path !== "/run/pgraft/api.sock") throw new Error("It is short enough as it is");
 * ```
 */
export function openSocketPath(path: string): SocketPath {
  if (new TextEncoder().encode(path).length <= MAX_SOCKET_PATH_BYTES) {
    return { path, [Symbol.dispose]: () => {} };
  }
  const directory = Deno.realPathSync(dirname(path));
  const held = Deno.openSync(directory, { read: true });
  for (const { name } of Deno.readDirSync(OPEN_FILES)) {
    if (targetOf(`${OPEN_FILES}/${name}`) !== directory) continue;
    return {
      path: `${OPEN_FILES}/${name}/${basename(path)}`,
      [Symbol.dispose]: () => held.close(),
    };
  }
  held.close();
  throw new Error(
    `The socket ${path} has a path of more than ${MAX_SOCKET_PATH_BYTES} bytes: choose a shorter one`,
  );
}

/** Returns null for a closed descriptor, such as the one that was used to list the directory. */
function targetOf(link: string): string | null {
  try {
    return Deno.readLinkSync(link);
  } catch {
    return null;
  }
}
