/**
 * Carries the local operator's sessions to the PostgreSQL of another member, whose superuser may log in only over its
 * own socket.
 *
 * The node offers a socket for that member beside its own server's, where only its OS user and root can connect. Each
 * connection becomes two downloads over the members' channel, one in each direction. The bytes are not interpreted, so
 * every client works, and a cancel request is just one more connection.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import {
  dataViewOf,
  messageOf,
  nullIfClosed,
  nullIfSystemError,
  removeIfExists,
  Scope,
  withTimeout,
  writeAll,
} from "../../../base/mod.ts";
import { socketIn } from "../../../pg/instance/mod.ts";
import { bytesOfRawText, errorResponse } from "../../../pg/protocol/mod.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";

/** Each session takes a connection to both peer ports, which Raft needs too. */
const MAX_SESSIONS = 20;
/** Well below the idle limit of a download. */
const KEEP_ALIVE_MS = 5000;
/** A frame is its length in two bytes, and that many bytes. An empty one keeps the download alive. */
const HEADER_BYTES = 2;
const MAX_FRAME_BYTES = 0xffff;
const LOG = logger("node");

/** How long a stop waits for sessions. One whose client does not read may never end. */
const STOP_TIMEOUT_MS = 500;

type Frames = ReadableStream<Uint8Array<ArrayBuffer>>;

/** A Unix socket as libpq names it. A tunnel's socket has the remote node's ID as its port. */
interface SocketAddress {
  readonly directory: string;
  readonly port: number;
}

/** Both ends of the tunnels of one database node. */
export class SqlTunnels {
  readonly #localSocket: SocketAddress;
  readonly #scope: Scope;
  readonly #listeners = new Map<number, Promise<void>>();
  /** The local clients, by the name under which the other member downloads what they send. */
  readonly #clients = new Map<string, Deno.Conn>();

  constructor(private readonly node: LocalNode, socketDir: string) {
    this.#localSocket = { directory: socketDir, port: node.config.postgresql.listen.port };
    this.#scope = new Scope(node.signal);
    node.background.onAbort(() => withTimeout(this.#scope.close(), { clock: node.clock, timeoutMs: STOP_TIMEOUT_MS }));
    node.peers.downloads.push((name) => this.#serve(name));
  }

  /** Returns the socket on this machine that leads to a member's PostgreSQL. */
  async socketOf(id: number): Promise<SocketAddress> {
    if (id === this.node.id) return this.#localSocket;
    const address = { directory: join(this.#localSocket.directory, "sql"), port: id };
    const listening = this.#listeners.get(id) ?? this.#listen(address);
    this.#listeners.set(id, listening);
    await listening.catch((error) => {
      this.#listeners.delete(id);
      throw error;
    });
    return address;
  }

  async #listen(address: SocketAddress): Promise<void> {
    await Deno.mkdir(address.directory, { recursive: true, mode: 0o700 });
    await removeIfExists(socketIn(address.directory, address.port));
    const listener = Deno.listen({ transport: "unix", path: socketIn(address.directory, address.port) });
    this.#scope.spawn(async (signal) => {
      await using accepting = new Scope(signal);
      accepting.onAbort(() => listener[Symbol.dispose]());
      try {
        for await (const client of listener) this.#scope.spawn(() => this.#forwardClient(client, address.port));
      } catch (error) {
        // Whatever the cause, such as too many open files, the next command listens again.
        logAtDebug("An SQL tunnel stopped listening")(error);
        this.#listeners.delete(address.port);
      }
    });
  }

  /** The client's end of a tunnel: downloads the server's bytes, and offers the client's for download. */
  async #forwardClient(client: Deno.Conn, to: number): Promise<void> {
    using _client = client;
    const name = `${this.node.id}-${crypto.randomUUID()}`;
    this.#clients.set(`sql-client-${name}`, client);
    const why = this.#clients.size > MAX_SESSIONS
      ? `${MAX_SESSIONS} such sessions are open already`
      : await this.#receive(client, to, `sql-server-${name}`);
    this.#clients.delete(`sql-client-${name}`);
    if (why === null) return;
    const message = `The PostgreSQL of node ${to} can't be reached: ${why}`;
    await writeAll(client, bytesOfRawText(errorResponse({ severity: "FATAL", sqlState: "08006", message }))).catch(
      nullIfClosed,
    );
  }

  /**
   * Serves a peer's download. `sql-client-…` streams a local client. `sql-server-…` opens the server's end of a tunnel:
   * it connects to the local PostgreSQL, and starts the opposite download. Null if the name is unknown or PostgreSQL is
   * unreachable.
   */
  async #serve(name: string): Promise<Frames | null> {
    const client = this.#clients.get(name);
    if (client) return this.#framesOf(client);
    const [, session, from] = /^sql-server-((\d+)-[\da-f-]+)$/.exec(name) ?? [];
    if (!session) return null;

    const path = socketIn(this.#localSocket.directory, this.#localSocket.port);
    const server = await Deno.connect({ transport: "unix", path }).catch(logAtDebug("An SQL tunnel could not connect"));
    if (!server) return null;
    LOG.info(`The local operator of node ${from} connects to this node's PostgreSQL`);
    this.#scope.spawn(() =>
      this.#receive(server, Number(from), `sql-client-${session}`).then(() => server[Symbol.dispose]())
    );
    return this.#framesOf(server);
  }

  /** Streams what a connection sends as frames, with an empty frame whenever it is idle. */
  #framesOf(connection: Deno.Conn): Frames {
    const { clock } = this.node;
    const buffer = new Uint8Array(HEADER_BYTES + MAX_FRAME_BYTES);
    // A read that outlasts the keep-alive interval stays pending for the next pull.
    let reading: Promise<number | null> | null = null;
    return new ReadableStream({
      async pull(output): Promise<void> {
        reading ??= connection.read(buffer.subarray(HEADER_BYTES)).catch(nullIfClosed).catch(nullIfSystemError);
        const read = await withTimeout(reading, { clock, timeoutMs: KEEP_ALIVE_MS });
        if (read === null) return output.enqueue(new Uint8Array(HEADER_BYTES));
        if (read.value === null) return output.close();
        reading = null;
        new DataView(buffer.buffer).setUint16(0, read.value);
        output.enqueue(buffer.slice(0, HEADER_BYTES + read.value));
      },
      cancel: () => connection[Symbol.dispose](),
    });
  }

  /** Writes a download into a connection until it ends. Returns why it failed, if that was before its first byte. */
  async #receive(connection: Deno.Conn, from: number, name: string): Promise<string | null> {
    const node = this.node;
    const peer = node.otherMembers().find(({ id }) => id === from);
    if (!peer) return "it is no member";
    let rest: Uint8Array = new Uint8Array();
    let hasWritten = false;
    try {
      for await (const chunk of node.peers.download(peer, name, node.signal)) {
        rest = Buffer.concat([rest, chunk]);
        while (rest.length >= HEADER_BYTES) {
          const end = HEADER_BYTES + dataViewOf(rest).getUint16(0);
          if (rest.length < end) break;
          hasWritten ||= end > HEADER_BYTES;
          // If this side has closed, its last bytes are still in transit, and the other side closes after them.
          await writeAll(connection, rest.subarray(HEADER_BYTES, end)).catch(nullIfClosed);
          rest = rest.subarray(end);
        }
      }
      return null;
    } catch (error) {
      // In the middle of the stream, an error message would corrupt the protocol.
      return hasWritten ? null : messageOf(error);
    }
  }
}
