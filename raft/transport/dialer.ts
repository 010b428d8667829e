/**
 * How the transport opens its port and its connections. An application adds TLS by supplying its own dialer.
 *
 * @module
 */
import type { HostPort } from "../../base/mod.ts";
import type { ServePeer } from "./protocol.ts";

const PROXY_VARIABLES = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY"];

/** How a node listens and connects, for example with TLS. */
export interface PeerDialer {
  listen(where: HostPort, serve: ServePeer): Promise<PeerListener>;
  /** Returns the certificates for outgoing connections; null for plaintext. */
  tlsOptions(): Deno.CreateHttpClientOptions | null;
  /** Explains an error that means that one end rejected the other's certificate; null for other errors. */
  describeTlsError(error: unknown): string | null;
}

export interface PeerListener {
  readonly address: HostPort;
  /** Closes the server and all its connections. */
  close(): Promise<void>;
}

/** No TLS, and no limits on connections. */
export const PLAINTEXT_DIALER: PeerDialer = {
  listen({ host: hostname, port }, serve): Promise<PeerListener> {
    const abort = new AbortController();
    const { addr, finished } = Deno.serve(
      { hostname, port, signal: abort.signal, onListen: () => {} },
      (request, { remoteAddr }) => serve(request, { host: remoteAddr.hostname }),
    );
    return Promise.resolve({
      address: { host: addr.hostname, port: addr.port },
      close(): Promise<void> {
        // Not shutdown(): it waits for streams that never end.
        abort.abort();
        return finished;
      },
    });
  },
  tlsOptions: () => null,
  describeTlsError: () => null,
};

/**
 * A client that ignores `HTTP_PROXY` and related variables: through a proxy, a refused connection would not show that
 * the peer is down. Deno has no option for that, but reads the variables when a client is created. So this function
 * overrides `NO_PROXY` for that moment. It must stay synchronous, so that no other task sees the override.
 */
export function createDirectClient(options: Deno.CreateHttpClientOptions): Deno.HttpClient {
  if (!PROXY_VARIABLES.some((name) => Deno.env.has(name) || Deno.env.has(name.toLowerCase()))) {
    return Deno.createHttpClient(options);
  }
  const previous = Deno.env.get("NO_PROXY");
  // In NO_PROXY, `*` matches only host names, not IP addresses. It would also disable an explicit proxy.
  Deno.env.set("NO_PROXY", options.proxy ? "" : "*,0.0.0.0/0,::/0");
  try {
    return Deno.createHttpClient(options);
  } finally {
    if (previous === undefined) Deno.env.delete("NO_PROXY");
    else Deno.env.set("NO_PROXY", previous);
  }
}
