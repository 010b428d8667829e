import { messageOf } from "../../../base/mod.ts";

/** The outcome of a request: `ok`, `refused` (no effect) or `unknown` (may have taken effect, or still may). */
export type NodeClientResult<T> =
  | { readonly kind: "ok"; readonly status: number; readonly value: T }
  | {
    readonly kind: "refused" | "unknown";
    /** The HTTP status, or 0 without a response. */
    readonly status: number;
    /** The API's error code. Without a response, `timeout` or `unreachable`. */
    readonly code: string;
    /** The error message. */
    readonly detail: string;
  };

/** Whether a failed request is known to have had no effect. */
export type FailureCertainty = Exclude<NodeClientResult<unknown>["kind"], "ok">;

/** A key as the API shows it. */
export interface KeyValue {
  readonly key: string;
  readonly value: string;
  /** The store's revision of the last change of the key. */
  readonly modRevision: number;
  /** The store's revision. */
  readonly revision: number;
}

/** Options for any request. */
export interface RequestOptions {
  /**
   * The response timeout.
   *
   * @default {5000}
   */
  readonly timeoutMs?: number;
}

/** Options for any write. */
export interface WriteOptions extends RequestOptions {
  /** A retry with the same key returns the first response. */
  readonly idempotencyKey?: string;
}

/** The conditions of a put. */
export interface PutOptions extends WriteOptions {
  /** Only if the key's last change has this revision; 0: if the key is absent. */
  readonly ifRevision?: number;
  /** Only if the key has this value. */
  readonly ifValue?: string;
}

/** The response to a put. */
export interface Written {
  /** The store's revision after the put. */
  readonly revision: number;
}

/** A client for one node's HTTP API. */
export interface NodeClient extends Disposable {
  /** The API's origin, such as `https://127.0.0.1:8008`. */
  readonly url: string;
  /** Calls `fetch` with the token added. Use it for streams. */
  fetch(path: string, init?: RequestInit): Promise<Response>;
  /** Calls `fetch` without the token. */
  fetchUnauthenticated(path: string, init?: RequestInit): Promise<Response>;
  /** Sends a request. The result's value is the parsed JSON body, or else the text. */
  request(method: string, path: string, body?: unknown, options?: WriteOptions): Promise<NodeClientResult<unknown>>;
  /** Reads a key, linearizable; null when it is absent. */
  get(key: string, options?: RequestOptions): Promise<NodeClientResult<KeyValue | null>>;
  /** Reads a key from the node's own copy; null when it is absent. */
  getStale(key: string, options?: RequestOptions): Promise<NodeClientResult<KeyValue | null>>;
  /** Writes a key, unconditionally or as compare-and-set. */
  put(key: string, value: string, options?: PutOptions): Promise<NodeClientResult<Written>>;
  /** Appends to the log. The result's value is the entry's position. */
  append(data: string, options?: WriteOptions): Promise<NodeClientResult<number>>;
  /** Returns whether the node reports ready. */
  isReady(options?: RequestOptions): Promise<boolean>;
  /** Returns the id of the leader as the node knows it, 0 for none. */
  leaderId(options?: RequestOptions): Promise<number>;
}

export interface NodeClientOptions {
  /** The node's HTTP interface, as `host:port`. */
  readonly api: string;
  /** The certificate of the API's authority, PEM. Without one the client speaks plain HTTP. */
  readonly ca?: string;
  /**
   * The bearer token. Required except for open routes.
   *
   * @default {nothing}
   */
  readonly token?: string;
  /**
   * The response timeout for requests that set none.
   *
   * @default {5000}
   */
  readonly timeoutMs?: number;
}

const DEFAULT_TIMEOUT_MS = 5000;
const OUTCOME_UNKNOWN = new Set([500, 502, 504]);

/**
 * Creates a client for one node, with its own connection pool.
 *
 * @param options The node's address and token.
 * @returns The client. The caller must dispose of it.
 */
export function createNodeClient(options: NodeClientOptions): NodeClient {
  const { api, token, ca, timeoutMs = DEFAULT_TIMEOUT_MS } = options;
  const url = `${ca === undefined ? "http" : "https"}://${api}`;
  const trust = ca === undefined ? {} : { caCerts: [ca] };
  // A pool of their own: `mayBeOpen` must know of every connection in the other.
  const streams = Deno.createHttpClient(trust);
  const fetchUnauthenticated: NodeClient["fetch"] = (path, init) =>
    fetch(`${url}${path}`, { ...init, client: streams });
  const line: Line = {
    http: Deno.createHttpClient(trust),
    headers: token === undefined ? {} : { authorization: `Bearer ${token}` },
    mayBeOpen: false,
  };

  const request: NodeClient["request"] = (method, path, body, own) =>
    send(line, `${url}${path}`, method, body, { timeoutMs, ...own });

  async function read(path: string, options?: RequestOptions): Promise<NodeClientResult<KeyValue | null>> {
    const answer = await request("GET", path, undefined, options);
    if (answer.kind === "ok") return { ...answer, value: keyValueOf(answer) };
    return answer.status === 404 ? { kind: "ok", status: 404, value: null } : answer;
  }

  return {
    url,
    fetchUnauthenticated,
    fetch: (path, init = {}) => {
      const headers = new Headers(init.headers);
      for (const [name, value] of Object.entries(line.headers)) {
        headers.set(name, value);
      }
      return fetchUnauthenticated(path, { ...init, headers });
    },
    request,
    get: (key, options) => read(pathOf(key), options),
    getStale: (key, options) => read(`${pathOf(key)}?stale=true`, options),
    put: async (key, value, { ifRevision, ifValue, ...options } = {}) => {
      const body = {
        value,
        ...(ifRevision === undefined ? {} : { if_revision: ifRevision }),
        ...(ifValue === undefined ? {} : { if_value: ifValue }),
      };
      const answer = await request("PUT", pathOf(key), body, options);
      return answer.kind === "ok" ? { ...answer, value: { revision: numberIn(answer.value, "revision") } } : answer;
    },
    append: async (data, options) => {
      const answer = await request("POST", "/v1/log", { data }, options);
      return answer.kind === "ok" ? { ...answer, value: numberIn(answer.value, "index") } : answer;
    },
    isReady: async (options) => (await request("GET", "/health?exclude=postgresql", undefined, options)).kind === "ok",
    leaderId: async (options) => {
      const answer = await request("GET", "/v1/status", undefined, options);
      return answer.kind === "ok" ? numberIn(memberOf(answer.value, "raft"), "leader_id") : 0;
    },
    [Symbol.dispose]: () => {
      line.http.close();
      streams.close();
    },
  };
}

/** The connections of one client. */
interface Line {
  readonly http: Deno.HttpClient;
  /** Sent with every request. */
  readonly headers: Readonly<Record<string, string>>;
  /**
   * Whether the pool may hold an open connection. If a request fails on a reused connection, `fetch` retries it on a
   * new one and reports only the second error.
   */
  mayBeOpen: boolean;
}

async function send(
  line: Line,
  url: string,
  method: string,
  body: unknown,
  { idempotencyKey, timeoutMs = DEFAULT_TIMEOUT_MS }: WriteOptions,
): Promise<NodeClientResult<unknown>> {
  const headers = new Headers(line.headers);
  if (body !== undefined) headers.set("content-type", "application/json");
  if (idempotencyKey !== undefined) {
    headers.set("idempotency-key", idempotencyKey);
  }
  const wasOpen = line.mayBeOpen;
  try {
    const response = await fetch(url, {
      client: line.http,
      method,
      headers,
      signal: AbortSignal.timeout(timeoutMs),
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    });
    line.mayBeOpen = true;
    return answerOf(response, await response.text(), method);
  } catch (error) {
    const isRefused = isConnectRefused(error);
    if (isRefused) line.mayBeOpen = false;
    return unanswered(error, method === "GET" || (isRefused && !wasOpen));
  }
}

function pathOf(key: string): string {
  return `/v1/kv/${encodeURIComponent(key)}`;
}

function answerOf(response: Response, text: string, method: string): NodeClientResult<unknown> {
  const { status } = response;
  const value = parseJson(text);
  if (response.ok) return { kind: "ok", status, value };
  return {
    kind: gradeOf(status, method),
    status,
    code: String(memberOf(value, "code") ?? `status_${status}`),
    detail: String(memberOf(value, "detail") ?? text),
  };
}

function gradeOf(status: number, method: string): FailureCertainty {
  return method !== "GET" && OUTCOME_UNKNOWN.has(status) ? "unknown" : "refused";
}

function unanswered(error: unknown, didNothing: boolean): NodeClientResult<never> {
  const isTimeout = error instanceof DOMException && error.name === "TimeoutError";
  return {
    kind: didNothing ? "refused" : "unknown",
    status: 0,
    code: isTimeout ? "timeout" : "unreachable",
    detail: chainOf(error),
  };
}

/** A refused connection means that this attempt sent nothing. */
function isConnectRefused(error: unknown): boolean {
  return /connection refused/i.test(chainOf(error));
}

/** Joins the messages of all causes. The outermost message is only "fetch failed". */
function chainOf(error: unknown): string {
  const cause = error instanceof Error ? error.cause : undefined;
  return cause === undefined ? messageOf(error) : `${messageOf(error)}: ${chainOf(cause)}`;
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

function memberOf(value: unknown, name: string): unknown {
  return typeof value === "object" && value !== null && name in value ? Reflect.get(value, name) : undefined;
}

function numberIn(value: unknown, name: string): number {
  const found = memberOf(value, name);
  if (typeof found === "number") return found;
  throw new Error(`The answer has no number ${name}: ${JSON.stringify(value)}`);
}

function keyValueOf({ value }: { value: unknown }): KeyValue {
  return {
    key: String(memberOf(value, "key")),
    value: String(memberOf(value, "value")),
    modRevision: numberIn(value, "mod_revision"),
    revision: numberIn(value, "revision"),
  };
}
