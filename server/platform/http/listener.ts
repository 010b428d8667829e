import { Buffer } from "node:buffer";
import { once } from "node:events";
import http from "node:http";
import type { IncomingMessage } from "node:http";
import net from "node:net";
import tls from "node:tls";
import {
  chunksOf,
  type Clock,
  every,
  formatHostPort,
  type HostPort,
  messageOf,
  type Timer,
} from "../../../base/mod.ts";
import {
  ConnectionTable,
  type HttpConnection,
  type HttpListenerLimits,
  type HttpListenerStats,
} from "./connection_table.ts";
import { noteLargeMessage } from "../os/garbage_collection.ts";
import type { RouteRequest } from "./route.ts";
import { limitSocketBuffers } from "../os/socket_buffers.ts";
import type { TlsSource } from "../tls/verify.ts";

/** The first byte of a TLS handshake record. No HTTP request starts with it. */
const TLS_HANDSHAKE = 0x16;
/** The default of `node:net`. */
const BACKLOG = 511;
const MAX_HEADER_BYTES = 16 << 10;
/** A client with more unanswered requests on one connection is disconnected. */
export const MAX_PIPELINED = 4;
/** A connection keeps buffers as large as its largest write, so more is written in pieces. */
const PIECE_BYTES = 16 << 10;
const MAX_DISCARDING = 4;

/** What a handler knows of its connection. */
export interface HttpClient {
  readonly host: string;
  /** Call it once the request has shown a valid credential. Until then the connection counts as unauthenticated. */
  trust(caller: string): void;
  /** The caller of the first such request; null before it. */
  trusted(): string | null;
  /** Calls a function once the response is sent, or its connection is lost. */
  onSent(run: () => void): void;
}

interface HttpListenerOptions {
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

export interface Http1Options extends HttpListenerOptions {
  /** A response with a `content-length` is sent whole, and any other is streamed. */
  readonly handler: (request: RouteRequest, client: HttpClient) => Response | Promise<Response>;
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

/** Serves HTTP/1.1 with the parser of `node:http`. */
export async function listenHttp1(options: Http1Options): Promise<HttpListener> {
  const connections = new WeakMap<net.Socket, HttpConnection>();
  // It only parses, and does not listen. The table has the time limits.
  const parser = http.createServer(
    { maxHeaderSize: MAX_HEADER_BYTES, keepAliveTimeout: 0 },
    (message, out) => {
      const { socket } = message;
      const connection = connections.get(socket);
      if (!connection || socket.destroyed || connection.active >= MAX_PIPELINED) return void socket.destroy();
      // deno-lint-ignore house/owned-work -- A request ends with its connection, which the listener owns.
      respond(options, listener, connection, message, out).catch(() => socket.destroy());
    },
  );
  // Deno keeps a connection alive only if its server listens.
  Object.defineProperty(parser, "listening", { value: true });
  const listener = await HttpListener.open(options, ["http/1.1"], (socket, connection) => {
    connections.set(socket, connection);
    parser.emit("connection", socket);
  });
  limitSocketBuffers(listener.address.port);
  return listener;
}

/**
 * Passes one HTTP/1 request to the handler, and writes its response. Throughout, it tells the connection table what the
 * connection costs: that a request is active, how many bytes are unsent, and since when the client has not read. The
 * table cuts connections by those facts, and a closed socket aborts the request.
 *
 * A body that the handler does not take is discarded: at once if the method has none, else after the handler. The
 * response is written in one of three ways. A short text goes out in one call. A long text goes out in pieces, each
 * after the socket has drained, and its last byte is kept for `end()`. A stream goes out in pieces too.
 */
async function respond(
  { handler, clock }: Http1Options,
  listener: HttpListener,
  connection: HttpConnection,
  message: IncomingMessage,
  out: http.ServerResponse,
): Promise<void> {
  const { table } = listener;
  const { socket } = message;
  const request = new IncomingRequest(message);
  let heldBytes = 0;
  let isSent = false;
  let onSent = (): void => {};
  const sent = (): void => {
    isSent = true;
    onSent();
  };
  const abort = (): void => {
    request.abort();
    sent();
  };
  connection.active += 1;
  // The platform reads a body into memory whether or not anybody takes it, and faster than it can be dropped. A few
  // are read to their end, so that their clients get the response. Other connections are closed.
  const discardBody = (): void => {
    const isLarge = request.headers.has("transfer-encoding") ||
      Number(request.headers.get("content-length")) > PIECE_BYTES;
    if (message.readableFlowing || message.resume().complete || !isLarge) return;
    if (listener.discarding.size >= MAX_DISCARDING) return void socket.destroy();
    listener.discarding.add(connection);
    message.once("end", () => listener.discarding.delete(connection));
  };
  if (!["POST", "PUT", "PATCH"].includes(request.method)) discardBody();
  // Deno's parser keeps the last bytes that it was given, which can be a whole body, while the connection is open.
  message.once("end", () => Reflect.set(Reflect.get(socket, "parser") ?? {}, "_lastRawPacket", undefined));
  socket.once("close", abort);
  out.once("finish", () => {
    socket.off("close", abort);
    sent();

    connection.active -= 1;
    connection.idleSinceMs = clock.nowMs();
    connection.stalledSinceMs = null;
    table.hold(connection, -heldBytes);
    if (listener.isShuttingDown) socket.destroySoon();
  });
  const response = await handler(request, {
    host: connection.host,
    trust: (caller) => table.trust(connection, caller),
    trusted: () => connection.caller === connection.host ? null : connection.caller,
    onSent: (run) => isSent ? run() : onSent = run,
  });
  discardBody();
  const bodyBytes = Number(request.headers.get("content-length"));
  if (bodyBytes > PIECE_BYTES) noteLargeMessage(Math.min(bodyBytes, 1 << 20));
  const { status, headers, body } = response;
  out.writeHead(status, [...headers].flat());
  const hold = (bytes: number): void => {
    // Unsent output is held three times: as text, as bytes, and encrypted.
    heldBytes = 3 * bytes;
    if (heldBytes === 0) return;
    connection.stalledSinceMs ??= clock.nowMs();
    table.hold(connection, heldBytes);
  };
  const write = async (bytes: Uint8Array): Promise<void> => {
    if (bytes.length > PIECE_BYTES) noteLargeMessage(bytes.length);
    for (let at = 0; at < bytes.length; at += PIECE_BYTES) {
      if (out.write(bytes.subarray(at, at + PIECE_BYTES))) continue;
      connection.stalledSinceMs ??= clock.nowMs();
      await once(out, "drain", { signal: request.signal });
      connection.stalledSinceMs = null;
    }
  };
  if (headers.has("content-length") || !body) {
    const text = await response.text();
    if (text.length < PIECE_BYTES) return hold(out.end(text).writableLength);
    const bytes = Buffer.from(text);
    hold(bytes.length);
    await write(bytes.subarray(0, -1));
    connection.stalledSinceMs ??= clock.nowMs();
    return void out.end(bytes.subarray(-1));
  }
  out.flushHeaders();
  // At most one chunk is buffered.
  for await (const chunk of chunksOf(response, request.signal)) await write(chunk);
  // Over TLS, Deno never finishes a response if `end()` writes no bytes.
  if (out.chunkedEncoding) out.end();
  else socket.destroySoon();
}

/** A request. Its signal and its stream are created lazily, because they cost more than a whole put. */
class IncomingRequest implements RouteRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Headers = new Headers();
  #aborting: AbortController | null = null;
  #body: ReadableStream<Uint8Array<ArrayBuffer>> | null = null;

  /** @throws {TypeError} If the host or the target is malformed. */
  constructor(private readonly message: IncomingMessage) {
    const { method = "", url = "", rawHeaders } = message;
    for (let at = 0; at < rawHeaders.length; at += 2) {
      this.headers.append(rawHeaders[at] ?? "", rawHeaders[at + 1] ?? "");
    }
    const host = this.headers.get("host") || "localhost";
    if (!/^[\w.:[\]-]+$/.test(host)) throw new TypeError("The host is malformed");
    this.method = method;
    this.url = url.startsWith("/") ? `http://${host}${url}` : new URL(url).href;
  }

  get signal(): AbortSignal {
    return (this.#aborting ??= new AbortController()).signal;
  }

  get body(): ReadableStream<Uint8Array<ArrayBuffer>> | null {
    if (!this.headers.has("content-length") && !this.headers.has("transfer-encoding")) return null;
    // A reader that stops early must leave the socket open for the response.
    return this.#body ??= ReadableStream.from(this.message.iterator({ destroyOnReturn: false }));
  }

  text(): Promise<string> {
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      this.message.on("data", (chunk) => chunks.push(chunk)).on("error", reject).on(
        "end",
        () => resolve(Buffer.concat(chunks).toString()),
      );
    });
  }

  /** Tells the handler that the client has gone. */
  abort(): void {
    (this.#aborting ??= new AbortController()).abort();
  }
}
