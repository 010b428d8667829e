/**
 * A standalone router's HTTP client for one node's API.
 *
 * @module
 */
import { type Clock, defaultCas, messageOf, withDeadline } from "../../../base/mod.ts";
import { createDirectClient, fallbackProxyFor } from "../../../raft/transport/mod.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { NEW_ROUTER_TOKEN_HINT } from "./token.ts";

/** The statuses for a wrong token, and for a version that does not fit the cluster's feature level. */
const REFUSAL_STATUSES = [401, 403, 412];
/** With one of these, in either case, `fetch` may send a request through a proxy. */
const PROXY_VARIABLES = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];

export interface NodeClientOptions {
  readonly clock: Clock;
  /** The only CAs to trust, as PEM; empty for the public ones. Read for each request, so that they can be replaced. */
  authorities(): string[];
  /** Read for each request, so that the token can be replaced. */
  token(): string;
  /** Reads the token's file now. */
  rereadToken(): Promise<string>;
}

/** An HTTP client, and the conditions for which it was created. */
interface Connection {
  readonly client: Deno.HttpClient;
  /** Whether it uses the fallback proxy, because DNS failed. */
  readonly isProxied: boolean;
  readonly trustedCas: string;
}

/** Describes a failed request. Deno's message begins with a local port, which would make each failure look new. */
export function describeFailure(error: unknown): string {
  const cause = error instanceof TypeError && error.cause ? error.cause : error;
  return messageOf(cause)
    .replace(/^error sending request.*?\): /, "")
    // The signature is bad if the unknown CA has the name of the trusted one, as after a restore.
    .replace(
      /^.*invalid peer certificate: (UnknownIssuer|BadSignature)$/,
      "The node's certificate is from an unknown CA ($1)",
    );
}

/** Sends requests to a node until the signal aborts. */
export class NodeClient {
  #connection: Connection | null = null;
  #isRefusing = false;

  constructor(
    private readonly url: string,
    private readonly options: NodeClientOptions,
    private readonly signal: AbortSignal,
  ) {}

  /** Whether the node's last response has refused this router's token or version. */
  get isRefusing(): boolean {
    return this.#isRefusing;
  }

  /** The host to which requests go; undefined if the environment names a proxy, whose address the node may see. */
  get directHost(): string | undefined {
    const hasProxy = PROXY_VARIABLES.some((name) => Deno.env.get(name) || Deno.env.get(name.toLowerCase()));
    return hasProxy ? undefined : new URL(this.url).hostname.replaceAll(/[[\]]/g, "");
  }

  /** Posts JSON, and returns the parsed response. Throws after a network error, a timeout or an error status. */
  async post<T>(path: "poll" | "ask", body: unknown, timeoutMs: number): Promise<T> {
    const token = this.options.token();
    const proxy = await fallbackProxyFor(new URL(this.url).hostname);
    this.signal.throwIfAborted();
    const client = this.#clientFor(proxy);

    return await withDeadline(this.options.clock, timeoutMs, this.signal, async (signal) => {
      const response = await fetch(`${this.url}/v1/routers/${path}`, {
        method: "POST",
        headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
        body: JSON.stringify(body),
        client,
        signal,
      });
      // The refusal of an already replaced token does not count, because the next request sends the new one.
      this.#isRefusing = REFUSAL_STATUSES.includes(response.status) && await this.#isCurrent(token);
      const json = await response.json();
      if (response.ok) return json;
      if (response.status === 401) {
        throw new Error(`The router's token has expired, was revoked or is unknown. ${NEW_ROUTER_TOKEN_HINT}`);
      }
      throw new Error(json.detail ?? `HTTP status ${response.status}`);
    });
  }

  /** Closes the connection. The next request opens a new one. */
  disconnect(): void {
    this.#connection?.client.close();
    this.#connection = null;
  }

  /** Returns the cached client, or a new one if the CAs or the need for a proxy have changed. */
  #clientFor(proxy: Awaited<ReturnType<typeof fallbackProxyFor>>): Deno.HttpClient {
    const pinned = this.options.authorities();
    const trustedCas = pinned.join();
    const isProxied = proxy !== null;
    const current = this.#connection;
    if (current?.isProxied === isProxied && current.trustedCas === trustedCas) return current.client;

    this.disconnect();
    const caCerts = pinned.length > 0 ? pinned : defaultCas();
    const client = proxy ? createDirectClient({ caCerts, proxy }) : Deno.createHttpClient({ caCerts });
    this.#connection = { client, isProxied, trustedCas };
    return client;
  }

  /** Whether a refused token is still the one in the file. A token is often revoked right after it was replaced. */
  async #isCurrent(token: string): Promise<boolean> {
    // If the file can't be read, for whatever reason, there is no other token to try.
    const latest = await this.options.rereadToken().catch(logAtDebug("Could not reload the router's token"));
    return latest === undefined || latest === token;
  }
}
