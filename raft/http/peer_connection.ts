import { formatHostPort, type HostPort } from "../../base/mod.ts";

/** An HTTP request on a peer connection. */
export interface PeerConnectionRequest {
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
