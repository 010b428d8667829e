/** @import { Connection, OverviewJson, PageRequest, RequestArguments, ResponseFrom, RouteName } from "./types.ts" */
import { errorText } from "./format.js";
import { state, update } from "./state.js";

/** Where the page came from, with the path that a proxy may put before it. */
export const HOME = globalThis.location && new URL(".", location.href).href.slice(0, -1);
/** A node sends a line every two seconds. After this silence it counts as gone. */
export const SILENCE_MS = 3500;
const ASK_TIMEOUT_MS = 1500;
const RETRY_MS = 1000;
/** Behind a load balancer, a request may reach a node that has yet to learn of a new token. */
const MAX_REFUSALS = 3;
/** A node also lacks a majority during an election. That is no reason to switch to another node. */
const ELECTION_MS = 1500;
/** A browser allows only six connections per host, so a background tab polls instead of holding one. */
const BACKGROUND_POLL_MS = 10_000;
const READ_TIMEOUT_MS = 10_000;
/** A switchover may take a minute. */
const CHANGE_TIMEOUT_MS = 75_000;
/** A node that was frozen drops a request that it reads later than this. */
const START_WITHIN_MS = 60_000;

/** The members that the content security policy lists. */
export function allowedOrigins() {
  return document.querySelector("meta[name=members]")?.getAttribute("content")?.split(" ").filter(Boolean) ?? [];
}

/** Whether other members accept calls from this page. They know only each other's advertised addresses. */
export function isAtMemberAddress() {
  return allowedOrigins().some((one) => one === HOME || one === HOME.replace("//localhost:", "//127.0.0.1:"));
}

/**
 * The token must not go to the address of a removed member, which may be somebody else's by now.
 *
 * @param {Connection} connection
 */
function candidatesOf({ last }) {
  if (!isAtMemberAddress()) return [HOME];
  const members = allowedOrigins().filter((one) => last?.origins.includes(one) ?? true);
  return members.length > 0 ? members : [HOME];
}

/**
 * @param {Pick<Connection, "token" | "last">} connection
 * @param {string} url
 * @param {RequestInit} init
 * @returns {Promise<Response>} Rejects with the node's problem, and the status as its cause.
 */
async function send({ token, last }, url, init) {
  const response = await fetch(url, {
    ...init,
    redirect: "error",
    headers: {
      authorization: `Bearer ${token}`,
      ...last && { "x-pgraft-cluster": encodeURIComponent(last.cluster.name) },
      ...init.headers,
    },
  });
  if (response.ok) return response;
  const { detail } = await response.json().catch(() => ({}));
  throw new Error(detail ?? `The node answered with ${response.status}`, { cause: response.status });
}

/**
 * @param {string} link
 * @returns {Promise<string>} The token that the cluster gives for it, once.
 */
export async function redeemLink(link) {
  const init = { method: "POST", signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) };
  return (await (await send({ token: link, last: null }, `${HOME}/v1/page/session`, init)).json()).token;
}

/** @param {unknown} error */
export function statusOf(error) {
  return error instanceof Error && typeof error.cause === "number" ? error.cause : null;
}

/**
 * Fills in the path's parameters. The others make the query, except those that are null.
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
  const path = pattern.replace(/:(\w+)\*?/g, (_, key) => encodeURIComponent(`${params[key]}`));
  const query = Object.entries(params)
    .filter(([key, value]) => value !== null && !pattern.split(/[/*]/).includes(`:${key}`))
    .map(([key, value]) => [key, `${value}`]);
  return { route, method, path: query.length === 0 ? path : `${path}?${new URLSearchParams(query)}`, body };
}

/**
 * @template {RouteName} N
 * @param {N} route
 * @param {RequestArguments<N>} request
 * @returns {Promise<ResponseFrom<N>>} Rejects with a text for people.
 */
export function call(route, ...request) {
  return perform(requestTo(route, ...request));
}

/**
 * Calls the node that the page follows. A change is sent once, and never to a second node.
 *
 * @param {PageRequest} request
 */
export async function perform({ method, path, body }) {
  const { connection } = state;
  if (!connection) throw new Error("You are signed out");
  const isRead = method === "GET";
  try {
    const response = await send(connection, `${connection.origin}${path}`, {
      method,
      signal: AbortSignal.timeout(isRead ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS),
      ...!isRead && {
        body: JSON.stringify(body),
        headers: { "content-type": "application/json", "x-pgraft-timeout-ms": `${START_WITHIN_MS}` },
      },
    });
    return await response.json();
  } catch (error) {
    if (statusOf(error) !== null) throw error;
    throw new Error(
      isRead
        ? "The node does not answer"
        : "The node did not answer, so the outcome is unknown. Look at the cluster before you try again",
    );
  }
}

/**
 * Asks nodes at the same time, and prefers one that has a majority.
 *
 * @param {Connection} connection
 * @param {readonly string[]} origins
 * @returns {Promise<{ origin: string, overview: OverviewJson }>} Rejects with all their errors.
 */
function findNode(connection, origins) {
  const answers = origins.map(async (origin) => {
    const response = await send(connection, origin + requestTo("GET /v1/overview").path, {
      signal: AbortSignal.timeout(ASK_TIMEOUT_MS),
    });
    return { origin, overview: await response.json() };
  });
  const withMajority = answers.map(async (answer) =>
    (await answer).overview.cluster.has_quorum ? answer : Promise.reject()
  );
  return Promise.any(withMajority).catch(() => Promise.any(answers));
}

/**
 * @param {Connection} connection
 * @param {OverviewJson} overview
 */
function take(connection, overview) {
  if (connection.ending.signal.aborted) return;
  connection.last = overview;
  connection.onOverview(overview);
}

/**
 * @param {Connection} connection
 * @returns {AsyncGenerator<OverviewJson>} Throws if the node fails or falls silent.
 */
async function* readOverviews(connection) {
  const ending = new AbortController();
  const end = () => ending.abort();
  let timer = setTimeout(end, SILENCE_MS);
  try {
    const url = connection.origin + requestTo("GET /v1/overview", { follow: true }).path;
    const { body } = await send(connection, url, {
      signal: AbortSignal.any([ending.signal, connection.ending.signal]),
    });
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let partial = "";
    for (let read; (read = await reader?.read()) && !read.done;) {
      const lines = (partial + read.value).split("\n");
      partial = lines.pop() ?? "";
      clearTimeout(timer);
      for (const line of lines) yield JSON.parse(line);
      timer = setTimeout(end, SILENCE_MS);
    }
  } finally {
    clearTimeout(timer);
    end();
  }
}

/**
 * Follows one node until its stream ends, or until another knows more.
 *
 * @param {Connection} connection
 */
async function followNode(connection) {
  let majorityAtMs = performance.now();
  for await (const overview of readOverviews(connection)) {
    take(connection, overview);
    if (overview.cluster.has_quorum) majorityAtMs = performance.now();
    if (document.hidden) break;
    if (performance.now() - majorityAtMs < ELECTION_MS) continue;
    const others = candidatesOf(connection).filter((one) => one !== connection.origin);
    const found = await findNode(connection, others).catch(() => null);
    if (!found?.overview.cluster.has_quorum) continue;
    connection.origin = found.origin;
    return;
  }
  if (document.hidden) await rest(connection, BACKGROUND_POLL_MS);
}

/**
 * @param {Connection} connection
 * @param {number} ms
 * @returns {Promise<void>} Resolves early when the tab comes to the front.
 */
function rest({ ending: { signal } }, ms) {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", wake);
      signal.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, ms);
    document.addEventListener("visibilitychange", wake);
    signal.addEventListener("abort", wake);
  });
}

/**
 * Looks for another node after a failure, until one answers or all that answer refuse the token.
 *
 * @param {Connection} connection
 * @param {unknown} failure
 */
async function moveOn(connection, failure) {
  let origins = candidatesOf(connection).filter((one) => one !== connection.origin);
  let failures = [failure];
  let refusals = 0;
  // A mistyped token is not tried on all members.
  if (connection.last === null && statusOf(failure) === 401) origins = [];
  while (!connection.ending.signal.aborted) {
    try {
      const { origin, overview } = await findNode(connection, origins);
      connection.origin = origin;
      return take(connection, overview);
    } catch (error) {
      failures.push(...error instanceof AggregateError ? error.errors : []);
    }
    if (connection.ending.signal.aborted) return;
    const answers = failures.filter((one) => statusOf(one) !== null);
    const isRefused = answers.length > 0 && answers.every((one) => statusOf(one) === 401);
    if (isRefused && (!connection.isSession || ++refusals === MAX_REFUSALS)) return "refused";
    if (!isRefused) update({ silence: answers.length > 0 ? errorText(answers[0]) : "No node answers" });
    await rest(connection, RETRY_MS);
    origins = candidatesOf(connection);
    failures = [];
  }
}

/**
 * Reports the cluster's overviews from whichever member answers, until the connection ends or its token is refused.
 *
 * @param {Connection} connection
 */
export async function followCluster(connection) {
  let failedAtMs = -Infinity;
  while (!connection.ending.signal.aborted) {
    try {
      await followNode(connection);
    } catch (failure) {
      // A node that answers and refuses streams must not be asked in a tight loop.
      if (performance.now() - failedAtMs < RETRY_MS) await rest(connection, RETRY_MS);
      failedAtMs = performance.now();
      if (await moveOn(connection, failure) === "refused") return "refused";
    }
  }
}
