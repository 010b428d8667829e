import {
  type Clock,
  connectTo,
  formatHostPort,
  type HostPort,
  type Random,
  type RawConnection,
  type RawHandler,
  type RawResponse,
  writeAll,
} from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import type { TransportEvents } from "../ports.ts";
import type { Authenticator, MemberKeys } from "./auth.ts";
import { FrameError } from "./frame.ts";
import {
  type HandshakeRefusal,
  type HttpTransportLimits,
  type PeerIdentity,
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

/** The HTTP version of a peer connection. */
type PeerHttpVersion = "http/1.1" | "h2";

/** Listens for peers and connects to them. */
export interface PeerDialer {
  /** Serves peers. */
  listen(where: HostPort, handler: RawHandler): Promise<PeerListener>;
  /**
   * Creates a peer connection, which connects at its first request.
   *
   * @param signal Aborts any protocol detection.
   */
  dial(
    address: HostPort,
    version: PeerHttpVersion,
    signal: AbortSignal,
  ): Promise<PeerConnection>;
  /**
   * Opens a dedicated connection for a stream.
   *
   * @param signal Ends the attempt.
   */
  connect(address: HostPort, signal: AbortSignal): Promise<StreamConnection>;
  /** Explains an error that means that one end rejected the other's certificate; null for other errors. */
  describeTlsError(error: unknown): string | null;
}

/**
 * Creates a dialer without TLS.
 *
 * Connections are not pooled. A pooled connection to a vanished peer would swallow every new attempt until TCP times
 * out, minutes later.
 *
 * @returns The dialer.
 */
export function createPlaintextDialer(): PeerDialer {
  return {
    listen: (where, handler) => Promise.resolve(listenAt(where, handler)),
    dial: (address, version) =>
      Promise.resolve(createPeerConnection("http", address, clientOf(version))),
    connect: async (address, signal) => {
      const conn = await connectTo(address, signal);
      return createStreamConnection(conn, address, () => {
        conn.setNoDelay(true);
        return Promise.resolve(conn);
      });
    },
    describeTlsError: () => null,
  };
}

function clientOf(version: PeerHttpVersion): Deno.HttpClient {
  const isTwo = version === "h2";
  return Deno.createHttpClient({ http1: !isTwo, http2: isTwo });
}

/** The dependencies that all peers of a transport share. */
export interface PeerContext {
  readonly self: PeerIdentity;
  readonly authenticator: Authenticator;
  /** Null if members authenticate by the secret alone. */
  readonly keys: MemberKeys | null;
  readonly wire: PeerDialer;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  readonly random: Random;
  readonly events: TransportEvents;
  /** Receives a note from a peer's application layer. */
  readonly onNote: (peer: NodeId, data: Uint8Array) => void;
  /** Called once per reason, until a stream is established. */
  readonly onRefused: (peer: NodeId, reason: HandshakeRefusal) => void;
  /** Receives the description of a problem with a peer. */
  readonly onTrouble: (peer: NodeId, what: string) => void;
}

/** An HTTP server that the transport owns. */
export interface PeerListener {
  /** The listen address. */
  readonly address: HostPort;
  /** Closes the server and all its connections. */
  close(): Promise<void>;
}

/**
 * Starts an HTTP server.
 *
 * @param where The address; port 0 picks a free one.
 * @param handler The request handler.
 * @returns The server.
 */
function listenAt(
  where: HostPort,
  handler: Deno.ServeHandler,
): PeerListener {
  const abort = new AbortController();
  const server = Deno.serve(
    {
      hostname: where.host,
      port: where.port,
      signal: abort.signal,
      onListen: () => {},
    },
    handler,
  );
  const { hostname, port } = server.addr;
  return {
    address: { host: hostname, port },
    close: async () => {
      // Not shutdown(): it waits for streams that never end.
      abort.abort();
      await server.finished;
    },
  };
}

/** An HTTP request on a peer connection. */
interface PeerConnectionRequest {
  readonly method: "GET" | "POST";
  readonly headers: Headers;
  readonly body?: Uint8Array<ArrayBuffer>;
}

/** A single-purpose connection to one peer. The code that opens it must close it. */
export interface PeerConnection {
  /**
   * Sends a request for a path.
   *
   * @param signal Aborts the request and the reading of its response.
   */
  request(
    path: string,
    request: PeerConnectionRequest,
    signal: AbortSignal,
  ): Promise<Response>;
  close(): void;
}

/**
 * Wraps Deno's HTTP client as a peer connection.
 *
 * @param scheme `https` for TLS.
 * @param address Where the peer is.
 * @param client The client; it is closed with the connection.
 * @returns The connection.
 */
export function createPeerConnection(
  scheme: "http" | "https",
  address: HostPort,
  client: Deno.HttpClient,
): PeerConnection {
  const origin = `${scheme}://${formatHostPort(address)}`;
  return {
    request: (path, request, signal) =>
      fetch(origin + path, { ...request, signal, redirect: "error", client }),
    close: () => client.close(),
  };
}

/** What a stream needs of a socket. */
export type StreamSocket = Pick<Deno.Conn, "read" | "write" | "close">;

/**
 * Returns a socket to the same peer that sends small writes without delay: the one in use, or a new one. Null if there
 * is none; the connection is then not upgraded.
 */
type OpenUndelayed = (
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
