/**
 * Keeps the web UI connected while nodes fail. It streams overviews from one member, and switches to another when that
 * one becomes unreachable or loses its quorum. Start with {@linkcode followCluster}.
 *
 * An overview is one node's report of the whole cluster. `connection.origin` is the node in use, and `connection.last`
 * the latest overview. Only this module updates them.
 *
 * @module
 */
/** @import { Connection, OverviewJson } from "./types.ts" */
import { ApiError, HOME, isUnauthorized, requestTo, send } from "./api.js";
import { update } from "./state.js";

/** A node sends an overview every two seconds. After this long without one, it counts as unreachable. */
export const STREAM_TIMEOUT_MS = 3500;
const PROBE_TIMEOUT_MS = 1500;
const RETRY_MS = 1000;
/** How often a session's token is tried. Behind a load balancer, a node may not have learned of it yet. */
const MAX_REFUSALS = 3;
/** How long a node may lack a quorum before another is tried. Every election causes a brief loss. */
const ELECTION_MS = 1500;
/** A browser allows only six connections per host, so a background tab polls instead of holding one. */
const BACKGROUND_POLL_MS = 10_000;

/** Returns the members' origins that the content security policy allows. */
export function allowedOrigins() {
  return document.querySelector("meta[name=members]")?.getAttribute("content")?.split(" ").filter(Boolean) ?? [];
}

/** Whether other members accept cross-origin calls from here. They know only each other's advertised addresses. */
function isAtMemberAddress() {
  const homeByIp = HOME.replace("//localhost:", "//127.0.0.1:");
  return allowedOrigins().some((origin) => origin === HOME || origin === homeByIp);
}

/**
 * Returns the origins to try. The token must not be sent to a removed member's address, which may have a new owner.
 *
 * @param {Connection} connection
 */
function candidatesOf({ last }) {
  if (!isAtMemberAddress()) return [HOME];
  const members = allowedOrigins().filter((origin) => last === null || last.api_origins.includes(origin));
  return members.length > 0 ? members : [HOME];
}

/**
 * Queries nodes concurrently. Returns the first that has a quorum, or else any that responds.
 *
 * @param {Connection} connection
 * @param {readonly string[]} origins
 * @returns {Promise<{ origin: string, overview: OverviewJson }>} Rejects with an `AggregateError` if none responds.
 */
function findNode(connection, origins) {
  const responses = origins.map(async (origin) => {
    const response = await send(connection, origin + requestTo("GET /v1/overview").path, {
      signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
    });
    return { origin, overview: await response.json() };
  });
  const withQuorum = responses.map(async (pending) => {
    const node = await pending;
    if (!node.overview.cluster.has_quorum) throw new Error(`${node.origin} has no quorum`);
    return node;
  });
  return Promise.any(withQuorum).catch(() => Promise.any(responses));
}

/**
 * Passes an overview on, unless the connection was closed while it was in transit.
 *
 * @param {Connection} connection
 * @param {OverviewJson} overview
 */
function deliverOverview(connection, overview) {
  if (connection.controller.signal.aborted) return;
  connection.last = overview;
  connection.onOverview(overview);
}

/**
 * Streams overviews from the connected node, which sends one line of JSON for each.
 *
 * @param {Connection} connection
 * @returns {AsyncGenerator<OverviewJson>} Throws if the node fails or the stream times out.
 */
async function* readOverviews(connection) {
  const timeout = new AbortController();
  const abort = () => timeout.abort();
  let timer = setTimeout(abort, STREAM_TIMEOUT_MS);
  try {
    const url = connection.origin + requestTo("GET /v1/overview", { follow: true }).path;
    const { body } = await send(connection, url, {
      signal: AbortSignal.any([timeout.signal, connection.controller.signal]),
    });
    if (!body) return;

    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let partial = "";
    while (true) {
      const { done, value } = await reader.read();
      if (done) return;
      const lines = (partial + value).split("\n");
      partial = lines.pop() ?? "";
      // Suspend the timeout while the consumer runs, since it may spend time probing other nodes.
      clearTimeout(timer);
      for (const line of lines) yield JSON.parse(line);
      timer = setTimeout(abort, STREAM_TIMEOUT_MS);
    }
  } finally {
    clearTimeout(timer);
    abort();
  }
}

/**
 * Follows the connected node until its stream ends, the tab is hidden, or only another node has a quorum.
 *
 * @param {Connection} connection
 */
async function followNode(connection) {
  let quorumAtMs = performance.now();
  for await (const overview of readOverviews(connection)) {
    deliverOverview(connection, overview);
    if (overview.cluster.has_quorum) quorumAtMs = performance.now();
    if (document.hidden) break;
    if (performance.now() - quorumAtMs < ELECTION_MS) continue;

    // This node may be on the minority side of a partition. Stay with it unless another has a quorum.
    const others = candidatesOf(connection).filter((origin) => origin !== connection.origin);
    const better = await findNode(connection, others).catch((error) => {
      // No other node responds.
      if (error instanceof AggregateError) return null;
      throw error;
    });
    if (!better?.overview.cluster.has_quorum) continue;
    connection.origin = better.origin;
    return;
  }
  if (document.hidden) await sleep(connection, BACKGROUND_POLL_MS);
}

/**
 * @param {Connection} connection
 * @param {number} ms
 * @returns {Promise<void>} Resolves early if the tab's visibility changes or the connection is closed.
 */
function sleep({ controller: { signal } }, ms) {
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
 * Looks for another node after a failure. Returns "refused" if all nodes that respond reject the token.
 *
 * @param {Connection} connection
 * @param {unknown} failure
 * @returns {Promise<"connected" | "refused" | "closed">}
 */
async function reconnect(connection, failure) {
  // The first round skips the node that has just failed, and counts its error instead. Later rounds try all.
  let origins = candidatesOf(connection).filter((origin) => origin !== connection.origin);
  let failures = [failure];
  let refusals = 0;
  // A mistyped token is not tried on all members.
  if (connection.last === null && isUnauthorized(failure)) origins = [];

  while (!connection.controller.signal.aborted) {
    try {
      const { origin, overview } = await findNode(connection, origins);
      connection.origin = origin;
      deliverOverview(connection, overview);
      return "connected";
    } catch (error) {
      if (error instanceof AggregateError) failures.push(...error.errors);
    }
    if (connection.controller.signal.aborted) break;

    const responses = failures.filter((error) => error instanceof ApiError);
    const isTokenRejected = responses.length > 0 && responses.every(isUnauthorized);
    if (isTokenRejected) {
      refusals += 1;
      if (!connection.isSession || refusals === MAX_REFUSALS) return "refused";
    } else {
      update({ connectionError: responses[0]?.message ?? "All nodes are unreachable" });
    }
    await sleep(connection, RETRY_MS);
    origins = candidatesOf(connection);
    failures = [];
  }
  return "closed";
}

/**
 * Delivers overviews from any reachable member, until the connection is closed or its token is rejected.
 *
 * @param {Connection} connection
 * @returns {Promise<"refused" | "closed">}
 */
export async function followCluster(connection) {
  let failedAtMs = -Infinity;
  while (!connection.controller.signal.aborted) {
    try {
      await followNode(connection);
    } catch (failure) {
      // A node that serves requests but rejects streams must not be retried in a tight loop.
      if (performance.now() - failedAtMs < RETRY_MS) await sleep(connection, RETRY_MS);
      failedAtMs = performance.now();
      if (await reconnect(connection, failure) === "refused") return "refused";
    }
  }
  return "closed";
}
