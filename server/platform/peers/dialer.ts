/**
 * The network layer below Raft's HTTP transport.
 *
 * Peers speak HTTP/2, which `Deno.serve` provides, but without connection limits or client certificates. So an
 * {@linkcode HttpListener} accepts each connection and terminates TLS, and then pipes the plaintext to an inner
 * `Deno.serve` on a Unix socket.
 *
 * ```text
 * peer --TCP, TLS--> HttpListener --Unix socket--> Deno.serve (one per connection) --> transport
 * ```
 *
 * @module
 */
import { once } from "node:events";
import net from "node:net";
import { dirname, join } from "node:path";
import {
  budgetFileDescriptors,
  type Clock,
  freeNow,
  type HostPort,
  nullIfMissing,
  openFileLimit,
  Scope,
  withTimeout,
} from "../../../base/mod.ts";
import type { PeerDialer, PeerListener, ServePeer } from "../../../raft/transport/mod.ts";
import {
  type ConnectionTable,
  HTTP_LISTENER_LIMITS,
  type HttpConnection,
  type HttpListenerStats,
} from "../http/connection_table.ts";
import { HttpListener, MAX_PIPELINED } from "../http/listener.ts";
import { describeTlsError } from "../tls/peer_errors.ts";
import type { TlsStore } from "../tls/store.ts";

/** The limits before authentication. A member authenticates with its second request. */
const UNAUTHENTICATED_LIMITS = {
  unauthenticatedMs: 5000,
  unauthenticatedBytes: 8 << 20,
  unauthenticatedInputBytes: 256 << 10,
};
/**
 * What each unauthenticated request counts as, besides its bytes. HTTP/2 can compress 16 KB of headers to a few bytes.
 */
const REQUEST_BYTES = 32 << 10;
/** The TCP socket, the inner server's listener, and the two ends of the connection to it. */
const FILES_PER_CONNECTION = 4;
/** Enough for the members, however low the file descriptor limit is. */
const MIN_CONNECTIONS = 32;
/** This directory is in memory, so a full or stalled disk can't block peer connections. */
const SOCKET_PARENT = "/dev/shm";
/** Larger than Node's shared buffer pool. */
const LARGE_CHUNK_BYTES = 16 << 10;
/** How long a stop waits for peers to read the last frames of their streams and hang up. */
const DRAIN_TIMEOUT_MS = 100;

interface PeerDialerOptions {
  readonly clock: Clock;
  /** The certificates; null without TLS. */
  readonly tls: TlsStore | null;
  /** Called with the reason of a failed incoming handshake. */
  readonly onTlsFailure: (why: string) => void;
  /** Called with a getter for connection statistics once the server listens. */
  readonly onListening: (stats: () => HttpListenerStats) => void;
}

/** Creates the dialer of a node: mutual TLS if there are certificates, and limits on the peer port. */
export function createPeerDialer(options: PeerDialerOptions): PeerDialer {
  const { tls } = options;
  return {
    listen: (where, serve) => listen(options, where, serve),
    tlsOptions(): (Deno.CreateHttpClientOptions & Deno.TlsCertifiedKeyPem) | null {
      if (tls === null) return null;
      const { cert, key, ca } = tls.current();
      return { cert, key, caCerts: ca === null ? [] : [ca] };
    },
    describeTlsError,
  };
}

/** Opens the peer port. */
async function listen(
  { clock, tls, onTlsFailure, onListening }: PeerDialerOptions,
  where: HostPort,
  serve: ServePeer,
): Promise<PeerListener> {
  const socketParent = await findSocketParent();
  const servers = new Scope();
  const files = budgetFileDescriptors(openFileLimit()).peers;
  const limits = {
    ...HTTP_LISTENER_LIMITS,
    ...UNAUTHENTICATED_LIMITS,
    maxConnections: Math.max(MIN_CONNECTIONS, files / FILES_PER_CONNECTION),
  };

  const options = { where, clock, limits, tls: tls && { source: tls, onFailure: onTlsFailure } };

  const listener = await HttpListener.open(options, ["h2", "http/1.1"], (socket, connection, { table }) => {
    const handler = meteredHandler({ socket, connection, table, clock }, serve);
    // Input counts against the memory limit until the connection has authenticated.
    socket.on("data", ({ length }) => table.hold(connection, length));

    // Wait for the first bytes, so that an idle connection gets no server.
    socket.once("data", (firstBytes) => {
      // `admitCostly` limits the rate of new inner servers, and closes a connection that it refuses.
      if (socket.destroyed || !table.admitCostly(connection)) return;
      const inner = createInnerSocket(connection, clock);
      socket.once("close", () => inner.destroy());
      // A TLS socket cannot be paused, so its input is kept here until the inner server is connected.
      const earlyInput = [firstBytes];
      const keep = (bytes: typeof firstBytes): void => void earlyInput.push(bytes);
      socket.on("data", keep);
      const startPiping = (): void => {
        socket.off("data", keep);
        for (const bytes of earlyInput.splice(0)) inner.write(bytes);
        socket.pipe(inner, { end: false });
        pipeAndFree(inner, socket);
      };

      // Any failure costs only this connection, and the peer reconnects.
      servers.spawn(() => runInnerServer(inner, socketParent, handler, startPiping).catch(connection.close));
    });
  });

  onListening(() => listener.stats());
  return {
    address: listener.address,
    async close(): Promise<void> {
      await withTimeout(listener.shutdown(), { clock, timeoutMs: DRAIN_TIMEOUT_MS });
      listener.close();
      await servers.close();
    },
  };
}

/**
 * Like `from.pipe(to)`, but frees each large chunk once it is written. V8 would otherwise run a full garbage collection
 * for every few megabytes of a download, on the thread that runs Raft.
 */
function pipeAndFree(from: net.Socket, to: net.Socket): void {
  from.on("data", (chunk: Uint8Array<ArrayBuffer>) => {
    const isOwnBuffer = chunk.length >= LARGE_CHUNK_BYTES && chunk.length === chunk.buffer.byteLength;
    const hasSpace = isOwnBuffer ? to.write(chunk, (error) => error || freeNow(chunk)) : to.write(chunk);
    if (!hasSpace) from.pause();
  });
  to.on("drain", () => from.resume());
  from.once("end", () => to.end());
}

/** Returns {@linkcode SOCKET_PARENT} if a directory can be created there, else the system's temporary directory. */
async function findSocketParent(): Promise<string> {
  const trial = await Deno.makeTempDir({ dir: SOCKET_PARENT }).catch(() => Deno.makeTempDir());
  await Deno.remove(trial);
  return dirname(trial);
}

interface AcceptedConnection {
  readonly socket: net.Socket;
  readonly connection: HttpConnection;
  readonly table: ConnectionTable;
  readonly clock: Clock;
}

/** Wraps the transport's handler, to report the requests of one connection to the connection table. */
function meteredHandler({ socket, connection, table, clock }: AcceptedConnection, serve: ServePeer): Deno.ServeHandler {
  const finish = (): void => {
    connection.active -= 1;
    connection.idleSinceMs = clock.nowMs();
  };
  return (request, { completed }) => {
    connection.active += 1;
    completed.then(finish, finish);
    table.hold(connection, REQUEST_BYTES);
    if (connection.active > MAX_PIPELINED) table.refuseInput(connection);
    // After a close, the server still delivers the requests that it has parsed.
    if (socket.destroyed) return new Response(null, { status: 503 });
    return serve(request, { host: connection.host, trust: () => table.trust(connection) });
  };
}

/**
 * Creates the socket to the inner server. The pipe pauses it while the peer is not reading, which reveals a stall.
 *
 * It is only ever destroyed, never half-closed. Deno leaks a Unix socket that is destroyed while its `end()` is pending,
 * with everything that its listeners refer to.
 */
function createInnerSocket(connection: HttpConnection, clock: Clock): net.Socket {
  const inner = new net.Socket({ allowHalfOpen: true });
  inner.once("end", () => inner.destroy());
  inner.on("pause", () => {
    connection.stalledSinceMs ??= clock.nowMs();
  });
  inner.on("resume", () => {
    connection.stalledSinceMs = null;
  });
  inner.on("error", connection.close);
  return inner;
}

/**
 * Connects `client` to a dedicated `Deno.serve`, and runs that until the client closes.
 *
 * A shared server would not do: a request on a Unix socket does not reveal its connection, but the limits must know
 * which one has authenticated. Also, a server stops when it runs out of file descriptors. The socket is in a private
 * directory and is removed once it is connected, so nobody can bypass the listener.
 */
async function runInnerServer(
  client: net.Socket,
  parent: string,
  handler: Deno.ServeHandler,
  onConnected: () => void,
): Promise<void> {
  const abort = new AbortController();
  const { signal } = abort;
  client.once("close", () => abort.abort());
  const directory = await Deno.makeTempDir({ dir: parent, prefix: "pgraft-" });
  const path = join(directory, "peer");
  let finished: Promise<void> | undefined;
  try {
    signal.throwIfAborted();
    const onError = (): Response => new Response(null, { status: 500 });
    const server = Deno.serve({ path, signal, onError, onListen: () => {} }, handler);
    finished = server.finished.catch((error) => {
      client.destroy(error);
    });
    await once(client.connect(path), "connect", { signal });
    onConnected();
  } finally {
    // Remove the socket before waiting for the server to end. A recursive removal would need a free file descriptor.
    await nullIfMissing(Deno.remove(path));
    await Deno.remove(directory);
    await finished;
  }
}
