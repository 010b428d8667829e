import { Buffer } from "node:buffer";
import { STATUS_CODES } from "node:http";
import type net from "node:net";
import type { Clock } from "../../base/mod.ts";
import {
  type HttpConnection,
  noteRequestFinished,
  noteRequestStarted,
} from "./connection_table.ts";
import type { RouteRequest } from "./route.ts";
import { parseShortRequest, type ShortRequest } from "./short_request.ts";

/** The requests that a listener answers without its inner server, if they arrive whole in one read. */
export interface ShortRoutes {
  /** Whether a POST or PUT of a target is one of them. Its response must have a body that ends. */
  includes(target: string): boolean;
  /** Handles a request from a client's address. */
  handle(request: RouteRequest, host: string): Promise<Response>;
}

/** Options of {@linkcode serveShortRequests}. */
export interface ShortConnectionOptions {
  readonly socket: net.Socket;
  readonly guest: HttpConnection;
  readonly clock: Clock;
  readonly routes: ShortRoutes;
  /** Hands the connection to the inner server permanently, from its next byte on. */
  readonly passOn: () => void;
}

interface ShortConnection extends ShortConnectionOptions {
  /** Aborted when the connection has closed. */
  readonly signal: AbortSignal;
  /** Whether a request is being handled, or its response waits for room. */
  isBusy: boolean;
  /** Whether the connection closes after the current request. */
  isEnding: boolean;
}

const DECODER = new TextDecoder();

/**
 * Serves short requests on the socket, one at a time. The first other bytes hand the connection to the inner server,
 * so nothing is buffered here for a slow client, and a client that does not read gets no further response.
 *
 * @param options The connection.
 * @returns A function that closes the connection after the current request. Do not call it after `passOn`.
 */
export function serveShortRequests(
  options: ShortConnectionOptions,
): () => void {
  const { socket, routes, passOn } = options;
  const closed = new AbortController();
  const connection: ShortConnection = {
    ...options,
    signal: closed.signal,
    isBusy: false,
    isEnding: false,
  };
  const finish = (): void => {
    connection.isEnding = true;
    if (!connection.isBusy) socket.destroySoon();
  };
  const take = (chunk: Uint8Array): void => {
    if (connection.isBusy || connection.isEnding) return putBack(socket, chunk);
    const request = parseShortRequest(chunk);
    if (request !== null && routes.includes(request.target)) {
      return void respond(connection, request).catch(() => socket.destroy());
    }
    socket.off("data", take).off("end", finish);
    putBack(socket, chunk);
    passOn();
    socket.resume();
  };
  socket.on("data", take).once("end", finish);
  socket.once("close", () => closed.abort());
  return finish;
}

function putBack(socket: net.Socket, chunk: Uint8Array): void {
  socket.pause();
  socket.unshift(chunk);
}

async function respond(
  connection: ShortConnection,
  { method, target, headers, body }: ShortRequest,
): Promise<void> {
  const { socket, guest, clock, routes, signal } = connection;
  connection.isBusy = true;
  noteRequestStarted(guest);
  const response = await routes.handle({
    method,
    url: `http://${headers.get("host")}${target}`,
    headers,
    signal,
    body: null,
    bodyUsed: false,
    text: () => Promise.resolve(DECODER.decode(body)),
  }, guest.host);
  const text = await response.text();
  if (signal.aborted) return;
  if (socket.write(formatResponse(response, text))) return goOn(connection);
  guest.stalledSinceMs = clock.nowMs();
  socket.once("drain", () => goOn(connection));
}

function goOn(connection: ShortConnection): void {
  const { socket, guest, clock } = connection;
  guest.stalledSinceMs = null;
  noteRequestFinished(guest, clock.nowMs());
  connection.isBusy = false;
  if (connection.isEnding) socket.destroySoon();
  else if (socket.isPaused()) socket.resume();
}

function formatResponse({ status, headers }: Response, text: string): string {
  let head = `HTTP/1.1 ${status} ${STATUS_CODES[status] ?? ""}\r\n`;
  for (const [name, value] of headers) head += `${name}: ${value}\r\n`;
  return `${head}date: ${new Date().toUTCString()}\r\n` +
    `content-length: ${Buffer.byteLength(text)}\r\n\r\n${text}`;
}
