import type { HostPort } from "../../base/mod.ts";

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
export function listenAt(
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
