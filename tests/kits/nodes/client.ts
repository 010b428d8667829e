import * as v from "valibot";
import { isObject, messageOf, present } from "../../../base/mod.ts";
import type { StatusJson } from "../../../server/platform/http/schemas.ts";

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

export interface RequestOptions {
  /** The response timeout. */
  readonly timeoutMs?: number;
  /** A retry with the same key returns the first response. */
  readonly idempotencyKey?: string;
}

export interface NodeClientOptions {
  /** The node's HTTP interface, as `host:port`. */
  readonly api: string;
  readonly token: string;
  /** The certificate of the API's authority, PEM. Without one the client speaks plain HTTP. */
  readonly ca?: string | undefined;
  /** The response timeout for requests that set none. */
  readonly timeoutMs?: number;
}

const DEFAULT_TIMEOUT_MS = 5000;
const OUTCOME_UNKNOWN = new Set([500, 502, 504]);
const WRITTEN = v.object({ revision: v.number() });
const KEY_VALUE = v.object({ key: v.string(), value: v.string(), mod_revision: v.number(), revision: v.number() });
const APPENDED = v.object({ index: v.number() });

/** Returns the value of a successful result, or throws. */
export function okValue<T>(answer: NodeClientResult<T>): T {
  if (answer.kind === "ok") return answer.value;
  throw new Error(`${answer.status} ${answer.code}: ${answer.detail}`);
}

/** Converts the value of a successful result. */
export function mapResult<T, O>(answer: NodeClientResult<T>, convert: (value: T) => O): NodeClientResult<O> {
  return answer.kind === "ok" ? { ...answer, value: convert(answer.value) } : answer;
}

/** A client for one node's HTTP API, with its own connections. */
export class NodeClient implements Disposable {
  /** The API's origin, such as `https://127.0.0.1:8008`. */
  readonly url: string;
  readonly #authorization: string;
  readonly #timeoutMs: number;
  readonly #requests: Deno.HttpClient;
  /** A pool of their own: `#mayBeOpen` must know of every connection in the other. */
  readonly #streams: Deno.HttpClient;
  /**
   * Whether `#requests` may hold an open connection. If a request fails on a reused connection, `fetch` retries it on
   * a new one and reports only the second error.
   */
  #mayBeOpen = false;

  constructor({ api, token, ca, timeoutMs = DEFAULT_TIMEOUT_MS }: NodeClientOptions) {
    const trust = ca ? { caCerts: [ca] } : {};
    this.url = `${ca ? "https" : "http"}://${api}`;
    this.#authorization = `Bearer ${token}`;
    this.#timeoutMs = timeoutMs;
    this.#requests = Deno.createHttpClient(trust);
    this.#streams = Deno.createHttpClient(trust);
  }

  /** Calls `fetch` without the token. */
  fetchUnauthenticated(path: string, init?: RequestInit): Promise<Response> {
    return fetch(this.url + path, { ...init, client: this.#streams });
  }

  /** Calls `fetch` with the token added. Use it for streams. */
  fetch(path: string, init?: RequestInit): Promise<Response> {
    const headers = new Headers(init?.headers);
    headers.set("authorization", this.#authorization);
    return this.fetchUnauthenticated(path, { ...init, headers });
  }

  /** Sends a request. The result's value is the parsed JSON body, or else the text. */
  async request(
    method: string,
    path: string,
    body?: unknown,
    { idempotencyKey, timeoutMs = this.#timeoutMs }: RequestOptions = {},
  ): Promise<NodeClientResult<unknown>> {
    const headers = new Headers({ authorization: this.#authorization });
    if (body !== undefined) headers.set("content-type", "application/json");
    if (idempotencyKey !== undefined) headers.set("idempotency-key", idempotencyKey);
    const wasOpen = this.#mayBeOpen;
    try {
      const signal = AbortSignal.timeout(timeoutMs);
      const response = await fetch(this.url + path, {
        client: this.#requests,
        method,
        headers,
        signal,
        body: JSON.stringify(body),
      });
      this.#mayBeOpen = true;
      return resultOf(method, response, await response.text());
    } catch (error) {
      const detail = chainOf(error);
      // A refused connection means that this attempt sent nothing.
      const isRefused = /connection refused/i.test(detail);
      if (isRefused) this.#mayBeOpen = false;
      const kind = method === "GET" || (isRefused && !wasOpen) ? "refused" : "unknown";
      const isTimeout = error instanceof DOMException && error.name === "TimeoutError";
      return { kind, status: 0, code: isTimeout ? "timeout" : "unreachable", detail };
    }
  }

  /** Returns the body of a GET request, or throws. */
  async read<T>(path: string, options?: RequestOptions): Promise<T> {
    return okValue(await this.request("GET", path, undefined, options)) as T;
  }

  /** Reads a key, linearizable unless `isStale`; null when it is absent. */
  async get(
    key: string,
    options: RequestOptions & { readonly isStale?: boolean } = {},
  ): Promise<NodeClientResult<v.InferOutput<typeof KEY_VALUE> | null>> {
    const answer = await this.request("GET", pathOf(key) + (options.isStale ? "?stale=true" : ""), undefined, options);
    return answer.status === 404 ? { kind: "ok", status: 404, value: null } : mapResult(answer, v.parser(KEY_VALUE));
  }

  async put(key: string, value: string, options?: RequestOptions): Promise<NodeClientResult<{ revision: number }>> {
    return mapResult(await this.request("PUT", pathOf(key), { value }, options), v.parser(WRITTEN));
  }

  /** Appends to the log. The result's value is the entry's position. */
  async append(data: string, options?: RequestOptions): Promise<NodeClientResult<number>> {
    return mapResult(await this.request("POST", "/v1/log", { data }, options), (body) => v.parse(APPENDED, body).index);
  }

  async isReady(options?: RequestOptions): Promise<boolean> {
    return (await this.request("GET", "/health?exclude=postgresql", undefined, options)).kind === "ok";
  }

  /** Returns the id of the leader as the node knows it, 0 for none or if it does not answer. */
  async leaderId(options?: RequestOptions): Promise<number> {
    const answer = await this.request("GET", "/v1/status", undefined, options);
    return answer.kind === "ok" ? present((answer.value as StatusJson).raft, "Raft's status").leader_id : 0;
  }

  [Symbol.dispose](): void {
    this.#requests.close();
    this.#streams.close();
  }
}

function pathOf(key: string): string {
  return `/v1/kv/${encodeURIComponent(key)}`;
}

function resultOf(method: string, { ok, status }: Response, text: string): NodeClientResult<unknown> {
  const value = parseJson(text);
  if (ok) return { kind: "ok", status, value };
  const { code = `status_${status}`, detail = text } = isObject(value) ? value : {};
  const kind = method !== "GET" && OUTCOME_UNKNOWN.has(status) ? "unknown" : "refused";
  return { kind, status, code: String(code), detail: String(detail) };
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
