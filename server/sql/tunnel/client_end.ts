/**
 * The end of a tunnel on the operator's node. It offers a Unix socket for each remote node, in a directory that only
 * the node's OS user and root can enter. That is all the authentication there is.
 *
 * A tunnel carries one SQL connection over two downloads, which are one-way streams that a node requests by name:
 *
 * ```text
 * client <-> this node  --- "client" download -->  remote node <-> PostgreSQL
 *                       <-- "server" download ---
 * ```
 *
 * @module
 */
import { nullIfClosed, removeIfExists, Scope, writeAll } from "../../../base/mod.ts";
import { socketIn } from "../../../pg/instance/mod.ts";
import { bytesOfRawText, errorResponse } from "../../../pg/protocol/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { downloadName, type TunnelId } from "./download_names.ts";
import { downloadInto, framesOf, type TunnelFrames } from "./frames.ts";

/** Each session takes a connection to both peer ports, which Raft needs too. */
const MAX_SESSIONS = 20;
const CONNECTION_FAILURE = "08006";

/** A Unix socket as libpq names it. A tunnel's socket has the remote node's ID as its port. */
export interface SocketAddress {
  readonly directory: string;
  readonly port: number;
}

/** Accepts local clients, and forwards each to the node that its socket stands for. */
export class TunnelClientEnd {
  /** By remote node. Each resolves once its socket listens. */
  readonly #listening = new Map<number, Promise<void>>();
  /** The connected clients, by the name under which the remote node downloads what they send. */
  readonly #clients = new Map<string, Deno.Conn>();

  constructor(private readonly node: LocalNode, private readonly scope: Scope, private readonly directory: string) {}

  /** Returns the socket for a remote node, which is opened on first use. */
  async ensureListening(remoteId: number): Promise<SocketAddress> {
    if (!this.#listening.has(remoteId)) this.#listening.set(remoteId, this.#listen(remoteId));
    try {
      await this.#listening.get(remoteId);
    } catch (error) {
      // Do not cache the failure, so that the next call tries again.
      this.#listening.delete(remoteId);
      throw error;
    }
    return { directory: this.directory, port: remoteId };
  }

  /** Returns what a client sends; null if no client has this download name. */
  serveDownload(name: string): TunnelFrames | null {
    const client = this.#clients.get(name);
    return client ? framesOf(client, this.node.clock) : null;
  }

  async #listen(remoteId: number): Promise<void> {
    const socketPath = socketIn(this.directory, remoteId);
    await Deno.mkdir(this.directory, { recursive: true, mode: 0o700 });
    // A socket file left by an earlier listener would make the bind fail.
    await removeIfExists(socketPath);
    const listener = Deno.listen({ transport: "unix", path: socketPath });
    this.scope.spawn((signal) => this.#acceptClients(listener, remoteId, signal));
  }

  async #acceptClients(listener: Deno.UnixListener, remoteId: number, signal: AbortSignal): Promise<void> {
    await using accepting = new Scope(signal);
    accepting.onAbort(() => listener[Symbol.dispose]());
    try {
      for await (const client of listener) this.scope.spawn(() => this.#forward(client, remoteId));
    } catch (error) {
      // Whatever the cause, such as too many open files, the operator's next command listens again.
      logAtDebug("An SQL tunnel stopped listening")(error);
      this.#listening.delete(remoteId);
    }
  }

  /** Runs one client's tunnel, and closes the client afterwards. */
  async #forward(connection: Deno.Conn, remoteId: number): Promise<void> {
    using client = connection;
    if (this.#clients.size >= MAX_SESSIONS) {
      return await sendUnreachable(client, remoteId, `too many tunneled sessions (limit ${MAX_SESSIONS})`);
    }

    // Register the client first: the remote node reacts to our request by requesting the client's download.
    const tunnel: TunnelId = { clientNode: this.node.id, uuid: crypto.randomUUID() };
    const clientDownload = downloadName("client", tunnel);
    this.#clients.set(clientDownload, client);
    const outcome = await downloadInto(client, this.node, remoteId, downloadName("server", tunnel));
    this.#clients.delete(clientDownload);

    // An interrupted client gets no error, which could land in the middle of a server's message.
    if (outcome.kind === "unreachable") await sendUnreachable(client, remoteId, outcome.reason);
  }
}

/** Sends a PostgreSQL error in place of the server, unless the client has already disconnected. */
async function sendUnreachable(client: Deno.Conn, remoteId: number, reason: string): Promise<void> {
  const message = `PostgreSQL on node ${remoteId} is unreachable: ${reason}`;
  const response = errorResponse({ severity: "FATAL", sqlState: CONNECTION_FAILURE, message });
  await writeAll(client, bytesOfRawText(response)).catch(nullIfClosed);
}
