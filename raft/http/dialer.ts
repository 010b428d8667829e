import { connectTo, type RawHandler } from "../../base/mod.ts";
import type { HostAndPort } from "./address.ts";
import { listenAt, type Listener } from "./listener.ts";
import { createLine, type PeerLine } from "./peer_connection.ts";
import { createStreamLine, type StreamLine } from "./stream_connection.ts";

/** The HTTP version of a peer connection. */
export type LineVersion = "http/1.1" | "h2";

/** Listens for peers and connects to them. */
export interface PeerWire {
  /** Serves peers. */
  listen(where: HostAndPort, handler: RawHandler): Promise<Listener>;
  /**
   * Creates a peer connection, which connects at its first request.
   *
   * @param signal Aborts any protocol detection.
   */
  dial(
    address: HostAndPort,
    version: LineVersion,
    signal: AbortSignal,
  ): Promise<PeerLine>;
  /**
   * Opens a dedicated connection for a stream.
   *
   * @param signal Ends the attempt.
   */
  connect(address: HostAndPort, signal: AbortSignal): Promise<StreamLine>;
  /** Explains an error that means that one end rejected the other's certificate; null for other errors. */
  whyUntrusted(error: unknown): string | null;
}

/**
 * Creates a dialer without TLS.
 *
 * Connections are not pooled. A pooled connection to a vanished peer would swallow every new attempt until TCP times
 * out, minutes later.
 *
 * @returns The dialer.
 */
export function createClearWire(): PeerWire {
  return {
    listen: (where, handler) => Promise.resolve(listenAt(where, handler)),
    dial: (address, version) =>
      Promise.resolve(createLine("http", address, clientOf(version))),
    connect: async (address, signal) =>
      createStreamLine(await connectTo(address, signal), address),
    whyUntrusted: () => null,
  };
}

function clientOf(version: LineVersion): Deno.HttpClient {
  const isTwo = version === "h2";
  return Deno.createHttpClient({ http1: !isTwo, http2: isTwo });
}
