import { connectTo, type HostPort, type RawHandler } from "../../base/mod.ts";
import { listenAt, type PeerListener } from "./listener.ts";
import {
  createPeerConnection,
  type PeerConnection,
} from "./peer_connection.ts";
import {
  createStreamConnection,
  type StreamConnection,
} from "./stream_connection.ts";

/** The HTTP version of a peer connection. */
export type PeerHttpVersion = "http/1.1" | "h2";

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
