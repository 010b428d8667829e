/**
 * The client for the HTTP API. Requests and responses are typed by the server's route contracts.
 *
 * @module
 */
/** @import { Connection, PageRequest, RequestArguments, ResponseFrom, RouteName } from "./types.ts" */
import { state } from "./state.js";

/** The base URL that the web UI was loaded from, including any path prefix of a proxy. Undefined in unit tests. */
export const HOME = globalThis.location && new URL(".", location.href).href.slice(0, -1);
const READ_TIMEOUT_MS = 10_000;
/** A switchover may take a minute. */
const CHANGE_TIMEOUT_MS = 75_000;
/** A node drops a change that it cannot start within this time, for example because it was frozen. */
const START_WITHIN_MS = 60_000;

/** An error response from a node, as opposed to no response at all. */
export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status
   */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/**
 * Whether a node has rejected the token or link.
 *
 * @param {unknown} error
 */
export function isUnauthorized(error) {
  return error instanceof ApiError && error.status === 401;
}

/**
 * A rejection handler for optional work, whose failure the user need not see.
 *
 * @param {unknown} error
 */
export function logAndIgnore(error) {
  // deno-lint-ignore no-console
  console.debug(error);
  return null;
}

/**
 * Sends an authenticated request. It names the cluster, so that another cluster at the same address rejects it.
 *
 * @param {Pick<Connection, "token" | "last">} connection `last` is the latest overview, which has the cluster's name.
 * @param {string} url
 * @param {RequestInit} init
 * @returns {Promise<Response>} Rejects with an `ApiError` unless the status is a success.
 */
export async function send({ token, last }, url, init) {
  const headers = new Headers(init.headers);
  headers.set("authorization", `Bearer ${token}`);
  if (last) headers.set("x-pgraft-cluster", encodeURIComponent(last.cluster.name));
  const response = await fetch(url, { ...init, redirect: "error", headers });
  if (response.ok) return response;

  // The error page of a proxy is not JSON.
  const problem = await response.json().catch(logAndIgnore);
  throw new ApiError(problem?.detail ?? `The node returned HTTP status ${response.status}`, response.status);
}

/**
 * Exchanges a single-use sign-in link for a session token.
 *
 * @param {string} link
 * @returns {Promise<string>}
 */
export async function redeemLink(link) {
  const init = { method: "POST", signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) };
  const response = await send({ token: link, last: null }, `${HOME}/v1/ui/session`, init);
  const { token } = await response.json();
  return token;
}

/**
 * Builds a request for a route. Parameters that are not part of its path go into the query, unless they are null.
 *
 * @template {RouteName} N
 * @param {N} route
 * @param {RequestArguments<N>} request
 * @returns {PageRequest}
 */
export function requestTo(route, ...request) {
  /** @type {Record<string, unknown>} */
  const { body = {}, ...params } = request[0] ?? {};
  const [method = "", pattern = ""] = route.split(" ");
  // A placeholder is written `:id`, or `:key*` if its value may contain slashes.
  const path = pattern.replace(/:(\w+)\*?/g, (_, key) => encodeURIComponent(`${params[key]}`));
  const segments = pattern.split(/[/*]/);
  const query = Object.entries(params)
    .filter(([key, value]) => value !== null && !segments.includes(`:${key}`))
    .map(([key, value]) => [key, `${value}`]);
  return { route, method, path: query.length === 0 ? path : `${path}?${new URLSearchParams(query)}`, body };
}

/**
 * Calls a route on the connected node.
 *
 * @template {RouteName} N
 * @param {N} route
 * @param {RequestArguments<N>} request
 * @returns {Promise<ResponseFrom<N>>} Rejects with a message that can be shown to the user.
 */
export function call(route, ...request) {
  return perform(requestTo(route, ...request));
}

/**
 * Sends a request to the connected node. It is never retried, because a change might then be applied twice.
 *
 * @param {PageRequest} request
 */
export async function perform({ method, path, body }) {
  const { connection } = state;
  if (!connection) throw new Error("You are signed out");

  const isRead = method === "GET";
  /** @type {RequestInit} */
  const init = { method, signal: AbortSignal.timeout(isRead ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS) };
  if (!isRead) {
    init.body = JSON.stringify(body);
    init.headers = { "content-type": "application/json", "x-pgraft-timeout-ms": `${START_WITHIN_MS}` };
  }

  try {
    const response = await send(connection, `${connection.origin}${path}`, init);
    return await response.json();
  } catch (error) {
    if (error instanceof ApiError) throw error;
    throw new Error(
      isRead
        ? "The node is not responding"
        : "The node did not respond, so the outcome is unknown. Check the cluster status before retrying",
      { cause: error },
    );
  }
}
