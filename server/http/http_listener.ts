import net from "node:net";
import type tls from "node:tls";
import {
  type Clock,
  formatHostPort,
  invariant,
  messageOf,
  type RawHandler,
  type Timer,
} from "../../base/mod.ts";
import {
  admit,
  begin,
  type Book,
  createBook,
  finish,
  type FrontStats,
  type Guest,
  sweep,
} from "./connection_table.ts";
import { receive } from "./direct_requests.ts";
import type { FrontLimits } from "./listener_limits.ts";
import {
  createTlsDoor,
  type TlsDoor,
  type TlsSource,
} from "./tls_terminator.ts";

/** The options of {@linkcode openFront}. */
export interface FrontOptions {
  /** The listen address; port 0 picks a free port. */
  readonly where: { readonly hostname: string; readonly port: number };
  readonly handler: RawHandler<Deno.NetAddr>;
  readonly limits: FrontLimits;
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
}

/** An HTTP server with connection limits and optional TLS. */
export interface Front {
  readonly address: { readonly hostname: string; readonly port: number };
  stats(): FrontStats;
  /** Stops accepting connections and requests, and waits for the active requests. */
  shutdown(): Promise<void>;
  /** Closes all connections at once. */
  close(): Promise<void>;
}

/** The first byte of a TLS handshake record. No HTTP request starts with it. */
const TLS_HANDSHAKE = 0x16;
const INNER_HOST = "127.0.0.1";

/** A connection, from the accept to its end. */
interface Place {
  readonly remote: Deno.NetAddr;
  readonly guest: Guest;
}

interface State {
  readonly options: FrontOptions;
  readonly book: Book;
  /** The clients, by the source port that the inner server sees. */
  readonly byInnerPort: Map<number, Place>;
  /** The clients in a TLS handshake, by their remote and local address. */
  readonly shakingHands: Map<string, Place>;
  readonly inner: Deno.HttpServer<Deno.NetAddr>;
  readonly innerAbort: AbortController;
  readonly outer: net.Server;
  readonly door: TlsDoor | null;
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
export async function openFront(options: FrontOptions): Promise<Front> {
  const state = createState(options);
  try {
    await listen(state.outer, options.where);
  } catch (error) {
    await close(state);
    throw error;
  }
  watch(state);
  const { book, outer, inner } = state;
  const { hostname } = options.where;
  return {
    address: { hostname, port: portOf(outer) },
    stats: () => ({ connections: book.guests.size, cuts: book.cuts }),
    async shutdown(): Promise<void> {
      state.isShut = true;
      outer.close();
      await inner.shutdown();
      // Responses may still be passing through the proxy.
      await whenEmpty(state);
      await close(state);
    },
    close: () => close(state),
  };
}

function createState(options: FrontOptions): State {
  const innerAbort = new AbortController();
  const { signal } = innerAbort;
  const state: State = {
    options,
    book: createBook(options.limits),
    byInnerPort: new Map(),
    shakingHands: new Map(),
    innerAbort,
    inner: Deno.serve(
      { hostname: INNER_HOST, port: 0, signal, onListen: () => {} },
      (request, info) => answer(state, request, info),
    ),
    outer: net.createServer(
      { noDelay: true, allowHalfOpen: true },
      (raw) => take(state, raw),
    ),
    door: options.tls === null
      ? null
      : createTlsDoor(options.tls, options.limits.firstRequestMs, {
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
  { hostname, port }: FrontOptions["where"],
): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  outer.once("listening", resolve);
  outer.once("error", (error) => {
    const where = formatHostPort({ host: hostname, port });
    reject(
      new Error(`Can't listen at ${where}: ${messageOf(error)}`, {
        cause: error,
      }),
    );
  });
  outer.listen(port, hostname);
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

function watch(state: State): void {
  const { clock, limits } = state.options;
  state.timer = clock.after(limits.sweepIntervalMs, () => {
    sweep(state.book, clock.nowMs());
    watch(state);
  });
}

function close(state: State): Promise<void> {
  state.closing ??= closeAll(state);
  return state.closing;
}

async function whenEmpty(state: State): Promise<void> {
  if (state.book.guests.size === 0) return;
  const { promise, resolve } = Promise.withResolvers<void>();
  state.onEmpty = resolve;
  await promise;
}

async function closeAll(
  { timer, door, outer, book, inner, innerAbort, isShut }: State,
): Promise<void> {
  timer?.cancel();
  door?.close();
  outer.close();
  for (const guest of book.guests) guest.cut();
  if (!isShut) innerAbort.abort();
  await inner.finished;
}

function answer(
  { byInnerPort, options: { handler, clock } }: State,
  request: Request,
  { remoteAddr, completed }: Deno.ServeHandlerInfo<Deno.NetAddr>,
): Response | Promise<Response> {
  // A client on another local address could use the same source port, and so bypass limits and certificates.
  const place = remoteAddr.hostname === INNER_HOST
    ? byInnerPort.get(remoteAddr.port)
    : undefined;
  if (!place) return new Response(null, { status: 403 });
  const { guest, remote } = place;
  begin(guest);
  const end = (): void => finish(guest, clock.nowMs());
  completed.then(end, end);
  return handler(request, { remoteAddr: remote, completed });
}

function take(state: State, raw: net.Socket): void {
  const { book, door, shakingHands, options } = state;
  const cut = (): void => void raw.destroy();
  raw.on("error", cut);
  const remote = remoteOf(raw);
  const guest = admit(book, options.clock.nowMs(), cut, remote.hostname);
  if (!guest) return;
  const place = { remote, guest };
  const ends = endsOf(raw);
  raw.once("close", () => {
    book.guests.delete(guest);
    shakingHands.delete(ends);
    if (book.guests.size === 0) state.onEmpty();
  });
  if (!door) return enter(state, place, raw);
  shakingHands.set(ends, place);
  if (!options.clearToo) return door.take(raw);
  raw.once("data", (first: Uint8Array) => {
    raw.pause();
    raw.unshift(first);
    if (first[0] === TLS_HANDSHAKE) return door.take(raw);
    shakingHands.delete(ends);
    enter(state, place, raw);
    raw.resume();
  });
}

function openSecure(state: State, socket: tls.TLSSocket): void {
  const ends = endsOf(socket);
  const place = state.shakingHands.get(ends);
  state.shakingHands.delete(ends);
  // The connection was closed during the last step of its handshake.
  if (!place) return void socket.destroy();
  socket.on("error", () => socket.destroy());
  socket.setNoDelay(true);
  enter(state, place, socket);
}

/** Identifies a connection. A TLS socket exposes its addresses, but not the underlying socket. */
function endsOf(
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

function enter(state: State, place: Place, socket: net.Socket): void {
  const { isDirect, handler, clock } = state.options;
  const passOn = (): void => carry(state, place, socket);
  if (isDirect === undefined) return passOn();
  receive({ ...place, socket, handler, clock, isDirect, passOn });
}

/** Proxies bytes between a client and the inner server. */
function carry(state: State, place: Place, socket: net.Socket): void {
  const { byInnerPort, inner, options: { clock } } = state;
  const within = net.connect({
    host: INNER_HOST,
    port: inner.addr.port,
    noDelay: true,
    allowHalfOpen: true,
  });
  let port = 0;
  within.once("connect", () => {
    port = within.localPort ?? 0;
    byInnerPort.set(port, place);
  });
  within.on("error", () => within.destroy());
  within.once("close", () => {
    byInnerPort.delete(port);
    socket.destroySoon();
  });
  // Once the inner server has stopped writing, it does not read either.
  within.once("end", () => within.destroy());
  socket.once("close", () => within.destroy());
  socket.once("end", () => within.end());
  forward(socket, within, () => {});
  forward(within, socket, (isStalled) => {
    place.guest.stalledSinceMs = isStalled ? clock.nowMs() : null;
  });
}

/** Copies with backpressure: at most one chunk is buffered. */
function forward(
  from: net.Socket,
  to: net.Socket,
  stalled: (isStalled: boolean) => void,
): void {
  from.on("data", (piece: Uint8Array) => {
    if (to.write(piece)) return;
    from.pause();
    stalled(true);
  });
  to.on("drain", () => {
    stalled(false);
    from.resume();
  });
}
