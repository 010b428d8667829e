import {
  formatHostPort,
  type HostPort,
  type RawConnection,
  type RawResponse,
  writeAll,
} from "../../base/mod.ts";
import { FrameError } from "./frame.ts";
import type { PeerConnection } from "./peer_connection.ts";
import {
  SWITCHING_PROTOCOLS,
  UPGRADE_HEADERS,
  UPGRADE_PROTOCOL,
} from "./peer_protocol.ts";

/** The read buffer's size, which also limits a response's headers. */
const BUFFER_BYTES = 64 * 1024;
const STATUS_LINE = /^HTTP\/1\.[01] (101|[2-5]\d\d)(?: |$)/;
const NO_CONTENT = 204;
const NO_BYTES = new Uint8Array(0);
const LINE_END = "\r\n";
const HEAD_END = LINE_END + LINE_END;

/** What a stream needs of a socket. */
export type StreamSocket = Pick<Deno.Conn, "read" | "write" | "close">;

/**
 * Returns a socket to the same peer that sends small writes without delay: the one in use, or a new one. Null if there
 * is none; the connection is then not upgraded.
 */
export type OpenUndelayed = (
  signal: AbortSignal,
) => Promise<StreamSocket | null>;

/** A peer connection that receives an endless response. */
export interface StreamConnection extends PeerConnection {
  /**
   * Reads the next chunk of the last response's body.
   *
   * @returns The chunk, valid until the next call; null at the end.
   */
  read(): Promise<Uint8Array | null>;
  /** Makes the request that follows the peer's offer of an upgrade ask for it. */
  wantUpgrade(): void;
  /** Lets `begin` write to an upgraded connection, once. From then on a request's signal no longer closes it. */
  share(begin: (line: RawConnection) => RawResponse): void;
}

interface ConnectionState {
  socket: StreamSocket;
  readonly host: string;
  readonly openUndelayed: OpenUndelayed;
  readonly buffer: Uint8Array;
  /** The bytes that arrived together with the last headers. */
  rest: Uint8Array;
  isOpen: boolean;
  isStreaming: boolean;
  upgrade: "unwanted" | "wanted" | "offered";
  /** Null unless the connection is shared. */
  writer: RawResponse | null;
}

/**
 * Wraps a socket in a minimal HTTP client for streams.
 *
 * The web streams of Deno's client cost more than receiving the data. This client reads the socket directly into one
 * reused buffer. It uses HTTP/1.0, so that any server sends the body unchunked until the connection closes. Only an
 * upgrade, which has no body, uses HTTP/1.1.
 *
 * @param socket The socket; it is closed with the connection.
 * @param address The peer's address.
 * @param openUndelayed Provides the socket for an upgrade.
 * @returns The connection. It sends only GET requests, one at a time.
 */
export function createStreamConnection(
  socket: StreamSocket,
  address: HostPort,
  openUndelayed: OpenUndelayed = () => Promise.resolve(null),
): StreamConnection {
  const state: ConnectionState = {
    socket,
    host: formatHostPort(address),
    openUndelayed,
    buffer: new Uint8Array(BUFFER_BYTES),
    rest: NO_BYTES,
    isOpen: true,
    isStreaming: false,
    upgrade: "unwanted",
    writer: null,
  };
  return {
    request: (path, { headers }, signal) =>
      request(state, path, headers, signal),
    read: () => read(state),
    wantUpgrade(): void {
      state.upgrade = "wanted";
    },
    share: (begin) => share(state, begin),
    close: () => close(state),
  };
}

function close(state: ConnectionState): void {
  if (!state.isOpen) return;
  state.isOpen = false;
  state.socket.close();
  state.writer?.ended();
}

async function request(
  state: ConnectionState,
  path: string,
  headers: Headers,
  signal: AbortSignal,
): Promise<Response> {
  signal.throwIfAborted();
  if (state.isStreaming) {
    throw new FrameError("The previous response has not ended");
  }
  signal.addEventListener("abort", () => {
    if (state.writer === null) close(state);
  }, { once: true });
  const upgrades = state.upgrade === "offered" &&
    await switchToUndelayed(state, signal);
  await writeAll(state.socket, headOf(path, headers, state.host, upgrades));
  const [head, filled] = await readHead(state.socket, state.buffer);
  state.rest = state.buffer.subarray(head.length, filled);
  const response = responseOf(head);
  if (response.status === SWITCHING_PROTOCOLS && !upgrades) {
    throw new FrameError("The response switches protocols unasked");
  }
  const isOffer = response.headers.get("upgrade") === UPGRADE_PROTOCOL;
  if (state.upgrade === "wanted" && isOffer) state.upgrade = "offered";
  state.isStreaming = response.status !== NO_CONTENT;
  return response;
}

async function switchToUndelayed(
  state: ConnectionState,
  signal: AbortSignal,
): Promise<boolean> {
  const socket = await state.openUndelayed(signal);
  if (socket === null) return false;
  if (socket === state.socket) return true;
  if (!state.isOpen) {
    socket.close();
    throw new FrameError("The connection was closed before its upgrade");
  }
  state.socket.close();
  state.socket = socket;
  return true;
}

async function read(state: ConnectionState): Promise<Uint8Array | null> {
  const { rest, socket, buffer } = state;
  if (rest.length > 0) {
    state.rest = NO_BYTES;
    return rest;
  }
  const count = await socket.read(buffer);
  return count === null ? null : buffer.subarray(0, count);
}

/** One write is under way at a time, so frames wait in their bounded queue. */
function share(
  state: ConnectionState,
  begin: (line: RawConnection) => RawResponse,
): void {
  const hasRoom = (): void => writer.hasRoom();
  // The reader closes a broken connection, after it has read what the peer sent last.
  const failed = (): void => writer.ended();
  const writer = begin({
    write(bytes): boolean {
      writeAll(state.socket, bytes).then(hasRoom, failed);
      return false;
    },
    end: () => close(state),
  });
  const isUsable = state.isOpen && state.writer === null;
  state.writer = writer;
  if (isUsable) return writer.hasRoom();
  close(state);
  writer.ended();
}

function headOf(
  path: string,
  headers: Headers,
  host: string,
  upgrades: boolean,
): Uint8Array {
  const lines = [`GET ${path} HTTP/1.${upgrades ? 1 : 0}`, `host: ${host}`];
  const last = upgrades ? UPGRADE_HEADERS : { connection: "keep-alive" };
  for (const [name, value] of [...headers, ...Object.entries(last)]) {
    lines.push(`${name}: ${value}`);
  }
  return new TextEncoder().encode(lines.join(LINE_END) + HEAD_END);
}

/** Reads to the end of the headers. Returns them and the total number of bytes read. */
async function readHead(
  conn: StreamSocket,
  buffer: Uint8Array,
): Promise<[string, number]> {
  const decoder = new TextDecoder("latin1");
  let text = "";
  while (text.length < buffer.length) {
    const count = await conn.read(buffer.subarray(text.length));
    if (count === null) {
      throw new FrameError("The response ended within its headers");
    }
    const from = text.length;
    text += decoder.decode(buffer.subarray(from, from + count));
    const end = text.indexOf(HEAD_END, Math.max(0, from - HEAD_END.length));
    if (end >= 0) return [text.slice(0, end + HEAD_END.length), text.length];
  }
  throw new FrameError(`The response headers exceed ${buffer.length} bytes`);
}

function responseOf(head: string): Response {
  const [first = "", ...lines] = head.trimEnd().split(LINE_END);
  const status = Number(STATUS_LINE.exec(first)?.[1]);
  if (Number.isNaN(status)) throw new FrameError("The response is not HTTP/1");
  const headers = new Headers();
  for (const line of lines) {
    const colon = line.indexOf(":");
    if (colon < 1) {
      throw new FrameError("The response has a header without a name");
    }
    // Deno's own trimming takes quadratic time for a value with many spaces in it.
    headers.append(line.slice(0, colon), line.slice(colon + 1).trim());
  }
  if (headers.has("transfer-encoding")) {
    throw new FrameError("The response has an unexpected Transfer-Encoding");
  }
  return new Response(null, { status, headers });
}
