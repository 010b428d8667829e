import net from "node:net";
import type tls from "node:tls";
import {
  type Clock,
  formatHostPort,
  type HostPort,
  invariant,
  messageOf,
  type RawHandler,
  type Timer,
} from "../../base/mod.ts";
import {
  addConnection,
  closeExpiredConnections,
  type ConnectionTable,
  createConnectionTable,
  type HttpConnection,
  type HttpListenerStats,
  noteRequestFinished,
  noteRequestStarted,
} from "./connection_table.ts";
import { serveDirectRequests } from "./direct_requests.ts";
import type { HttpListenerLimits } from "./listener_limits.ts";
import { serveShortRequests, type ShortRoutes } from "./short_connection.ts";
import {
  createTlsTerminator,
  type TlsSource,
  type TlsTerminator,
} from "./tls_terminator.ts";

/** The options of {@linkcode openHttpListener}. */
export interface HttpListenerOptions {
  /** The listen address; port 0 picks a free port. */
  readonly where: HostPort;
  readonly handler: RawHandler<Deno.NetAddr>;
  readonly limits: HttpListenerLimits;
  readonly clock: Clock;
  /** Null for a plaintext listener. */
  readonly tls: TlsSource | null;
  /** Whether plaintext clients are accepted in addition to TLS clients. */
  readonly clearToo: boolean;
  /** Called with the reason when a TLS handshake fails. */
  readonly onTlsFailure: (why: string) => void;
  /**
   * Whether a GET of a path bypasses the inner server. This is for long-lived streams: they save a hop, and only
   * `close()` ends them.
   *
   * @default {no path}
   */
  readonly isDirect?: (path: string) => boolean;
  /**
   * Frequent requests with a body that bypass the inner server, within the same limits. Not together with `isDirect`.
   *
   * @default {none}
   */
  readonly shortRoutes?: ShortRoutes;
}

/** An HTTP server with connection limits and optional TLS. */
export interface HttpListener {
  readonly address: HostPort;
  stats(): HttpListenerStats;
  /** Stops accepting connections and requests, and waits for the active requests. */
  shutdown(): Promise<void>;
  /** Closes all connections at once. */
  close(): Promise<void>;
}

/** The first byte of a TLS handshake record. No HTTP request starts with it. */
const TLS_HANDSHAKE = 0x16;
const INNER_HOST = "127.0.0.1";

/** A connection, from the accept to its end. */
interface AcceptedClient {
  readonly remote: Deno.NetAddr;
  readonly guest: HttpConnection;
}

interface HttpListenerState {
  readonly options: HttpListenerOptions;
  readonly table: ConnectionTable;
  /** The clients, by the source port that the inner server sees. */
  readonly byInnerPort: Map<number, AcceptedClient>;
  /** The clients in a TLS handshake, by their remote and local address. */
  readonly handshakes: Map<string, AcceptedClient>;
  /** For each connection that the inner server does not have, a function that closes it after its current request. */
  readonly finishers: Set<() => void>;
  readonly inner: Deno.HttpServer<Deno.NetAddr>;
  readonly innerAbort: AbortController;
  readonly outer: net.Server;
  readonly terminator: TlsTerminator | null;
  timer: Timer | null;
  closing: Promise<void> | null;
  /** Whether the inner server is shutting down. Deno throws if it is aborted then. */
  isShut: boolean;
  /** Called when the last connection has closed. */
  onEmpty: () => void;
}

/**
 * Listens, enforces connection limits, terminates TLS, and proxies to an inner server on loopback. `Deno.serve` alone
 * has no limits, cannot request client certificates and cannot reload its certificate.
 *
 * @param options The address, the handler and the limits.
 * @returns The running listener.
 * @throws {Error} If the port cannot be bound.
 */
export async function openHttpListener(
  options: HttpListenerOptions,
): Promise<HttpListener> {
  const state = createState(options);
  try {
    await listen(state.outer, options.where);
  } catch (error) {
    await close(state);
    throw error;
  }
  scheduleSweep(state);
  const { table, outer, inner } = state;
  const { host } = options.where;
  return {
    address: { host, port: portOf(outer) },
    stats: () => ({ connections: table.connections.size, cuts: table.cuts }),
    async shutdown(): Promise<void> {
      state.isShut = true;
      outer.close();
      for (const finish of state.finishers) finish();
      await inner.shutdown();
      // Responses may still be passing through the proxy.
      await whenEmpty(state);
      await close(state);
    },
    close: () => close(state),
  };
}

function createState(options: HttpListenerOptions): HttpListenerState {
  const innerAbort = new AbortController();
  const { signal } = innerAbort;
  const state: HttpListenerState = {
    options,
    table: createConnectionTable(options.limits),
    byInnerPort: new Map(),
    handshakes: new Map(),
    finishers: new Set(),
    innerAbort,
    inner: Deno.serve(
      { hostname: INNER_HOST, port: 0, signal, onListen: () => {} },
      (request, info) => handleInnerRequest(state, request, info),
    ),
    outer: net.createServer(
      { noDelay: true, allowHalfOpen: true },
      (raw) => acceptConnection(state, raw),
    ),
    terminator: options.tls === null
      ? null
      : createTlsTerminator(options.tls, options.limits.firstRequestMs, {
        open: (socket) => openSecure(state, socket),
        failed: options.onTlsFailure,
      }),
    timer: null,
    closing: null,
    isShut: false,
    onEmpty: () => {},
  };
  return state;
}

function listen(
  outer: net.Server,
  { host, port }: HostPort,
): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  outer.once("listening", resolve);
  outer.once("error", (error) => {
    const where = formatHostPort({ host, port });
    reject(
      new Error(`Can't listen at ${where}: ${messageOf(error)}`, {
        cause: error,
      }),
    );
  });
  outer.listen(port, host);
  return promise;
}

function portOf(outer: net.Server): number {
  const address = outer.address();
  invariant(
    address !== null && typeof address === "object",
    "a server that listens has a port",
  );
  return address.port;
}

function scheduleSweep(state: HttpListenerState): void {
  const { clock, limits } = state.options;
  state.timer = clock.after(limits.sweepIntervalMs, () => {
    closeExpiredConnections(state.table, clock.nowMs());
    scheduleSweep(state);
  });
}

function close(state: HttpListenerState): Promise<void> {
  state.closing ??= closeAll(state);
  return state.closing;
}

async function whenEmpty(state: HttpListenerState): Promise<void> {
  if (state.table.connections.size === 0) return;
  const { promise, resolve } = Promise.withResolvers<void>();
  state.onEmpty = resolve;
  await promise;
}

async function closeAll(
  { timer, terminator, outer, table, inner, innerAbort, isShut }:
    HttpListenerState,
): Promise<void> {
  timer?.cancel();
  terminator?.close();
  outer.close();
  for (const connection of table.connections) connection.cut();
  if (!isShut) innerAbort.abort();
  await inner.finished;
}

function handleInnerRequest(
  { byInnerPort, options: { handler, clock } }: HttpListenerState,
  request: Request,
  { remoteAddr, completed }: Deno.ServeHandlerInfo<Deno.NetAddr>,
): Response | Promise<Response> {
  // A client on another local address could use the same source port, and so bypass limits and certificates.
  const client = remoteAddr.hostname === INNER_HOST
    ? byInnerPort.get(remoteAddr.port)
    : undefined;
  if (!client) return new Response(null, { status: 403 });
  const { guest: connection, remote } = client;
  noteRequestStarted(connection);
  const end = (): void => noteRequestFinished(connection, clock.nowMs());
  completed.then(end, end);
  return handler(request, { remoteAddr: remote, completed });
}

function acceptConnection(state: HttpListenerState, raw: net.Socket): void {
  const { table, terminator, handshakes, options } = state;
  const cut = (): void => void raw.destroy();
  raw.on("error", cut);
  const remote = remoteOf(raw);
  const connection = addConnection(
    table,
    options.clock.nowMs(),
    cut,
    remote.hostname,
  );
  if (!connection) return;
  const client = { remote, guest: connection };
  const ends = addressPairOf(raw);
  raw.once("close", () => {
    table.connections.delete(connection);
    handshakes.delete(ends);
    if (table.connections.size === 0) state.onEmpty();
  });
  if (!terminator) return serveConnection(state, client, raw);
  handshakes.set(ends, client);
  if (!options.clearToo) return terminator.accept(raw);
  raw.once("data", (first: Uint8Array) => {
    raw.pause();
    raw.unshift(first);
    if (first[0] === TLS_HANDSHAKE) return terminator.accept(raw);
    handshakes.delete(ends);
    serveConnection(state, client, raw);
    raw.resume();
  });
}

function openSecure(state: HttpListenerState, socket: tls.TLSSocket): void {
  const ends = addressPairOf(socket);
  const client = state.handshakes.get(ends);
  state.handshakes.delete(ends);
  // The connection was closed during the last step of its handshake.
  if (!client) return void socket.destroy();
  socket.on("error", () => socket.destroy());
  socket.setNoDelay(true);
  serveConnection(state, client, socket);
}

/** Identifies a connection. A TLS socket exposes its addresses, but not the underlying socket. */
function addressPairOf(
  { remoteAddress, remotePort, localAddress, localPort }: net.Socket,
): string {
  return `${remoteAddress} ${remotePort} ${localAddress} ${localPort}`;
}

function remoteOf({ remoteAddress, remotePort }: net.Socket): Deno.NetAddr {
  return {
    transport: "tcp",
    hostname: remoteAddress ?? "",
    port: remotePort ?? 0,
  };
}

function serveConnection(
  state: HttpListenerState,
  client: AcceptedClient,
  socket: net.Socket,
): void {
  const { isDirect, shortRoutes, handler, clock } = state.options;
  if (shortRoutes !== undefined && !state.isShut) {
    return serveShort(state, client, socket, shortRoutes);
  }
  const passOn = (): void => proxyToInner(state, client, socket);
  if (isDirect === undefined) return passOn();
  serveDirectRequests({ ...client, socket, handler, clock, isDirect, passOn });
}

function serveShort(
  state: HttpListenerState,
  client: AcceptedClient,
  socket: net.Socket,
  routes: ShortRoutes,
): void {
  const { finishers, options: { clock } } = state;
  const finish = serveShortRequests({
    socket,
    guest: client.guest,
    clock,
    routes,
    passOn: () => {
      finishers.delete(finish);
      proxyToInner(state, client, socket);
    },
  });
  finishers.add(finish);
  socket.once("close", () => finishers.delete(finish));
}

/** Proxies bytes between a client and the inner server. */
function proxyToInner(
  state: HttpListenerState,
  client: AcceptedClient,
  socket: net.Socket,
): void {
  const { byInnerPort, inner, options: { clock } } = state;
  const innerSocket = net.connect({
    host: INNER_HOST,
    port: inner.addr.port,
    noDelay: true,
    allowHalfOpen: true,
  });
  let port = 0;
  innerSocket.once("connect", () => {
    port = innerSocket.localPort ?? 0;
    byInnerPort.set(port, client);
  });
  innerSocket.on("error", () => innerSocket.destroy());
  innerSocket.once("close", () => {
    byInnerPort.delete(port);
    socket.destroySoon();
  });
  // Once the inner server has stopped writing, it does not read either.
  innerSocket.once("end", () => innerSocket.destroy());
  socket.once("close", () => innerSocket.destroy());
  socket.once("end", () => innerSocket.end());
  forward(socket, innerSocket, () => {});
  forward(innerSocket, socket, (isStalled) => {
    client.guest.stalledSinceMs = isStalled ? clock.nowMs() : null;
  });
}

/** Copies with backpressure: at most one chunk is buffered. */
function forward(
  from: net.Socket,
  to: net.Socket,
  stalled: (isStalled: boolean) => void,
): void {
  from.on("data", (chunk: Uint8Array) => {
    if (to.write(chunk)) return;
    from.pause();
    stalled(true);
  });
  to.on("drain", () => {
    stalled(false);
    from.resume();
  });
}
