/**
 * Finds free TCP ports for the servers that pgraft starts on this machine.
 *
 * @module
 */
import { type Random, randomBelow, systemRandom } from "../random.ts";

/** The lowest port to allocate. The machine's services use lower ports. */
export const LOWEST_FREE_PORT = 10_000;

/** The highest port to allocate. The kernel uses higher ports for outgoing connections. */
export const HIGHEST_FREE_PORT = 32_767;

const MAX_TRIES = 1000;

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
 * searches find different ports. Ports that `fetch` blocks are skipped. The ports are not reserved: another process may
 * take one before the caller binds it.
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
    const listener = listeners.use(listenIfFree(port));
    if (listener !== null) ports.push(port);
  }
  if (ports.length === count) return ports;
  throw new Error(
    `Could not find ${count} free ports from ${LOWEST_FREE_PORT} to ${HIGHEST_FREE_PORT}: ` +
      "free some ports in that range",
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
