/**
 * Outgoing TCP connections that can be aborted and survive a DNS outage, and the port probe that is built on them.
 *
 * @module
 */
import { messageOf } from "../errors.ts";
import type { HostPort } from "./address.ts";
import { PEER_ADDRESSES } from "./address_cache.ts";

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

/** Whether any process listens at an address, even a frozen one. An inconclusive probe also gives false. */
export async function isListening(address: HostPort, timeoutMs: number): Promise<boolean> {
  return (await probePort(address, AbortSignal.timeout(timeoutMs))).kind === "listening";
}
