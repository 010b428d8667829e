import { Buffer } from "node:buffer";
import { once } from "node:events";
import http from "node:http";
import type { IncomingMessage } from "node:http";
import type net from "node:net";
import { chunksOf } from "../../../base/mod.ts";
import { noteLargeMessage } from "../os/garbage_collection.ts";
import { limitSocketBuffers } from "../os/socket_buffers.ts";
import type { HttpConnection } from "./connection_table.ts";
import { HttpListener, type HttpListenerOptions, MAX_HEADER_BYTES, MAX_PIPELINED } from "./listener.ts";
import type { RouteRequest } from "./route.ts";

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

export interface Http1Options extends HttpListenerOptions {
  /** A response with a `content-length` is sent whole, and any other is streamed. */
  readonly handler: (request: RouteRequest, client: HttpClient) => Response | Promise<Response>;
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
