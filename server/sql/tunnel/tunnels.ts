/**
 * Wires both ends of the SQL tunnels into a database node, which may be either end of any tunnel.
 *
 * A tunnel lets an operator on one node (the client end) connect to the PostgreSQL of another (the server end). Each
 * end receives the other's bytes as a download: a one-way stream that it requests by name.
 *
 * @module
 */
import { join } from "node:path";
import { Scope, withTimeout } from "../../../base/mod.ts";
import { socketIn } from "../../../pg/instance/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { type SocketAddress, TunnelClientEnd } from "./client_end.ts";
import { parseServerDownloadName } from "./download_names.ts";
import type { TunnelFrames } from "./frames.ts";
import { openServerEnd } from "./server_end.ts";

/** How long a stop waits for sessions. One whose client does not read may never end. */
const STOP_TIMEOUT_MS = 500;

/** Gives the local operator a socket for each node's PostgreSQL, and serves the other nodes' operators. */
export class SqlTunnels {
  readonly #localSocket: SocketAddress;
  readonly #scope: Scope;
  readonly #clientEnd: TunnelClientEnd;

  constructor(private readonly node: LocalNode, socketDir: string) {
    this.#localSocket = { directory: socketDir, port: node.config.postgresql.listen.port };
    this.#scope = new Scope(node.signal);
    this.#clientEnd = new TunnelClientEnd(node, this.#scope, join(socketDir, "sql"));
    node.background.onAbort(() => withTimeout(this.#scope.close(), { clock: node.clock, timeoutMs: STOP_TIMEOUT_MS }));
    node.peers.downloads.push((name) => this.#serveDownload(name));
  }

  /** Returns the socket on this machine that leads to a node's PostgreSQL. */
  async socketOf(nodeId: number): Promise<SocketAddress> {
    if (nodeId === this.node.id) return this.#localSocket;
    return await this.#clientEnd.ensureListening(nodeId);
  }

  /** Serves either direction of a tunnel. Returns null if the name belongs to no tunnel. */
  async #serveDownload(name: string): Promise<TunnelFrames | null> {
    const tunnel = parseServerDownloadName(name);
    if (!tunnel) return this.#clientEnd.serveDownload(name);
    // A request for the server's direction opens a new tunnel to the local PostgreSQL.
    const { directory, port } = this.#localSocket;
    return await openServerEnd(this.node, this.#scope, socketIn(directory, port), tunnel);
  }
}
