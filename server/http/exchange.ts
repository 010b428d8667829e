/**
 * Carries one request and its response between `node:http` and a handler.
 *
 * @module
 */
import type { IncomingMessage } from "node:http";
import type net from "node:net";
import type { Writable } from "node:stream";
import type { BeginRawResponse, Clock, RawResponse } from "../../base/mod.ts";
import type { HttpConnection } from "./connection_table.ts";
import type { RouteRequest } from "./route.ts";
import { createSocketReader } from "./socket_reader.ts";
import { Buffer } from "node:buffer";

/** A request. Its signal and its stream are made only on demand, because they cost more than all of a put. */
export class IncomingRequest implements RouteRequest {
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
export interface BodySink {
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
export async function writeRawBody(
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
export async function pipeBody(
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
