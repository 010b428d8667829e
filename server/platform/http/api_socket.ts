/**
 * Serves the API on the node's Unix socket. Its clients need no token, so the socket's owner, group and mode are the
 * only access control.
 *
 * @module
 */
import { dirname } from "node:path";
import { findGroup, messageOf, nullIfMissing, openSocketPath, pause, systemClock } from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { logAtDebug, logger } from "../observe/logger.ts";

/** How long a process that already listens on the socket may take to identify itself. */
const IDENTIFY_TIMEOUT_MS = 1000;
/** Only the owner may connect until the socket gets its final mode. */
const OWNER_ONLY_MASK = 0o177;
const OWNER_AND_GROUP_MODE = 0o660;

/** The delay before a failed server is restarted. */
const RESTART_DELAY_MS = 200;
const GROUP_EXECUTE = 0o010;
const OTHERS_EXECUTE = 0o001;
const LOG = logger("api");

/** An HTTP server on a Unix socket. */
interface SocketServer {
  /** Stops accepting requests and waits for those in flight. */
  shutdown(): Promise<void>;
  /** Aborts all requests, and removes the socket. */
  close(): Promise<void>;
}

/**
 * Serves the API on its Unix socket. The file mode controls access.
 *
 * @throws {Error} If another agent listens there, or the socket's group cannot enter the directory.
 */
export async function serveSocket(
  { api }: Pick<NodeConfig, "api">,
  handler: (request: Request) => Promise<Response>,
): Promise<SocketServer> {
  const path = api.socket;
  const { socketGroup } = api;
  const gid = socketGroup === null ? null : await requireGroup(socketGroup, dirname(path));
  await removeStaleSocket(path);
  const abort = new AbortController();
  const open = async (): Promise<Deno.HttpServer> => {
    const opened = listen(path, abort.signal, handler);
    if (gid !== null) {
      await Deno.chown(path, null, gid);
      await Deno.chmod(path, OWNER_AND_GROUP_MODE);
    }
    return opened;
  };

  const server = await open();
  LOG.info("api_socket_listening", "API is listening on a Unix socket", { socket: path });
  return new RestartingServer(server, { path, abort, open });
}

/** A socket, with the means to start and abort servers on it. */
interface SocketBinding {
  readonly path: string;
  /** Aborts every server that `open` has started. */
  readonly abort: AbortController;
  /** Creates the socket file, which must not exist, and starts a server on it. */
  readonly open: () => Promise<Deno.HttpServer>;
}

/**
 * Replaces the server whenever it fails. `Deno.serve` ends at the first failed accept, for example with EMFILE.
 * `node:net` is not an alternative, because child processes would inherit its socket.
 */
class RestartingServer implements SocketServer {
  readonly #binding: SocketBinding;
  /** Resolves when the last server has ended and no other will be started. */
  readonly #serving: Promise<void>;
  #server: Deno.HttpServer;
  #isShutDown = false;

  constructor(server: Deno.HttpServer, binding: SocketBinding) {
    this.#server = server;
    this.#binding = binding;
    this.#serving = this.#restartAfterFailures();
  }

  async shutdown(): Promise<void> {
    this.#isShutDown = true;
    await this.#server.shutdown().catch(logAtDebug("Could not shut down the API socket cleanly"));
  }

  async close(): Promise<void> {
    // Deno throws if a server is aborted after shutdown().
    if (!this.#isShutDown) {
      this.#binding.abort.abort();
      await this.#serving;
    }
    await removeSocket(this.#binding.path);
  }

  #isStopping(): boolean {
    return this.#isShutDown || this.#binding.abort.signal.aborted;
  }

  async #restartAfterFailures(): Promise<void> {
    const { path, abort, open } = this.#binding;
    while (true) {
      const [outcome] = await Promise.allSettled([this.#server.finished]);
      if (outcome.status === "fulfilled" || this.#isStopping()) return;

      await pause(systemClock(), RESTART_DELAY_MS, abort.signal);
      await removeSocket(path);
      if (this.#isStopping()) return;
      try {
        this.#server = await open();
      } catch (error) {
        // `#server` is still the failed one, so the loop tries again.
        LOG.debug("Could not reopen the API socket", { reason: messageOf(error) });
      }
    }
  }
}

/** A failure is only logged, because the next attempt to listen removes the leftover socket first. */
function removeSocket(path: string): Promise<void> {
  return Deno.remove(path).catch(logAtDebug("Could not remove the API socket"));
}

/** Listens on a socket that only its owner can use. This must stay synchronous, because the umask is process-wide. */
function listen(
  path: string,
  signal: AbortSignal,
  handler: (request: Request) => Promise<Response>,
): Deno.HttpServer<Deno.UnixAddr> {
  const mask = Deno.umask(OWNER_ONLY_MASK);
  try {
    using socketPath = openSocketPath(path);
    return Deno.serve({ path: socketPath.path, signal, onListen: () => {} }, (request) => handler(request));
  } catch (error) {
    throw new Error(`Could not listen on socket ${path}: ${messageOf(error)}`, { cause: error });
  } finally {
    Deno.umask(mask);
  }
}

/** Removes a stale socket left by a previous agent. */
async function removeStaleSocket(path: string): Promise<void> {
  const info = await nullIfMissing(Deno.lstat(path));
  if (info === null) return;
  if (!info.isSocket) {
    throw new Error(`api.socket is ${path}, which exists and is not a socket: move the file, or choose another path`);
  }

  const owner = await identifyListener(path);
  if (owner !== null) {
    throw new Error(`${owner} is already listening on socket ${path}: stop it, or set api.socket to another path`);
  }
  await Deno.remove(path);
}

/** Names the process that listens on a socket; null if there is none. */
async function identifyListener(path: string): Promise<string | null> {
  using socketPath = openSocketPath(path);
  try {
    const conn = await Deno.connect({ transport: "unix", path: socketPath.path });
    conn.close();
  } catch (error) {
    if (error instanceof Deno.errors.ConnectionRefused) return null;
    throw error;
  }

  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socketPath.path } });
  try {
    const response = await fetch("http://localhost/v1/status", {
      client,
      signal: AbortSignal.timeout(IDENTIFY_TIMEOUT_MS),
    });
    const { id, name } = await response.json();
    return `pgraft on node ${id} (${name})`;
  } catch (error) {
    // An unknown program may respond with anything, or not at all.
    LOG.debug("Could not identify the program that is listening on the API socket", { reason: messageOf(error) });
    return "Another program";
  }
}

/** Returns the ID of the socket's group, which must be able to enter the socket's directory. */
async function requireGroup(group: string, directory: string): Promise<number> {
  const gid = findGroup(group);
  if (gid === null) {
    throw new Error(`api.socket_group is ${group}, but that group does not exist: create it, or specify another group`);
  }

  const info = await Deno.stat(directory);
  const executeBit = info.gid === gid ? GROUP_EXECUTE : OTHERS_EXECUTE;
  const mayEnter = info.mode !== null && (info.mode & executeBit) !== 0;
  if (mayEnter) return gid;
  throw new Error(
    `api.socket_group is ${group}, which cannot access directory ${directory}: set api.socket to a path in a directory that the group can access, such as /run/pgraft/api.sock`,
  );
}
