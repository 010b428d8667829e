/**
 * Serves HTTP/1.1 on an {@linkcode HttpListener}. It adapts `node:http` to handlers that return a `Response`, and
 * bounds the memory that a slow or hostile client can occupy.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { once } from "node:events";
import http from "node:http";
import type { IncomingMessage } from "node:http";
import type net from "node:net";
import { chunksOf, type Clock, present } from "../../../base/mod.ts";
import { noteLargeMessage } from "../os/garbage_collection.ts";
import { limitSocketBuffers } from "../os/socket_buffers.ts";
import { RESPONSE_COPIES } from "./caller_load.ts";
import type { HttpConnection } from "./connection_table.ts";
import { HttpListener, type HttpListenerOptions, MAX_HEADER_BYTES, MAX_PIPELINED } from "./listener.ts";
import type { RouteRequest } from "./route.ts";

/** A connection keeps buffers as large as its largest write, so larger output is written in pieces of this size. */
const PIECE_BYTES = 16 << 10;
/** How much input is parsed at once. */
const SLICE_BYTES = 4 << 10;
/** How many large unread bodies are drained at once. */
const MAX_DISCARDING = 4;
/** How many bodies of the largest size one caller may send before any handler has run. Its quota admits fewer. */
const MAX_BURST_BODIES = 4;
/** The most that one body counts towards a garbage collection. Its length is only the client's claim. */
const MAX_COUNTED_BODY_BYTES = 1 << 20;
/** What counts as input besides the bytes received, because a few bytes can cause much work. */
const PARSING_COST_BYTES = { request: 1024, bodyPiece: 256 };
const METHODS_WITH_BODY = ["POST", "PUT", "PATCH"];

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

export interface Http1Options extends HttpListenerOptions {
  /** A response with a `content-length` is sent whole, and any other is streamed. */
  readonly handler: (request: RouteRequest, client: HttpClient) => Response | Promise<Response>;
}

/** Serves HTTP/1.1 with the parser of `node:http`. */
export async function listenHttp1(options: Http1Options): Promise<HttpListener> {
  const connections = new WeakMap<net.Socket, HttpConnection>();
  const serveWith = (handler: Http1Options["handler"]): http.RequestListener => (message, out) => {
    const { socket } = message;
    const connection = connections.get(socket);
    if (!connection || socket.destroyed) return;
    listener.table.countInput(connection, PARSING_COST_BYTES.request);
    if (connection.active >= MAX_PIPELINED) listener.table.refuseInput(connection);
    if (socket.destroyed) return;

    const lacksHost = message.httpVersion === "1.1" && message.headers.host === undefined;
    const responder = { clock: options.clock, handler: lacksHost ? () => refusal(400) : handler };
    // After any failure, such as a malformed request or a disconnect, the connection cannot be reused.
    // deno-lint-ignore house/owned-work -- A request ends with its connection, which the listener owns.
    respond(responder, listener, connection, message, out).catch(() => socket.destroy());
  };

  /**
   * The body bytes of each caller since promises last ran. Deno first reads every socket that has input, so no handler
   * can refuse a request until then, and hundreds of large bodies would stall Raft for a second.
   */
  const burstBytes = new Map<string, number>();
  const countBurst = ({ caller }: HttpConnection, bytes: number): number => {
    if (burstBytes.size === 0) queueMicrotask(() => burstBytes.clear());
    const total = (burstBytes.get(caller) ?? 0) + bytes;
    burstBytes.set(caller, total);
    return total;
  };

  /** The parser calls `push` for each piece of a body, whether or not a handler reads it. */
  class MeteredMessage extends http.IncomingMessage {
    override push(piece: Uint8Array | null): boolean {
      const connection = connections.get(this.socket);
      if (piece === null || !connection) return super.push(piece);
      listener.table.countInput(connection, PARSING_COST_BYTES.bodyPiece);
      const { unreadBodyBytes } = options.limits;
      const isFlood = !this.readableFlowing &&
        countBurst(connection, piece.length) > MAX_BURST_BODIES * unreadBodyBytes;
      if (isFlood || this.readableLength > unreadBodyBytes) listener.table.refuseInput(connection);
      return this.socket.destroyed || super.push(piece);
    }
  }

  // This server only parses the sockets that it is given. The listener owns the port and enforces the time limits.
  // The server must answer no request itself, because such responses would be queued without a limit.
  const parser = http.createServer(
    { maxHeaderSize: MAX_HEADER_BYTES, keepAliveTimeout: 0, requireHostHeader: false, IncomingMessage: MeteredMessage },
    serveWith(options.handler),
  );
  parser.on("checkExpectation", serveWith(() => refusal(417)));

  // Deno keeps a connection alive only if its server listens.
  Object.defineProperty(parser, "listening", { value: true });
  const listener = await HttpListener.open(options, ["http/1.1"], (socket, connection, { table }) => {
    connections.set(socket, connection);
    socket.on("error", (error) => {
      const isParseError = String(Reflect.get(error, "code")).startsWith("HPE_");
      if (isParseError) table.refuseInput(connection);
    });
    attachParser(parser, socket);
  });
  limitSocketBuffers(listener.address.port);
  return listener;
}

/**
 * Passes a socket's input to the parser in slices. The parser cannot be interrupted, and one read can hold thousands of
 * requests, which it would otherwise all create after their connection was closed.
 */
function attachParser(parser: http.Server, socket: net.Socket): void {
  // Keep the parser from reading a plaintext socket directly, without `data` events.
  Reflect.set(Reflect.get(socket, "_handle") ?? {}, "_consumed", true);
  parser.emit("connection", socket);
  const parse = present(socket.listeners("data").at(-1), "the parser's listener") as (bytes: Buffer) => void;
  socket.off("data", parse).on("data", (bytes: Buffer) => {
    for (let offset = 0; offset < bytes.length && !socket.destroyed; offset += SLICE_BYTES) {
      parse(bytes.subarray(offset, offset + SLICE_BYTES));
    }
  });
}

function refusal(status: number): Response {
  return new Response(null, { status, headers: { connection: "close" } });
}

/** Passes one request to the handler, and writes its response. */
async function respond(
  { handler, clock }: Pick<Http1Options, "handler" | "clock">,
  listener: HttpListener,
  connection: HttpConnection,
  message: IncomingMessage,
  out: http.ServerResponse,
): Promise<void> {
  const exchange = new Exchange(clock, listener, connection, message, out);
  const { request } = exchange;
  if (!METHODS_WITH_BODY.includes(request.method)) exchange.discardBody();

  const response = await handler(request, {
    host: connection.host,
    trust: (caller) => listener.table.trust(connection, caller),
    // The table uses the client's address as the caller until the connection has authenticated.
    trusted: () => connection.caller === connection.host ? null : connection.caller,
    onSent: (run) => exchange.onSent(run),
  });

  exchange.discardBody();
  const bodyBytes = Number(request.headers.get("content-length"));
  if (bodyBytes > PIECE_BYTES) noteLargeMessage(Math.min(bodyBytes, MAX_COUNTED_BODY_BYTES));

  const { status, headers, body } = response;
  if (listener.table.isNearInputLimit(connection)) out.shouldKeepAlive = false;
  out.writeHead(status, [...headers].flat());
  if (headers.has("content-length") || !body) await exchange.sendText(await response.text());
  else await exchange.sendStream(response);
}

/**
 * One request and its response. It keeps the connection table informed: that a request is active, how many bytes are
 * unsent, and since when the client has not read. If the table closes the connection, the request is aborted.
 */
class Exchange {
  readonly request: IncomingRequest;
  readonly #socket: net.Socket;
  /** The memory of unsent output, as charged to the connection. */
  #heldBytes = 0;
  #isOver = false;
  #onSent: (() => void) | null = null;

  constructor(
    private readonly clock: Clock,
    private readonly listener: HttpListener,
    private readonly connection: HttpConnection,
    private readonly message: IncomingMessage,
    private readonly out: http.ServerResponse,
  ) {
    const { socket } = message;
    this.#socket = socket;
    this.request = new IncomingRequest(message);
    connection.active += 1;

    // Deno's parser keeps the last bytes that it was given, which can be a whole body, while the connection is open.
    message.once("end", () => {
      const parser = Reflect.get(socket, "parser");
      if (parser) Reflect.set(parser, "_lastRawPacket", undefined);
    });
    socket.once("close", this.#abort);
    out.once("finish", () => this.#finish());
  }

  /** Calls `run` once the response is sent, or the connection is lost. A later call replaces the callback. */
  onSent(run: () => void): void {
    if (this.#isOver) run();
    else this.#onSent = run;
  }

  /**
   * Drops the unread part of the request's body. Deno buffers a body whether or not it is consumed, and faster than it
   * can be dropped. So only a few large ones are drained, for their clients to get a response; others are disconnected.
   */
  discardBody(): void {
    const { message, connection } = this;
    const { discarding } = this.listener;
    const { headers } = this.request;
    // A flowing body is already being read or discarded.
    if (message.readableFlowing) return;
    message.resume();

    const isLarge = headers.has("transfer-encoding") || Number(headers.get("content-length")) > PIECE_BYTES;
    if (message.complete || !isLarge) return;
    if (discarding.size >= MAX_DISCARDING) {
      this.listener.table.refuseInput(connection);
      return;
    }

    discarding.add(connection);
    message.once("end", () => discarding.delete(connection));
  }

  async sendText(text: string): Promise<void> {
    const { out } = this;
    if (text.length < PIECE_BYTES) {
      out.end(text);
      this.#holdUnsent(out.writableLength);
      return;
    }

    const bytes = Buffer.from(text);
    this.#holdUnsent(bytes.length);
    // Keep the last byte back: over TLS, Deno never finishes a response if `end()` writes no bytes.
    await this.#writeInPieces(bytes.subarray(0, -1));
    this.#markStalled();
    out.end(bytes.subarray(-1));
  }

  /** Sends a body of unknown length, buffering at most one chunk. */
  async sendStream(response: Response): Promise<void> {
    const { out } = this;
    out.flushHeaders();
    for await (const chunk of chunksOf(response, this.request.signal)) await this.#writeInPieces(chunk);
    // Without chunked encoding, `end()` would write no bytes; see `sendText()`.
    if (out.chunkedEncoding) out.end();
    else this.#socket.destroySoon();
  }

  async #writeInPieces(bytes: Uint8Array): Promise<void> {
    if (bytes.length > PIECE_BYTES) noteLargeMessage(bytes.length);
    for (let offset = 0; offset < bytes.length; offset += PIECE_BYTES) {
      const acceptsMore = this.out.write(bytes.subarray(offset, offset + PIECE_BYTES));
      if (acceptsMore) continue;
      this.#markStalled();
      await once(this.out, "drain", { signal: this.request.signal });
      this.connection.stalledSinceMs = null;
    }
  }

  /** Charges buffered output to the connection until `#finish()`. Call it at most once for each response. */
  #holdUnsent(bytes: number): void {
    if (bytes === 0) return;
    this.#heldBytes = RESPONSE_COPIES * bytes;
    this.#markStalled();
    this.listener.table.hold(this.connection, this.#heldBytes);
  }

  /** Starts the time limit for unread output, unless it is already running. */
  #markStalled(): void {
    this.connection.stalledSinceMs ??= this.clock.nowMs();
  }

  #finish(): void {
    const { connection, listener } = this;
    this.#socket.off("close", this.#abort);
    this.#markOver();

    connection.active -= 1;
    connection.idleSinceMs = this.clock.nowMs();
    connection.stalledSinceMs = null;
    listener.table.hold(connection, -this.#heldBytes);
    if (listener.isShuttingDown) this.#socket.destroySoon();
  }

  /** Handles a lost connection. Its counters need no update, because the listener removes it from the table. */
  readonly #abort = (): void => {
    this.request.abort();
    this.#markOver();
  };

  #markOver(): void {
    this.#isOver = true;
    this.#onSent?.();
  }
}

/** A request. Its signal and its stream are created lazily, because they cost more than a key-value write. */
class IncomingRequest implements RouteRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Headers = new Headers();
  #controller: AbortController | null = null;
  #body: ReadableStream<Uint8Array<ArrayBuffer>> | null = null;

  /** @throws {TypeError} If the host or the target is malformed. */
  constructor(private readonly message: IncomingMessage) {
    const { method = "", url = "", rawHeaders } = message;
    for (let index = 0; index < rawHeaders.length; index += 2) {
      this.headers.append(rawHeaders[index] ?? "", rawHeaders[index + 1] ?? "");
    }
    const host = this.headers.get("host") || "localhost";
    if (!/^[\w.:[\]-]+$/.test(host)) throw new TypeError("Invalid Host header");
    this.method = method;
    this.url = url.startsWith("/") ? `http://${host}${url}` : new URL(url).href;
  }

  get signal(): AbortSignal {
    this.#controller ??= new AbortController();
    return this.#controller.signal;
  }

  get body(): ReadableStream<Uint8Array<ArrayBuffer>> | null {
    if (!this.headers.has("content-length") && !this.headers.has("transfer-encoding")) return null;
    // A reader that stops early must leave the socket open for the response.
    this.#body ??= ReadableStream.from(this.message.iterator({ destroyOnReturn: false }));
    return this.#body;
  }

  /** Reads the whole body without a limit, so the caller must check its declared length first. */
  text(): Promise<string> {
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      this.message.on("data", (chunk) => chunks.push(chunk));
      this.message.on("error", reject);
      this.message.on("end", () => resolve(Buffer.concat(chunks).toString()));
    });
  }

  /** Tells the handler that the client has disconnected. */
  abort(): void {
    this.#controller ??= new AbortController();
    this.#controller.abort();
  }
}
