/**
 * Works around the kernel's limit on the length of a Unix socket's path.
 *
 * @module
 */
import { closeSync, openSync } from "node:fs";
import { basename, dirname } from "node:path";

/** The kernel limits a socket path to 108 bytes, including the terminating zero. */
const MAX_SOCKET_PATH_BYTES = 107;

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
 * import { assertEquals } from "@std/assert";
 * import { openSocketPath } from "./socket_path.ts";
 *
 * using short = openSocketPath("/run/pgraft/api.sock");
 * assertEquals(short.path, "/run/pgraft/api.sock");
 * ```
 */
export function openSocketPath(path: string): SocketPath {
  if (new TextEncoder().encode(path).length <= MAX_SOCKET_PATH_BYTES) return { path, [Symbol.dispose]: () => {} };
  const fd = openSync(dirname(path), "r");
  return { path: `/proc/self/fd/${fd}/${basename(path)}`, [Symbol.dispose]: () => closeSync(fd) };
}
