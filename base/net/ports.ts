/**
 * Socket helpers: find free TCP ports, connect with cancellation and a DNS fallback, probe whether a port is open, and
 * work around the length limit of Unix socket paths.
 *
 * @module
 */
import { closeSync, openSync } from "node:fs";
import { basename, dirname } from "node:path";
import type { HostPort } from "./address.ts";
import { PEER_ADDRESSES } from "./address_cache.ts";
import { messageOf } from "../errors.ts";
import { type Random, randomBelow, systemRandom } from "../random.ts";

/** The lowest port to allocate. The machine's services use lower ports. */
export const LOWEST_FREE_PORT = 10_000;

/** The highest port to allocate. The kernel uses higher ports for outgoing connections. */
export const HIGHEST_FREE_PORT = 32_767;

const MAX_TRIES = 1000;
/** The kernel limits a socket path to 108 bytes, including the terminating zero. */
const MAX_SOCKET_PATH_BYTES = 107;

/** The "bad ports" of the Fetch standard: those of old protocols that a request could be smuggled into. */
const BLOCKED_PORTS: ReadonlySet<number> = new Set([
  [1, 7, 9, 11, 13, 15, 17, 19, 20, 21, 22, 23, 25, 37, 42, 43, 53, 69, 77],
  [79, 87, 95, 101, 102, 103, 104, 109, 110, 111, 113, 115, 117, 119, 123],
  [135, 137, 139, 143, 161, 179, 389, 427, 465, 512, 513, 514, 515, 526],
  [530, 531, 532, 540, 548, 554, 556, 563, 587, 601, 636, 989, 990, 993],
  [995, 1719, 1720, 1723, 2049, 3659, 4045, 4190, 5060, 5061, 6000, 6566],
  [6665, 6666, 6667, 6668, 6669, 6679, 6697, 10080],
].flat());

/** Whether `fetch` and browsers refuse to connect to a port. */
export function isBlockedPort(port: number): boolean {
  return BLOCKED_PORTS.has(port);
}

interface FreePortsOptions {
  /** Picks the candidates. Other processes may search for ports at the same time. */
  readonly random?: Random;
  /** Ports to skip even if they are free. */
  readonly isTaken?: (port: number) => boolean;
}

/**
 * Finds free loopback ports by binding them all before releasing any. Candidates are random, so that concurrent
 * searches find different ports. Ports that `fetch` blocks are skipped.
 *
 * @throws {Error} When `MAX_TRIES` attempts do not find enough ports.
 */
export function freePorts(
  count: number,
  { random = systemRandom(), isTaken = () => false }: FreePortsOptions = {},
): number[] {
  const span = HIGHEST_FREE_PORT - LOWEST_FREE_PORT + 1;
  using listeners = new DisposableStack();
  const ports: number[] = [];
  for (let tries = 0; tries < MAX_TRIES && ports.length < count; tries++) {
    const port = LOWEST_FREE_PORT + randomBelow(random, span);
    if (isBlockedPort(port) || isTaken(port)) continue;
    if (listeners.use(listenIfFree(port))) ports.push(port);
  }
  if (ports.length === count) return ports;
  throw new Error(
    `Could not find ${count} free ports from ${LOWEST_FREE_PORT} to ${HIGHEST_FREE_PORT}: free some ports in that range`,
  );
}

/** Listens on a port. Returns null if it is in use. */
export function listenIfFree(port: number, hostname = "127.0.0.1"): Deno.Listener | null {
  try {
    return Deno.listen({ hostname, port });
  } catch (error) {
    if (error instanceof Deno.errors.AddrInUse) return null;
    throw error;
  }
}

/** The result of probing a TCP port. */
export type PortState =
  /** The connection was accepted. */
  | { readonly kind: "listening" }
  /** The connection was refused: nothing listens on the port. */
  | { readonly kind: "refused" }
  /** The probe was inconclusive. */
  | { readonly kind: "unknown"; readonly why: string };

/** Opens a TCP connection that `signal` can abort. While DNS fails, it uses the host's last known addresses. */
export async function connectTo(address: HostPort, signal: AbortSignal): Promise<Deno.TcpConn> {
  const hosts = await PEER_ADDRESSES.fallbackFor(address.host);
  if (hosts.length === 0) return await connectOnce(address, signal);
  // The attempts run concurrently, because an unreachable address would use up the caller's deadline.
  const connected = new AbortController();
  const attempts = hosts.map(async (host) => {
    const connection = await connectOnce({ host, port: address.port }, AbortSignal.any([signal, connected.signal]));
    // Only the first connection is used.
    if (connected.signal.aborted) connection.close();
    connected.abort();
    return connection;
  });
  return await Promise.any(attempts).catch(({ errors }: AggregateError) => {
    // A refusal proves that nothing listens only if every address refuses.
    throw errors.find((error) => !(error instanceof Deno.errors.ConnectionRefused)) ?? errors[0];
  });
}

async function connectOnce(address: HostPort, signal: AbortSignal): Promise<Deno.TcpConn> {
  const delayed = new AbortController();
  // Deno leaks a connection that is established in the same event loop turn in which its signal is aborted. So abort
  // one turn later, when such a connection has been returned.
  const onAbort = (): void => {
    setImmediate(() => delayed.abort(signal.reason));
  };
  signal.throwIfAborted();
  signal.addEventListener("abort", onAbort, { once: true });
  try {
    const { host: hostname, port } = address;
    return await Deno.connect({ hostname, port, signal: delayed.signal });
  } finally {
    signal.removeEventListener("abort", onAbort);
  }
}

/** Connects and disconnects, to distinguish a dead process from an unresponsive one. An abort gives `unknown`. */
export async function probePort(address: HostPort, signal: AbortSignal): Promise<PortState> {
  try {
    const connection = await connectTo(address, signal);
    connection.close();
    return { kind: "listening" };
  } catch (error) {
    if (error instanceof Deno.errors.ConnectionRefused) return { kind: "refused" };
    // No other failure says anything about the remote process.
    return { kind: "unknown", why: messageOf(error) };
  }
}

/** Whether any process listens at an address, even a frozen one. */
export async function isListening(address: HostPort, timeoutMs: number): Promise<boolean> {
  return (await probePort(address, AbortSignal.timeout(timeoutMs))).kind === "listening";
}

/** A Unix socket path that is within the kernel's length limit. */
export interface SocketPath extends Disposable {
  readonly path: string;
}

/**
 * Returns a usable path for a Unix socket. A path that is too long is reached through a file descriptor of its
 * directory, which stays open until the result is disposed of.
 *
 * @param path The socket's path. Its directory must exist.
 * @returns A path that is valid in this process only.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { openSocketPath } from "./ports.ts";
 *
 * using short = openSocketPath("/run/pgraft/api.sock");
 * assertEquals(short.path, "/run/pgraft/api.sock");
 * ```
 */
export function openSocketPath(path: string): SocketPath {
  if (new TextEncoder().encode(path).length <= MAX_SOCKET_PATH_BYTES) return { path, [Symbol.dispose]: () => {} };
  const fd = openSync(dirname(path), "r");
  return { path: `/proc/self/fd/${fd}/${basename(path)}`, [Symbol.dispose]: () => closeSync(fd) };
}
