/**
 * Accepts TCP connections, terminates TLS and enforces connection limits. It parses no HTTP itself: http1.ts does that
 * for the API, and peers/dialer.ts for the peer port.
 *
 * @module
 */
import net from "node:net";
import tls from "node:tls";
import { type Clock, every, formatHostPort, type HostPort, messageOf, type Timer } from "../../../base/mod.ts";
import { noteLargeMessage } from "../os/garbage_collection.ts";
import type { TlsSource } from "../tls/store.ts";
import {
  ConnectionTable,
  type HttpConnection,
  type HttpListenerLimits,
  type HttpListenerStats,
} from "./connection_table.ts";

/** The first byte of a TLS handshake record. No HTTP request starts with it. */
const TLS_HANDSHAKE = 0x16;
/** The default of `node:net`. */
const BACKLOG = 511;
/** How often unauthenticated TLS connections are checked for input. Deno reads a few megabytes in this time. */
const INPUT_POLL_MS = 20;
export const MAX_HEADER_BYTES = 16 << 10;
/** A client with more unanswered requests on one connection is disconnected. */
export const MAX_PIPELINED = 4;

export interface HttpListenerOptions {
  /** Port 0 picks a free port. */
  readonly where: HostPort;
  readonly limits: HttpListenerLimits;
  readonly clock: Clock;
  /** Without it, the listener speaks plaintext. */
  readonly tls?: {
    readonly source: TlsSource;
    readonly onFailure: (why: string) => void;
    /** Whether a browser that comes without TLS is redirected. */
    readonly redirects?: boolean;
  } | null;
}

/** Speaks HTTP on an accepted socket, after any TLS handshake. */
type ServeSocket = (socket: net.Socket, connection: HttpConnection, listener: HttpListener) => void;

/**
 * A TCP port with TLS and limits. `Deno.serve` has no limits, can't refuse HTTP/2, ask for a client's certificate or
 * reload its own, and ends when it runs out of file descriptors.
 */
export class HttpListener {
  readonly table: ConnectionTable;
  /** The connections with a large body that is read only to be dropped. http1.ts adds them, and limits them. */
  readonly discarding = new Set<HttpConnection>();
  readonly #options: HttpListenerOptions;
  readonly #server = net.createServer({ noDelay: true }, (raw) => this.#accept(raw));
  /** The function that serves each connection after its TLS handshake, keyed by `addressPairOf()`. */
  readonly #handshakes = new Map<string, (socket: net.Socket) => void>();
  /** For each unauthenticated TLS connection, the function that counts its new input, and returns its size. */
  readonly #polled = new Map<HttpConnection, () => number>();
  /** Runs only while there are such connections. */
  #pollTimer: Timer | null = null;
  #tlsServer: tls.Server | null = null;
  #unwatch = (): void => {};
  #timer: Timer | null = null;
  /** Null until a shutdown begins. Resolves when the last connection has closed. */
  #drained: PromiseWithResolvers<void> | null = null;
  #port = 0;

  private constructor(options: HttpListenerOptions, private readonly serve: ServeSocket) {
    this.table = new ConnectionTable(options.limits);
    this.#options = options;
  }

  /**
   * @param protocols What a TLS client may choose by ALPN.
   * @throws {Error} If it can't listen.
   */
  static async open(options: HttpListenerOptions, protocols: string[], serve: ServeSocket): Promise<HttpListener> {
    const listener = new HttpListener(options, serve);
    await listener.#listen();
    if (options.tls) listener.#serveTls(options.tls, protocols);
    listener.#timer = every(options.clock, options.limits.sweepIntervalMs, () => listener.#sweep());
    return listener;
  }

  get isShuttingDown(): boolean {
    return this.#drained !== null;
  }

  get address(): HostPort {
    return { host: this.#options.where.host, port: this.#port };
  }

  stats(): HttpListenerStats {
    return this.table.stats();
  }

  /** Stops accepting connections and requests, and waits until the active requests are answered. */
  async shutdown(): Promise<void> {
    this.#drained ??= Promise.withResolvers();
    this.#server.close();
    for (const connection of this.table.all()) {
      if (connection.active === 0) connection.close();
    }
    if (this.stats().connections > 0) await this.#drained.promise;
    this.close();
  }

  /** Closes all connections at once. */
  close(): void {
    this.#timer?.cancel();
    this.#pollTimer?.cancel();
    this.#unwatch();
    this.#server.close();
    for (const connection of this.table.all()) connection.close();
  }

  async #listen(): Promise<void> {
    const { where } = this.#options;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    this.#server.on(
      "error",
      (cause) => reject(new Error(`Could not listen on ${formatHostPort(where)}: ${messageOf(cause)}`, { cause })),
    );
    this.#server.listen(where, resolve);
    await promise;
    const address = this.#server.address();
    // A listening TCP server always has an address object. The other types are for pipes and closed servers.
    if (address !== null && typeof address === "object") this.#port = address.port;
  }

  /**
   * Counts the input that has caused no event: TLS records without data, and whatever follows a handshake message that
   * is too fragmented for Deno's buffer. Deno then keeps reading into memory, and reports no error.
   */
  #pollInput(): void {
    for (const [connection, countInput] of this.#polled) {
      if (!this.table.isUnauthenticated(connection)) {
        this.#polled.delete(connection);
        continue;
      }
      const newBytes = countInput();
      this.table.hold(connection, newBytes);
      noteLargeMessage(newBytes);
    }
    if (this.#polled.size > 0) return;
    this.#pollTimer?.cancel();
    this.#pollTimer = null;
  }

  #sweep(): void {
    this.table.closeExpired(this.#options.clock.nowMs());
    // When an accept fails for lack of file descriptors, Deno silently stops accepting. That cannot be detected, so
    // every sweep tells the internal handle to listen again.
    if (this.#server.listening) Reflect.get(this.#server, "_handle")?.listen?.(BACKLOG);
  }

  #accept(raw: net.Socket): void {
    const { clock, tls } = this.#options;
    // After a TLS handshake this is the decrypted socket, which must be destroyed along with the raw one.
    let socket = raw;
    const close = (): void => {
      socket.destroy();
      raw.destroy();
    };

    raw.on("error", close).once("close", () => {
      close();
      this.table.delete(connection);
      this.discarding.delete(connection);
      if (this.stats().connections === 0) this.#drained?.resolve();
    });
    const connection = this.table.add(raw.remoteAddress ?? "", clock.nowMs(), close);
    let countedBytes = 0;
    const countInput = (): number => {
      const newBytes = raw.bytesRead - countedBytes;
      countedBytes += newBytes;
      this.table.countInput(connection, newBytes);
      return newBytes;
    };

    const serve = (opened: net.Socket): void => {
      socket = opened;
      if (tls) consumeAllInput(opened, close);
      opened.on("data", countInput);
      this.serve(opened, connection, this);
    };
    if (tls) this.#acceptTls(raw, connection, serve, countInput);
    else serve(raw);
  }

  /** Starts the handshake when the client speaks. `serve` receives the decrypted socket. */
  #acceptTls(
    raw: net.Socket,
    connection: HttpConnection,
    serve: (socket: net.Socket) => void,
    countInput: () => number,
  ): void {
    const addressPair = addressPairOf(raw);
    raw.once("close", () => this.#handshakes.delete(addressPair));
    // Wait for the first bytes, so that an idle connection gets no TLS state.
    raw.once("data", (first: Uint8Array) => {
      const mayRedirect = this.#options.tls?.redirects && first[0] !== TLS_HANDSHAKE;
      const redirect = mayRedirect ? redirectToHttps(first) : null;
      if (redirect !== null) {
        raw.on("data", countInput).end(redirect);
        return;
      }

      // Put the bytes back for the TLS server. The table closes a connection that exceeds the handshake rate limit.
      raw.pause().unshift(first);
      if (!this.table.admitCostly(connection)) return;
      this.#handshakes.set(addressPair, serve);
      this.#polled.set(connection, countInput);
      this.#pollTimer ??= every(this.#options.clock, INPUT_POLL_MS, () => this.#pollInput());
      this.#tlsServer?.emit("connection", raw);
    });
  }

  /** New connections get the current certificates; established ones keep theirs. */
  #serveTls({ source, onFailure }: NonNullable<HttpListenerOptions["tls"]>, protocols: string[]): void {
    const context = (): tls.SecureContextOptions => {
      const { cert, key, ca } = source.current();
      const options: tls.SecureContextOptions = { cert, key, minVersion: "TLSv1.2" };
      if (ca !== null) options.ca = ca;
      return options;
    };

    const server = tls.createServer({
      ...context(),
      requestCert: source.requiresClientCertificate,
      rejectUnauthorized: source.requiresClientCertificate,
      ALPNProtocols: protocols,
      handshakeTimeout: this.#options.limits.firstRequestMs,
    }, (socket) => {
      const serve = this.#handshakes.get(addressPairOf(socket));
      socket.on("error", () => socket.destroy());
      // The entry is missing if the connection closed during the handshake.
      if (serve) serve(socket.setNoDelay(true));
      else socket.destroy();
    });
    server.on("tlsClientError", (error, socket) => {
      socket.destroy();
      onFailure(messageOf(error));
    });
    this.#tlsServer = server;
    this.#unwatch = source.onChange(() => server.setSecureContext(context()));
  }
}

/**
 * Makes every byte that a TLS socket receives cause a `data` event, where it can be counted. Deno cannot stop reading
 * such a socket: while it is paused, and after the client's close_notify, input silently piles up in memory.
 */
function consumeAllInput(socket: net.Socket, close: () => void): void {
  socket.on("pause", () => socket.resume());
  socket.once("end", close);
}

/**
 * Builds the redirect for a browser's plaintext request; null for any other client. Load balancers count a redirect as
 * a passed health check, and would take a standby for the primary.
 */
export function redirectToHttps(request: Uint8Array): string | null {
  const text = new TextDecoder().decode(request.subarray(0, MAX_HEADER_BYTES));
  const path = /^GET (\/[!-~]*) HTTP/.exec(text)?.[1];
  const host = /^host: *([\w.:[\]-]+)\r/im.exec(text)?.[1];
  const isBrowser = /^(upgrade-insecure-requests|sec-fetch-dest):/im.test(text);
  if (!path || !host || !isBrowser) return null;
  return `HTTP/1.1 307 Temporary Redirect\r\nlocation: https://${host}${path}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`;
}

/** A TLS socket exposes its addresses but not the underlying socket, so the addresses identify it. */
function addressPairOf({ remoteAddress, remotePort, localAddress }: net.Socket): string {
  return `${remoteAddress} ${remotePort} ${localAddress}`;
}
