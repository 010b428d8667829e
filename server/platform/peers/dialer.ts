import { once } from "node:events";
import net from "node:net";
import { dirname, join } from "node:path";
import {
  type Clock,
  type HostPort,
  nullIfMissing,
  openFileLimit,
  Scope,
  shareFiles,
  withTimeout,
} from "../../../base/mod.ts";
import type { PeerDialer, PeerListener, ServePeer } from "../../../raft/transport/mod.ts";
import { HTTP_LISTENER_LIMITS, type HttpListenerStats } from "../http/connection_table.ts";
import { HttpListener, MAX_PIPELINED } from "../http/listener.ts";
import { describeTlsError } from "../tls/peer_errors.ts";
import type { TlsStore } from "../tls/store.ts";

/** The limits before authentication. A member authenticates with its second request. */
const UNAUTHENTICATED_LIMITS = { unauthenticatedMs: 5000, unauthenticatedBytes: 8 << 20 };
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

/** Opens the peer port: a front with TLS, `TCP_NODELAY` and the limits, which pipes each connection to `Deno.serve`. */
async function listen(
  { clock, tls, onTlsFailure, onListening }: PeerDialerOptions,
  where: HostPort,
  serve: ServePeer,
): Promise<PeerListener> {
  const trial = await Deno.makeTempDir({ dir: SOCKET_PARENT }).catch(() => Deno.makeTempDir());
  await Deno.remove(trial);
  const servers = new Scope();
  const files = shareFiles(openFileLimit()).peers;
  const front = await HttpListener.open(
    {
      where,
      clock,
      tls: tls && { source: tls, onFailure: onTlsFailure },
      limits: {
        ...HTTP_LISTENER_LIMITS,
        ...UNAUTHENTICATED_LIMITS,
        maxConnections: Math.max(MIN_CONNECTIONS, files / FILES_PER_CONNECTION),
      },
    },
    ["h2", "http/1.1"],
    (socket, connection, { table }) => {
      const handler: Deno.ServeHandler = (request, { completed }) => {
        const finish = (): void => {
          connection.active -= 1;
          connection.idleSinceMs = clock.nowMs();
        };
        connection.active += 1;
        completed.then(finish, finish);
        table.hold(connection, REQUEST_BYTES);
        if (connection.active > MAX_PIPELINED) connection.close();
        // The server still hands over the requests that it has parsed.
        if (socket.destroyed) return new Response(null, { status: 503 });
        const trust = (): void => table.trust(connection);
        return serve(request, { host: connection.host, trust });
      };
      socket.on("data", ({ length }) => table.hold(connection, length));
      // Wait for the first bytes, so that a silent connection gets no server.
      socket.once("data", (first) => {
        if (socket.destroyed || !table.admitCostly(connection)) return;
        const inner = new net.Socket().on("pause", () => connection.stalledSinceMs ??= clock.nowMs()).on(
          "resume",
          () => connection.stalledSinceMs = null,
        ).on("error", connection.close);
        socket.once("close", () => inner.destroy());
        servers.spawn(() =>
          serveOne(inner, dirname(trial), handler, () => {
            inner.write(first);
            socket.pipe(inner).pipe(socket);
          }).catch(connection.close)
        );
        socket.pause();
      });
    },
  );
  onListening(() => front.stats());
  return {
    address: front.address,
    async close(): Promise<void> {
      await withTimeout(front.shutdown(), { clock, timeoutMs: DRAIN_TIMEOUT_MS });
      front.close();
      await servers.close();
    },
  };
}

/**
 * Connects `client` to a `Deno.serve` of its own, and runs that until the client closes.
 *
 * A request on a Unix socket does not tell which connection it came on, but the limits must know which one has proven a
 * member. And a server that runs out of files ends, which here costs only its own connection. The socket is in a
 * private directory and is removed once it is connected, so nobody can get around the front.
 */
async function serveOne(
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
    finished = Deno.serve({ path, signal, onError, onListen: () => {} }, handler).finished.catch((error) =>
      void client.destroy(error)
    );
    await once(client.connect(path), "connect", { signal });
    onConnected();
  } finally {
    // Not recursively, because that needs a free file descriptor.
    await nullIfMissing(Deno.remove(path));
    await Deno.remove(directory);
    await finished;
  }
}
