import { Buffer } from "node:buffer";
import http from "node:http";
import type { IncomingMessage } from "node:http";
import net from "node:net";
import type { Writable } from "node:stream";
import tls from "node:tls";
import {
  type BeginRawResponse,
  type Clock,
  formatHostPort,
  type HostPort,
  messageOf,
  type RawResponse,
  type Timer,
} from "../../../base/mod.ts";
import {
  ConnectionTable,
  type HttpConnection,
  type HttpListenerLimits,
  type HttpListenerStats,
} from "./connection_table.ts";
import type { RouteRequest } from "./route.ts";
import type { TlsSource } from "./tls_store.ts";

/** The first byte of a TLS handshake record. No HTTP request starts with it. */
const TLS_HANDSHAKE = 0x16;
const MAX_HEADER_BYTES = 16 << 10;
/** A client with more unanswered requests on one connection is disconnected. */
const MAX_PIPELINED = 4;
/** A longer text would be copied to the heap once more, to join it with its header. */
const LARGE_TEXT_CHARS = 16 << 10;
const SWITCHING_PROTOCOLS = 101;

/** What a handler knows of its connection. */
export interface HttpClient {
  readonly host: string;
  /** Call it once the request has shown a valid credential. Until then the connection has a stranger's limits. */
  trust(): void;
  /** Lets `begin` write the body after the headers. The `Response` must have a null body. */
  answerRaw(begin: BeginRawResponse): void;
}

/** The options of {@linkcode HttpListener.open}. */
export interface HttpListenerOptions {
  /** Port 0 picks a free port. */
  readonly where: HostPort;
  /** A response with a `content-length` is sent whole, and any other is streamed. */
  readonly handler: (
    request: RouteRequest,
    client: HttpClient,
  ) => Response | Promise<Response>;
  readonly limits: HttpListenerLimits;
  readonly clock: Clock;
  /** Without it, the listener speaks in clear. */
  readonly tls?: {
    readonly source: TlsSource;
    /** Whether clients without TLS are accepted too. */
    readonly isOptional: boolean;
    readonly onFailure: (why: string) => void;
  } | null;
  /** Runs the handling of a request, given the platform's response object. It is for tracing. */
  readonly around?:
    | ((response: object, handle: () => void) => void)
    | undefined;
  /** Whether the handler may switch protocols. Otherwise a request for that is served like any other. */
  readonly upgrades?: boolean;
}

/**
 * An HTTP/1.1 server with limits. `Deno.serve` has none, can't refuse HTTP/2, ask for a client's certificate or reload
 * its own, and ends the process when it runs out of files.
 */
export class HttpListener {
  readonly #options: HttpListenerOptions;
  readonly #table: ConnectionTable;
  readonly #server = net.createServer(
    { noDelay: true },
    (raw) => this.#accept(raw),
  );
  /** It only parses, and does not listen. The table has the time limits. */
  readonly #parser = http.createServer({
    maxHeaderSize: MAX_HEADER_BYTES,
    keepAliveTimeout: 0,
  });
  readonly #connections = new WeakMap<net.Socket, HttpConnection>();
  /** What to do after each handshake that is under way. */
  readonly #handshakes = new Map<string, (socket: net.Socket) => void>();
  #secure: tls.Server | null = null;
  #unwatch = (): void => {};
  #timer: Timer | null = null;
  /** Null until a shutdown. */
  #emptied: PromiseWithResolvers<void> | null = null;
  #port = 0;

  private constructor(options: HttpListenerOptions) {
    this.#options = options;
    this.#table = new ConnectionTable(options.limits);
    // Deno keeps a connection alive only if its server listens.
    Object.defineProperty(this.#parser, "listening", { value: true });
    const { around = (_response, handle) => handle() } = options;
    this.#parser.on(
      "request",
      (message, out) => around(out, () => this.#serve(message, out)),
    );
    if (!options.upgrades) return;
    this.#parser.on("upgrade", (message, _socket, early) => {
      if (early.length > 0) message.socket.destroy();
      else this.#serve(message, null);
    });
  }

  /** @throws {Error} If it can't listen. */
  static async open(options: HttpListenerOptions): Promise<HttpListener> {
    const listener = new HttpListener(options);
    await listener.#listen();
    return listener;
  }

  get address(): HostPort {
    return { host: this.#options.where.host, port: this.#port };
  }

  stats(): HttpListenerStats {
    return this.#table.stats();
  }

  /** Stops accepting connections and requests, and waits until the active requests are answered. */
  async shutdown(): Promise<void> {
    this.#emptied ??= Promise.withResolvers();
    this.#server.close();
    for (const connection of this.#table.all()) {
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
    for (const connection of this.#table.all()) connection.close();
  }

  async #listen(): Promise<void> {
    const { where, tls } = this.#options;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    // Later errors are failed accepts, as when files run out. They cost only that connection.
    this.#server.on(
      "error",
      (cause) =>
        reject(
          new Error(
            `Can't listen at ${formatHostPort(where)}: ${messageOf(cause)}`,
            { cause },
          ),
        ),
    );
    this.#server.listen(
      where,
      resolve,
    );
    await promise;
    const address = this.#server.address();
    this.#port = typeof address === "object" ? address?.port ?? 0 : 0;
    if (tls) this.#serveTls(tls);
    this.#sweep();
  }

  #sweep(): void {
    const { clock, limits } = this.#options;
    this.#table.closeExpired(clock.nowMs());
    this.#timer = clock.after(limits.sweepIntervalMs, () => this.#sweep());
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
      this.#table.delete(connection);
      if (this.stats().connections === 0) this.#emptied?.resolve();
    });
    const connection = this.#table.add(
      raw.remoteAddress ?? "",
      clock.nowMs(),
      close,
    );
    const parse = (opened: net.Socket): void => {
      this.#connections.set(socket = opened, connection);
      this.#parser.emit("connection", opened);
    };
    if (!tls) return parse(raw);
    const ends = addressPairOf(raw);
    raw.once("close", () => this.#handshakes.delete(ends));
    // A connection that says nothing gets no TLS state.
    raw.once("data", (first: Uint8Array) => {
      raw.pause().unshift(first);
      if (first[0] === TLS_HANDSHAKE || !tls.isOptional) {
        if (!this.#table.admitHandshake(connection)) return;
        this.#handshakes.set(ends, parse);
        this.#secure?.emit("connection", raw);
      } else {
        parse(raw);
        raw.resume();
      }
    });
  }

  /** New connections get the current certificates; established ones keep theirs. */
  #serveTls(
    { source, onFailure }: NonNullable<HttpListenerOptions["tls"]>,
  ): void {
    const context = (): tls.SecureContextOptions => {
      const { cert, key, ca } = source.current();
      return { cert, key, minVersion: "TLSv1.2", ...ca === null ? {} : { ca } };
    };
    const server = this.#secure = tls.createServer({
      ...context(),
      requestCert: source.asksCallers,
      rejectUnauthorized: source.asksCallers,
      ALPNProtocols: ["http/1.1"],
      handshakeTimeout: this.#options.limits.firstRequestMs,
    }, (socket) => {
      const parse = this.#handshakes.get(addressPairOf(socket));
      socket.on("error", () => socket.destroy());
      if (parse) parse(socket.setNoDelay(true));
      else socket.destroy();
    });
    server.on("tlsClientError", (error, socket) => {
      socket.destroy();
      onFailure(messageOf(error));
    });
    this.#unwatch = source.onChange(() => server.setSecureContext(context()));
  }

  /** `out` is null for a request to switch protocols, whose socket the parser has given up. */
  #serve(message: http.IncomingMessage, out: http.ServerResponse | null): void {
    const { socket } = message;
    const connection = this.#connections.get(socket);
    if (!connection || socket.destroyed || connection.active >= MAX_PIPELINED) {
      return void socket.destroy();
    }
    this.#respond(message, out, connection).catch(() => socket.destroy());
  }

  async #respond(
    message: http.IncomingMessage,
    out: http.ServerResponse | null,
    connection: HttpConnection,
  ): Promise<void> {
    const { handler, clock } = this.#options;
    const { socket } = message;
    const request = new IncomingRequest(message);
    let heldBytes = 0;
    const finish = (): void => {
      socket.off("close", abort);
      // The next request comes behind what is left of this body.
      message.resume();
      connection.active -= 1;
      connection.idleSinceMs = clock.nowMs();
      connection.stalledSinceMs = null;
      this.#table.hold(connection, -heldBytes);
      if (this.#emptied) socket.destroySoon();
    };
    const abort = (): void => request.abort();
    connection.active += 1;
    socket.once("close", abort);
    out?.once("finish", finish);
    const raw: { begin: BeginRawResponse | null } = { begin: null };
    const response = await handler(request, {
      host: connection.host,
      trust: () => this.#table.trust(connection),
      answerRaw: (begin) => raw.begin = begin,
    });
    const { status, headers } = response;
    if (
      out && !raw.begin && (headers.has("content-length") || !response.body)
    ) {
      const text = await response.text();
      out.writeHead(status, [...headers].flat()).end(
        text.length < LARGE_TEXT_CHARS ? text : Buffer.from(text),
      );
      // What the kernel has not taken waits as text, as bytes, and encrypted.
      heldBytes = 3 * out.writableLength;
      if (heldBytes === 0) return;
      connection.stalledSinceMs ??= clock.nowMs();
      return this.#table.hold(connection, heldBytes);
    }
    if (out) out.writeHead(status, [...headers].flat()).flushHeaders();
    else socket.write(headOf(response));
    const sink = {
      out: out ?? socket,
      connection,
      clock,
      signal: request.signal,
    };
    if (raw.begin) {
      await writeRawBody(
        sink,
        raw.begin,
        status === SWITCHING_PROTOCOLS ? socket : null,
      );
    } else if (response.body) await pipeBody(sink, response.body);
    // Over TLS, Deno never finishes a response whose end has no bytes.
    if (out?.chunkedEncoding) out.end();
    else socket.destroySoon();
  }
}

/** A TLS socket shows its addresses, but not the socket under it. */
function addressPairOf(
  { remoteAddress, remotePort, localAddress }: net.Socket,
): string {
  return `${remoteAddress} ${remotePort} ${localAddress}`;
}

function headOf({ status, headers }: Response): string {
  const lines = [...headers].map(([name, value]) => `${name}: ${value}\r\n`);
  return `HTTP/1.1 ${status} ${http.STATUS_CODES[status]}\r\n${
    lines.join("")
  }\r\n`;
}

// Carries one request and its response between `node:http` and a handler.

/** A request. Its signal and its stream are made only on demand, because they cost more than all of a put. */
class IncomingRequest implements RouteRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Headers = new Headers();
  readonly #message: IncomingMessage;
  #aborting: AbortController | null = null;
  #body: ReadableStream<Uint8Array<ArrayBuffer>> | null = null;

  /** @throws {TypeError} If the host or the target is malformed. */
  constructor(message: IncomingMessage) {
    const { method = "", url = "", rawHeaders } = message;
    for (let at = 0; at < rawHeaders.length; at += 2) {
      this.headers.append(rawHeaders[at] ?? "", rawHeaders[at + 1] ?? "");
    }
    const host = this.headers.get("host") || "localhost";
    if (!/^[\w.:[\]-]+$/.test(host)) {
      throw new TypeError("The host is malformed");
    }
    this.method = method;
    this.url = url.startsWith("/") ? `http://${host}${url}` : new URL(url).href;
    this.#message = message;
  }

  get signal(): AbortSignal {
    return (this.#aborting ??= new AbortController()).signal;
  }

  get body(): ReadableStream<Uint8Array<ArrayBuffer>> | null {
    if (
      !this.headers.has("content-length") &&
      !this.headers.has("transfer-encoding")
    ) return null;
    // A reader that stops early must leave the socket open for the response.
    return this.#body ??= ReadableStream.from(
      this.#message.iterator({ destroyOnReturn: false }),
    );
  }

  text(): Promise<string> {
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      this.#message.on("data", (chunk) => chunks.push(chunk)).on(
        "error",
        reject,
      )
        .on("end", () => resolve(Buffer.concat(chunks).toString()));
    });
  }

  /** Tells the handler that the client has gone. */
  abort(): void {
    (this.#aborting ??= new AbortController()).abort();
  }
}

/** Where a body goes: a response, or an upgraded socket. */
interface BodySink {
  readonly out: Writable;
  readonly connection: HttpConnection;
  readonly clock: Clock;
  /** Aborted when the client has gone. */
  readonly signal: AbortSignal;
}

function write(
  { out, connection, clock }: BodySink,
  bytes: Uint8Array,
): boolean {
  const hasRoom = out.write(bytes);
  if (!hasRoom) connection.stalledSinceMs ??= clock.nowMs();
  return hasRoom;
}

/** Lets a handler write a body until either side ends. It can read only an upgraded socket. */
async function writeRawBody(
  sink: BodySink,
  begin: BeginRawResponse,
  upgraded: net.Socket | null,
): Promise<void> {
  const { out, connection, signal } = sink;
  const reader = upgraded && createSocketReader(upgraded);
  const { promise, resolve } = Promise.withResolvers<void>();
  const answer: RawResponse = begin({
    write: (bytes) => !signal.aborted && write(sink, bytes),
    end: resolve,
    read: reader?.read ?? (() => Promise.resolve(null)),
  });
  const onDrain = (): void => {
    connection.stalledSinceMs = null;
    answer.hasRoom();
  };
  out.on("drain", onDrain);
  signal.addEventListener("abort", () => resolve());
  if (signal.aborted) resolve();
  else answer.hasRoom();
  await promise;
  out.off("drain", onDrain);
  answer.ended();
  reader?.stop();
}

/** Copies a body with backpressure: at most one chunk is buffered. */
async function pipeBody(
  sink: BodySink,
  body: ReadableStream<Uint8Array>,
): Promise<void> {
  const { out, connection, signal } = sink;
  if (signal.aborted) return await body.cancel();
  const reader = body.getReader();
  let goOn = (): void => {};
  out.on("drain", () => goOn());
  signal.addEventListener("abort", () => {
    goOn();
    reader.cancel().catch(() => {});
  });
  while (true) {
    const { value, done } = await reader.read();
    if (done || signal.aborted) return;
    if (write(sink, value)) continue;
    await new Promise<void>((resolve) => goOn = resolve);
    connection.stalledSinceMs = null;
  }
}

/** Reads a socket chunk by chunk. */
interface SocketReader {
  /** Returns the next chunk; null at the end. One call at a time. */
  read(): Promise<Uint8Array | null>;
  /** Ends the reading. A chunk that has arrived can still be read. */
  stop(): void;
}

/**
 * Reads a socket with backpressure: it is paused while a chunk waits for its reader.
 *
 * @param socket The socket.
 */
export function createSocketReader(socket: net.Socket): SocketReader {
  let unread: Uint8Array | null = null;
  let deliver: ((chunk: Uint8Array | null) => void) | null = null;
  let isOver = false;
  const take = (chunk: Uint8Array): void => {
    if (deliver === null) {
      unread = chunk;
      return void socket.pause();
    }
    deliver(chunk);
    deliver = null;
  };
  const stop = (): void => {
    isOver = true;
    socket.off("data", take);
    deliver?.(null);
  };
  socket.on("data", take).once("end", stop).once("close", stop);
  return {
    read(): Promise<Uint8Array | null> {
      if (unread === null && !isOver) {
        return new Promise((resolve) => deliver = resolve);
      }
      const chunk = unread;
      unread = null;
      socket.resume();
      return Promise.resolve(chunk);
    },
    stop,
  };
}
