import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import {
  type Clock,
  type HostPort,
  openFileLimit,
  type RawHandler,
  shareFiles,
  systemClock,
  type Timer,
  withTimeout,
} from "../../../base/mod.ts";
import {
  createPeerConnection,
  createPlaintextDialer,
  createStreamConnection,
  type PeerConnection,
  type PeerDialer,
  type PeerListener,
  type StreamSocket,
} from "../../../raft/transport/mod.ts";
import {
  HTTP_LISTENER_LIMITS,
  type HttpListenerStats,
} from "../http/connection_table.ts";
import { createSocketReader, HttpListener } from "../http/listener.ts";
import { describeTlsError } from "../http/tls_files.ts";
import type { TlsIdentity, TlsStore } from "../http/tls_store.ts";

/** A member proves itself with its second request. */
const STRANGER_LIMITS = { strangerMs: 5000, strangerBytes: 8 << 20 };
const SHARED_CLIENT_MS = 1000;
/** How long a peer may take to show whether it speaks TLS. */
const TLS_PROBE_TIMEOUT_MS = 500;

/** Options of {@linkcode createPeerDialer}. */
interface PeerDialerOptions {
  readonly clock: Clock;
  /** The certificates; null without TLS. */
  readonly tls: TlsStore | null;
  /** Whether connections without TLS are also accepted and made. */
  readonly isOptional: boolean;
  /** Called with the reason of a failed incoming handshake. */
  readonly onTlsFailure: (why: string) => void;
  /** Called with a getter for connection statistics once the server listens. */
  readonly onListening: (stats: () => HttpListenerStats) => void;
}

/**
 * Creates the dialer and listener for peer connections, with TLS if there are certificates. The listener enforces
 * connection limits and writes streams directly to their sockets.
 *
 * @param options The certificates.
 */
export function createPeerDialer(options: PeerDialerOptions): PeerDialer {
  const { tls } = options;
  const plain = createPlaintextDialer();
  // The listener serves only HTTP/1.1.
  const clear: PeerDialer = {
    ...plain,
    dial: (address, _version, signal) =>
      plain.dial(address, "http/1.1", signal),
  };
  const listen: PeerDialer["listen"] = (where, handler) =>
    listenBounded(options, where, handler);
  if (tls === null) return { ...clear, listen };
  const clients = new SecureClients(tls, options.clock);
  return {
    async listen(where, handler): Promise<PeerListener> {
      const { address, close } = await listen(where, handler);
      return { address, close: () => (clients.close(), close()) };
    },
    dial: async (address, version, signal) =>
      await isClear(options, tls, address, signal)
        ? await clear.dial(address, version, signal)
        : clients.dial(address),
    connect: async (address, signal) =>
      await isClear(options, tls, address, signal)
        ? await clear.connect(address, signal)
        : createStreamConnection(
          await connectSecure(tls, address, signal),
          address,
          (signal) => connectUndelayedTls(tls.current(), address, signal),
        ),
    describeTlsError,
  };
}

async function listenBounded(
  { clock, tls, isOptional, onTlsFailure, onListening }: PeerDialerOptions,
  where: HostPort,
  handler: RawHandler,
): Promise<PeerListener> {
  const server = await HttpListener.open({
    where,
    handler: ({ url, method, headers, body }, { host, ...client }) =>
      handler(
        new Request(url, {
          method,
          headers,
          body: method === "POST" ? body : null,
        }),
        {
          ...client,
          remoteAddr: { transport: "tcp", hostname: host, port: 0 },
        },
      ),
    limits: {
      ...HTTP_LISTENER_LIMITS,
      ...STRANGER_LIMITS,
      maxConnections: shareFiles(openFileLimit()).peers,
    },
    clock,
    tls: tls && { source: tls, isOptional, onFailure: onTlsFailure },
    upgrades: true,
  });
  onListening(() => server.stats());
  return {
    address: server.address,
    close: () => Promise.resolve(server.close()),
  };
}

/**
 * Calls that follow each other share their connections, because a stranger can cause many, and each TLS handshake takes
 * time and memory. None is reused after a second: one to a vanished peer would swallow every call.
 */
class SecureClients {
  readonly #options: { readonly tls: TlsStore; readonly clock: Clock };
  #current: {
    readonly client: Deno.HttpClient;
    readonly timer: Timer;
    users: number;
  } | null = null;
  #isClosed = false;

  constructor(tls: TlsStore, clock: Clock) {
    this.#options = { tls, clock };
  }

  dial(address: HostPort): PeerConnection {
    const { tls, clock } = this.#options;
    const { cert, key, ca } = tls.current();
    const own = this.#current ??= {
      client: Deno.createHttpClient({
        http1: true,
        http2: false,
        cert,
        key,
        ...(ca === null ? {} : { caCerts: [ca] }),
      }),
      timer: clock.after(SHARED_CLIENT_MS, () => this.#retire()),
      users: 0,
    };
    own.users += 1;
    if (this.#isClosed) this.#retire();
    let isOpen = true;
    const close = (): void => {
      if (isOpen && --own.users === 0 && own !== this.#current) {
        own.client.close();
      }
      isOpen = false;
    };
    return { ...createPeerConnection("https", address, own.client), close };
  }

  close(): void {
    this.#isClosed = true;
    this.#retire();
  }

  #retire(): void {
    this.#current?.timer.cancel();
    if (this.#current?.users === 0) this.#current.client.close();
    this.#current = null;
  }
}

/** Connects and completes the mutual TLS handshake. */
async function connectSecure(
  tls: TlsStore,
  { host: hostname, port }: HostPort,
  signal: AbortSignal,
): Promise<Deno.TlsConn> {
  signal.throwIfAborted();
  const { cert, key, ca } = tls.current();
  const caCerts = ca === null ? [] : [ca];
  const connecting = Deno.connectTls({ hostname, port, caCerts, cert, key });
  const { promise: aborted, reject } = Promise.withResolvers<never>();
  const end = (): void => reject(signal.reason);
  signal.addEventListener("abort", end, { once: true });
  try {
    const conn = await Promise.race([connecting, aborted]);
    await Promise.race([conn.handshake(), aborted]);
    return conn;
  } catch (error) {
    // A connect cannot be aborted, so close the connection if it succeeds later.
    connecting.then((conn) => conn.close(), () => {});
    throw error;
  } finally {
    signal.removeEventListener("abort", end);
  }
}

async function isClear(
  { isOptional }: PeerDialerOptions,
  tls: TlsStore,
  address: HostPort,
  signal: AbortSignal,
): Promise<boolean> {
  return isOptional && !await speaksTls(tls, address, signal);
}

/** Probes for TLS. A plaintext server fails the handshake at once. */
async function speaksTls(
  tls: TlsStore,
  { host: hostname, port }: HostPort,
  signal: AbortSignal,
): Promise<boolean> {
  const { cert, key, ca } = tls.current();
  const caCerts = ca === null ? [] : [ca];
  const greeting = tryHandshake({ hostname, port, caCerts, cert, key });
  // The probe cannot be aborted: with a silent address it stays pending until TCP times out.
  const limits = {
    clock: systemClock(),
    timeoutMs: TLS_PROBE_TIMEOUT_MS,
    signal,
  };
  return (await withTimeout(greeting, limits))?.value ?? false;
}

async function tryHandshake(
  options: Parameters<typeof Deno.connectTls>[0],
): Promise<boolean> {
  try {
    using conn = await Deno.connectTls(options);
    await conn.handshake();
    return true;
  } catch {
    return false;
  }
}

/**
 * Opens a mutual TLS connection with `TCP_NODELAY`, which Deno's own TLS sockets cannot set. Without it, a frame that
 * follows an unanswered one waits 40 ms.
 *
 * @param identity The certificates.
 * @param address The peer's address.
 * @param signal Ends the attempt.
 * @returns The socket; null after any failure. Deno's client has reached the peer before, and reports failures better.
 */
async function connectUndelayedTls(
  { cert, key, ca }: TlsIdentity,
  { host, port }: HostPort,
  signal: AbortSignal,
): Promise<StreamSocket | null> {
  let socket: tls.TLSSocket | null = null;
  try {
    socket = tls.connect({
      host,
      port,
      cert,
      key,
      rejectUnauthorized: true,
      ...(net.isIP(host) === 0 ? { servername: host } : {}),
      ...(ca === null ? {} : { ca }),
    });
    // An error closes the socket, which ends its reader.
    socket.on("error", () => {});
    await once(socket, "secureConnect", { signal });
    return streamSocketOf(socket.setNoDelay(true));
  } catch {
    socket?.destroy();
    return null;
  }
}

function streamSocketOf(socket: net.Socket): StreamSocket {
  const reader = createSocketReader(socket);
  let rest: Uint8Array | null = null;
  return {
    async read(buffer): Promise<number | null> {
      const chunk = rest ?? await reader.read();
      if (chunk === null) return null;
      const count = Math.min(chunk.length, buffer.length);
      buffer.set(chunk.subarray(0, count));
      rest = count < chunk.length ? chunk.subarray(count) : null;
      return count;
    },
    write: (bytes) =>
      new Promise((resolve, reject) => {
        socket.write(
          bytes,
          (error) => error ? reject(error) : resolve(bytes.length),
        );
      }),
    close(): void {
      reader.stop();
      socket.destroy();
    },
  };
}
