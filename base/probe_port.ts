import type { HostPort } from "./address.ts";
import { messageOf } from "./errors.ts";

/** The result of probing a TCP port. */
export type PortState =
  /** The connection was accepted. */
  | { readonly kind: "listening" }
  /** The connection was refused: nothing listens on the port. */
  | { readonly kind: "refused" }
  /** The probe was inconclusive. */
  | { readonly kind: "unknown"; readonly why: string };

/**
 * Opens a TCP connection.
 *
 * @param address The server's address.
 * @param signal Aborts the attempt.
 * @returns The connection.
 */
export async function connectTo(
  address: HostPort,
  signal: AbortSignal,
): Promise<Deno.TcpConn> {
  const ending = new AbortController();
  // Deno leaks a connection that is established in the same event loop turn in which its signal is aborted. So abort
  // one turn later, when such a connection has been returned.
  const end = (): void => void setImmediate(() => ending.abort(signal.reason));
  signal.throwIfAborted();
  signal.addEventListener("abort", end, { once: true });
  try {
    const { host: hostname, port } = address;
    return await Deno.connect({ hostname, port, signal: ending.signal });
  } finally {
    signal.removeEventListener("abort", end);
  }
}

/**
 * Connects and disconnects, to distinguish a dead process from an unresponsive one.
 *
 * @param address The address to probe.
 * @param signal Aborts the probe, with the result `unknown`.
 * @returns The state of the port.
 */
export async function probePort(
  address: HostPort,
  signal: AbortSignal,
): Promise<PortState> {
  try {
    const connection = await connectTo(address, signal);
    connection.close();
    return { kind: "listening" };
  } catch (error) {
    if (error instanceof Deno.errors.ConnectionRefused) {
      return { kind: "refused" };
    }
    return { kind: "unknown", why: messageOf(error) };
  }
}
