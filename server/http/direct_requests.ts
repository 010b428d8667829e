import type net from "node:net";
import type {
  BeginRawResponse,
  Clock,
  DuplexConnection,
  RawHandler,
} from "../../base/mod.ts";
import {
  type HttpConnection,
  noteRequestFinished,
  noteRequestStarted,
} from "./connection_table.ts";
import { parseRequestHead, type RequestHead } from "./request_head.ts";
import { createSocketReader, type SocketReader } from "./socket_reader.ts";

const SWITCHING_PROTOCOLS = 101;

/** A connection whose requests may be served without the inner server. */
export interface DirectConnection {
  readonly socket: net.Socket;
  readonly remote: Deno.NetAddr;
  readonly guest: HttpConnection;
  readonly clock: Clock;
  readonly handler: RawHandler<Deno.NetAddr>;
  /** Whether a GET of a path is answered here. */
  readonly isDirect: (path: string) => boolean;
  /** Hands the connection to the inner server permanently, from its next byte on. */
  readonly passOn: () => void;
}

/**
 * Serves the selected GET requests directly on the socket, one at a time. The first other request hands the
 * connection to the inner server.
 *
 * The response body is written as it is produced, so a long stream of small chunks avoids the hop through the inner
 * server.
 *
 * @param direct The connection.
 */
export function serveDirectRequests(direct: DirectConnection): void {
  const { socket } = direct;
  let seen = new Uint8Array(0);
  const leave = (): void => void socket.destroy();
  const take = (chunk: Uint8Array): void => {
    seen = concatenate(seen, chunk);
    const found = parseRequestHead(seen);
    if (found.kind === "part") return;
    socket.off("data", take);
    socket.off("end", leave);
    if (found.kind === "other" || !direct.isDirect(found.head.target)) {
      socket.pause();
      socket.unshift(seen);
      direct.passOn();
      socket.resume();
      return;
    }
    const isMore = found.endsAt < seen.length;
    // Our clients never pipeline requests.
    if (isMore) return void socket.destroy();
    serveRequest(direct, found.head);
  };
  socket.on("data", take);
  socket.once("end", leave);
}

function concatenate(
  first: Uint8Array,
  second: Uint8Array,
): Uint8Array<ArrayBuffer> {
  const both = new Uint8Array(first.length + second.length);
  both.set(first);
  both.set(second, first.length);
  return both;
}

function serveRequest(direct: DirectConnection, head: RequestHead): void {
  const { socket, guest: connection, clock } = direct;
  const gone = new AbortController();
  const leave = (): void => gone.abort();
  const interrupt = (): void => void socket.destroy();
  socket.once("close", leave);
  socket.once("end", interrupt);
  socket.on("data", interrupt);
  noteRequestStarted(connection);
  const settle = (isReusable: boolean): void => {
    socket.off("data", interrupt);
    socket.off("end", interrupt);
    socket.off("close", leave);
    if (isReusable) serveDirectRequests(direct);
    else socket.end();
  };
  const upgrade = (): SocketReader => {
    socket.off("data", interrupt);
    return createSocketReader(socket);
  };
  respond(direct, head, gone.signal, upgrade).then(settle).catch(interrupt)
    .finally(() => noteRequestFinished(connection, clock.nowMs()));
}

/** Returns whether another request may follow. */
async function respond(
  direct: DirectConnection,
  { target, headers }: RequestHead,
  signal: AbortSignal,
  upgrade: () => SocketReader,
): Promise<boolean> {
  const { handler, remote, socket } = direct;
  const url = `http://${headers.get("host")}${target}`;
  const { promise: completed, resolve } = Promise.withResolvers<void>();
  try {
    const request = new Request(url, { headers, signal });
    const raw: { begin: BeginRawResponse | null } = { begin: null };
    const response = await handler(request, {
      remoteAddr: remote,
      completed,
      answerRaw: (begin) => raw.begin = begin,
    });
    if (signal.aborted) {
      await response.body?.cancel();
      raw.begin?.(CLOSED_CONNECTION).ended();
      return false;
    }
    const isLast = response.body !== null || raw.begin !== null;
    socket.write(formatResponseHead(response, isLast));
    if (raw.begin !== null) {
      const reader = response.status === SWITCHING_PROTOCOLS ? upgrade() : null;
      await writeRawBody(direct, raw.begin, signal, reader);
    } else if (response.body !== null) {
      await pipeBody(direct, response.body, signal);
    }
    return !isLast;
  } finally {
    resolve();
  }
}

/** A body has no Content-Length: closing the connection ends it. */
function formatResponseHead(
  { status, statusText, headers }: Response,
  isLast: boolean,
): string {
  const lines = [`HTTP/1.1 ${status} ${statusText}`];
  for (const [name, value] of headers) lines.push(`${name}: ${value}`);
  if (status !== SWITCHING_PROTOCOLS) {
    if (isLast) lines.push("connection: close");
    else if (status !== 204) lines.push("content-length: 0");
  }
  return `${lines.join("\r\n")}\r\n\r\n`;
}

/** Stands in for the connection of a client that has disconnected. */
const CLOSED_CONNECTION: DuplexConnection = {
  write: () => false,
  end: () => {},
  read: () => Promise.resolve(null),
};

/** Lets the handler write the body to the socket until either side ends. It reads only an upgraded connection. */
async function writeRawBody(
  { socket, guest: connection, clock }: DirectConnection,
  begin: BeginRawResponse,
  signal: AbortSignal,
  reader: SocketReader | null,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const answer = begin({
    write(bytes): boolean {
      const hasRoom = socket.write(bytes);
      if (!hasRoom) connection.stalledSinceMs = clock.nowMs();
      return hasRoom;
    },
    end: resolve,
    read: (reader ?? CLOSED_CONNECTION).read,
  });
  const drained = (): void => {
    connection.stalledSinceMs = null;
    answer.hasRoom();
  };
  const stop = (): void => resolve();
  socket.on("drain", drained);
  signal.addEventListener("abort", stop);
  answer.hasRoom();
  await promise;
  socket.off("drain", drained);
  signal.removeEventListener("abort", stop);
  answer.ended();
  if (reader === null) return;
  reader.stop();
  // Nobody reads any more, so the client's end would go unseen.
  socket.destroySoon();
}

/** Copies the body with backpressure: at most one chunk is buffered. */
async function pipeBody(
  { socket, guest: connection, clock }: DirectConnection,
  body: ReadableStream<Uint8Array>,
  signal: AbortSignal,
): Promise<void> {
  const reader = body.getReader();
  let goOn = (): void => {};
  const drained = (): void => goOn();
  const stop = (): void => {
    goOn();
    reader.cancel().catch(() => {});
  };
  socket.on("drain", drained);
  signal.addEventListener("abort", stop);
  try {
    while (true) {
      const { value, done } = await reader.read();
      if (done || signal.aborted) return;
      if (socket.write(value)) continue;
      connection.stalledSinceMs = clock.nowMs();
      await new Promise<void>((resolve) => goOn = resolve);
      connection.stalledSinceMs = null;
    }
  } finally {
    socket.off("drain", drained);
    signal.removeEventListener("abort", stop);
  }
}
