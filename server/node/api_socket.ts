import { dirname } from "node:path";
import {
  findGroup,
  messageOf,
  openSocketPath,
  systemClock,
} from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { logger } from "../observe/mod.ts";
import {
  HTTP_LISTENER_LIMITS,
  HttpListener,
  type RouteRequest,
} from "../http/mod.ts";

/** How long a process that already listens on the socket may take to identify itself. */
const IDENTIFY_TIMEOUT_MS = 1000;
/** Only the owner may connect until the socket gets its final mode. */
const OWNER_ONLY_MASK = 0o177;

/** They come out of the files that the node reserves for itself. */
const MAX_CONNECTIONS = 256;

const LOG = logger("api");

/** An HTTP server on a Unix socket. */
export interface SocketServer {
  /** Stops accepting requests and waits for those in flight. */
  shutdown(): Promise<void>;
  /** Ends everything now, and removes the socket. */
  close(): Promise<void>;
}

/**
 * Serves the API on its Unix socket. The file mode controls access.
 *
 * @param config The node's configuration.
 * @param handler The request handler.
 * @throws {Error} If another agent listens there, or the socket's group cannot enter the directory.
 */
export async function serveSocket(
  { api: { socket: path, socketGroup } }: Pick<NodeConfig, "api">,
  handler: (request: RouteRequest) => Promise<Response>,
): Promise<SocketServer> {
  const gid = socketGroup === null ? null : groupOf(socketGroup);
  if (gid !== null) await checkDirectoryAccess(path, String(socketGroup), gid);
  await removeStaleSocket(path);
  const server = await listen(path, handler);
  if (gid !== null) {
    await Deno.chown(path, null, gid);
    await Deno.chmod(path, 0o660);
  }
  LOG.info("Serving the API to local operators", { socket: path });
  return {
    shutdown: () => server.shutdown(),
    async close(): Promise<void> {
      server.close();
      await Deno.remove(path).catch(() => {});
    },
  };
}

async function listen(
  path: string,
  handler: (request: RouteRequest) => Promise<Response>,
): Promise<HttpListener> {
  using short = openSocketPath(path);
  const mask = Deno.umask(OWNER_ONLY_MASK);
  const opening = HttpListener.open({
    where: short.path,
    handler: (request, { trust }) => {
      trust();
      return handler(request);
    },
    limits: { ...HTTP_LISTENER_LIMITS, maxConnections: MAX_CONNECTIONS },
    clock: systemClock(),
  });
  Deno.umask(mask);
  return await opening.catch((error) => {
    throw new Error(
      `Can't listen at the socket ${path}: ${messageOf(error.cause)}`,
      { cause: error },
    );
  });
}

/** Removes a stale socket left by a previous agent. */
async function removeStaleSocket(path: string): Promise<void> {
  let found: Deno.FileInfo;
  try {
    found = await Deno.lstat(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return;
    throw error;
  }
  if (!found.isSocket) {
    throw new Error(
      `api.socket is ${path}, which exists and is not a socket: move it away, or choose another path`,
    );
  }
  const owner = await identifyListener(path);
  if (owner !== null) {
    throw new Error(
      `${owner} listens at the socket ${path} already: stop it, or set api.socket to another path`,
    );
  }
  await Deno.remove(path);
}

/** Names the process that listens on a socket; null if there is none. */
async function identifyListener(path: string): Promise<string | null> {
  using short = openSocketPath(path);
  try {
    const conn = await Deno.connect({ transport: "unix", path: short.path });
    conn.close();
  } catch (error) {
    if (error instanceof Deno.errors.ConnectionRefused) return null;
    throw error;
  }
  using client = Deno.createHttpClient({
    proxy: { transport: "unix", path: short.path },
  });
  try {
    const response = await fetch("http://localhost/v1/status", {
      client,
      signal: AbortSignal.timeout(IDENTIFY_TIMEOUT_MS),
    });
    const { id, name } = await response.json();
    return `The agent of node ${id} (${name})`;
  } catch {
    return "Another program";
  }
}

function groupOf(name: string): number {
  const gid = findGroup(name);
  if (gid !== null) return gid;
  throw new Error(
    `api.socket_group is ${name}, and there is no such group: make it, or name another`,
  );
}

/** Checks that the socket's group can enter its directory. */
async function checkDirectoryAccess(
  path: string,
  group: string,
  gid: number,
): Promise<void> {
  const directory = dirname(path);
  const { mode, gid: own } = await Deno.stat(directory);
  const needed = own === gid ? 0o010 : 0o001;
  if (((mode ?? 0) & needed) !== 0) return;
  throw new Error(
    `api.socket_group is ${group}, which may not enter ${directory}: set api.socket to a path in a directory that it may enter, such as /run/pgraft/api.sock`,
  );
}
