import net from "node:net";
import tls from "node:tls";
import { type Clock, every, formatHostPort, type HostPort, messageOf, type Timer } from "../../../base/mod.ts";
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
  /** The connections with a large body that is read only to be dropped. */
  readonly discarding = new Set<HttpConnection>();
  readonly #options: HttpListenerOptions;
  readonly #server = net.createServer({ noDelay: true }, (raw) => this.#accept(raw));
  /** The continuation of each handshake in progress. */
  readonly #handshakes = new Map<string, (socket: net.Socket) => void>();
  #secure: tls.Server | null = null;
  #unwatch = (): void => {};
  #timer: Timer | null = null;
  /** Null until a shutdown. */
  #emptied: PromiseWithResolvers<void> | null = null;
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
    return this.#emptied !== null;
  }

  get address(): HostPort {
    return { host: this.#options.where.host, port: this.#port };
  }

  stats(): HttpListenerStats {
    return this.table.stats();
  }

  /** Stops accepting connections and requests, and waits until the active requests are answered. */
  async shutdown(): Promise<void> {
    this.#emptied ??= Promise.withResolvers();
    this.#server.close();
    for (const connection of this.table.all()) {
      if (connection.active === 0) connection.close();
    }
    if (this.stats().connections > 0) await this.#emptied.promise;
    this.close();
  }

  /** Closes all connections at once. */
  close(): void {
    this.#timer?.cancel();
    this.#unwatch();
    this.#server.close();
    for (const connection of this.table.all()) connection.close();
  }

  async #listen(): Promise<void> {
    const { where } = this.#options;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    this.#server.on(
      "error",
      (cause) => reject(new Error(`Can't listen at ${formatHostPort(where)}: ${messageOf(cause)}`, { cause })),
    );
    this.#server.listen(where, resolve);
    await promise;
    const address = this.#server.address();
    this.#port = typeof address === "object" ? address?.port ?? 0 : 0;
  }

  #sweep(): void {
    this.table.closeExpired(this.#options.clock.nowMs());
    // After an accept has failed for lack of files, Deno reports nothing and accepts no more until it is told to
    // listen.
    if (this.#server.listening) Reflect.get(this.#server, "_handle")?.listen?.(BACKLOG);
  }

  #accept(raw: net.Socket): void {
    const { clock, tls } = this.#options;
    let socket = raw;
    const close = (): void => {
      socket.destroy();
      raw.destroy();
    };
    raw.on("error", close).once("close", () => {
      close();
      this.table.delete(connection);
      this.discarding.delete(connection);
      if (this.stats().connections === 0) this.#emptied?.resolve();
    });
    const connection = this.table.add(raw.remoteAddress ?? "", clock.nowMs(), close);
    const serve = (opened: net.Socket): void => this.serve(socket = opened, connection, this);
    if (!tls) return serve(raw);
    const ends = addressPairOf(raw);
    raw.once("close", () => this.#handshakes.delete(ends));
    // Wait for the first bytes, so that a silent connection gets no TLS state.
    raw.once("data", (first: Uint8Array) => {
      const redirect = tls.redirects && first[0] !== TLS_HANDSHAKE && redirectToHttps(first);
      if (redirect) return void raw.end(redirect);
      raw.pause().unshift(first);
      if (!this.table.admitCostly(connection)) return;
      this.#handshakes.set(ends, serve);
      this.#secure?.emit("connection", raw);
    });
  }

  /** New connections get the current certificates; established ones keep theirs. */
  #serveTls({ source, onFailure }: NonNullable<HttpListenerOptions["tls"]>, protocols: string[]): void {
    const context = (): tls.SecureContextOptions => {
      const { cert, key, ca } = source.current();
      return { cert, key, minVersion: "TLSv1.2", ...ca === null ? {} : { ca } };
    };
    const server = this.#secure = tls.createServer({
      ...context(),
      requestCert: source.asksCallers,
      rejectUnauthorized: source.asksCallers,
      ALPNProtocols: protocols,
      handshakeTimeout: this.#options.limits.firstRequestMs,
    }, (socket) => {
      const serve = this.#handshakes.get(addressPairOf(socket));
      socket.on("error", () => socket.destroy());
      if (serve) serve(socket.setNoDelay(true));
      else socket.destroy();
    });
    server.on("tlsClientError", (error, socket) => {
      socket.destroy();
      onFailure(messageOf(error));
    });
    this.#unwatch = source.onChange(() => server.setSecureContext(context()));
  }
}

/** Only for a browser: load balancers count a redirect as a passed check, and would take a standby for the primary. */
export function redirectToHttps(request: Uint8Array): string | null {
  const text = new TextDecoder().decode(request.subarray(0, MAX_HEADER_BYTES));
  const path = /^GET (\/[!-~]*) HTTP/.exec(text)?.[1];
  const host = /^host: *([\w.:[\]-]+)\r/im.exec(text)?.[1];
  if (!path || !host || !/^(upgrade-insecure-requests|sec-fetch-dest):/im.test(text)) return null;
  return `HTTP/1.1 307 Temporary Redirect\r\nlocation: https://${host}${path}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n`;
}

/** A TLS socket exposes its addresses but not the underlying socket, so the addresses identify it. */
function addressPairOf({ remoteAddress, remotePort, localAddress }: net.Socket): string {
  return `${remoteAddress} ${remotePort} ${localAddress}`;
}
