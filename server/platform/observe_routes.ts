/**
 * The routes with which an operator observes and adjusts one node's process: `/metrics`, the log level, and reloading
 * the configuration.
 *
 * @module
 */
import type { JsonOf } from "./http/contract.ts";
import { busyProblem, Problem } from "./http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "./http/route.ts";
import { type LOG_LEVEL_RESPONSE, PLATFORM_API } from "./http/schemas.ts";
import type { LocalNode, ReloadOutcome } from "./local_node.ts";
import { METRICS_CONTENT_TYPE } from "./observe/metrics.ts";

/** How long a rendered page is cached. */
const CACHE_MS = 1000;
/** How many unauthenticated requests one address may make per cache period. A scraper polls only every few seconds. */
const MAX_RESPONSES = 50;
/** After this many unauthenticated requests in total, each address is limited to one. */
const BUSY_RESPONSES = 200;

/** The routes of a node's metrics and log level. */
export function processRoutes(node: LocalNode, renderMetrics: () => Promise<string>): Route[] {
  const page = new MetricsPage(renderMetrics, () => node.clock.nowMs());
  const scrapeRoutes = ["/metrics", "/prometheus"].map((path): Route => ({
    method: "GET",
    path,
    access: node.config.api.metricsNeedToken ? "read" : "open",
    summary: "Metrics for Prometheus",
    answers: {
      200: { summary: "Metrics in Prometheus's text format", contentType: METRICS_CONTENT_TYPE, schema: null },
    },
    handle: async (call) => ({ status: 200, contentType: METRICS_CONTENT_TYPE, text: await page.read(call) }),
  }));

  const controlRoutes = bindRoutes(PLATFORM_API, {
    "GET /v1/log-level": () => levelsOf(node),
    "PUT /v1/log-level": ({ body: { level } }) => {
      const before = node.logLevel.current();
      node.logLevel.override(level);
      const after = node.logLevel.current();
      if (after !== before) {
        const text = `This node logs at level ${after}`;
        node.journal.record({ kind: "log_level", text, fields: { level: after } });
      }
      return levelsOf(node);
    },
    "POST /v1/metrics/reset": () => {
      node.activity.reset();
      node.metrics.collectors.reset();
      page.invalidate();
      node.journal.record({ kind: "metrics_reset", text: "This node's metrics were reset", fields: {} });
      return { reset: true };
    },
  });
  return [...scrapeRoutes, ...controlRoutes];
}

function levelsOf({ logLevel }: LocalNode): JsonOf<typeof LOG_LEVEL_RESPONSE> {
  return { level: logLevel.current(), configured: logLevel.configured() };
}

/** Reads the node's file again. The reason for a failure may quote the file, so only the log has it. */
export async function reloadConfigFile(node: LocalNode): Promise<Extract<ReloadOutcome, { kind: "read" }>> {
  const outcome = await node.host.reloadConfig();
  if (outcome.kind === "read") return outcome;
  throw new Problem(
    "conflict",
    "The configuration file can't be used, so nothing was changed; the node's log says why",
  );
}

/**
 * Caches and rate-limits `/metrics`. Rendering blocks the main thread for milliseconds, and the route may be public.
 */
export class MetricsPage {
  /** The responses to callers without a token since the page was rendered, by address. */
  readonly #countByAddress = new Map<string, number>();
  #total = 0;
  #text: string | Promise<string> = "";
  #expiresAtMs = -Infinity;

  constructor(private readonly render: () => string | Promise<string>, private readonly nowMs: () => number) {}

  /** @throws {Problem} If the rate limit is exceeded. */
  read({ from, identity }: Pick<RouteCall, "from" | "identity">): string | Promise<string> {
    const nowMs = this.nowMs();
    if (nowMs >= this.#expiresAtMs) {
      this.#text = this.render();
      this.#expiresAtMs = nowMs + CACHE_MS;
      this.#countByAddress.clear();
      this.#total = 0;
    }
    if (identity.caller !== "nobody") return this.#text;

    const count = this.#countByAddress.get(from) ?? 0;
    const limit = this.#total < BUSY_RESPONSES ? MAX_RESPONSES : 1;
    if (count >= limit) {
      throw busyProblem("Too many requests for /metrics came from this address within a second; send a token");
    }

    this.#countByAddress.set(from, count + 1);
    this.#total += 1;
    return this.#text;
  }

  invalidate(): void {
    this.#expiresAtMs = -Infinity;
  }
}
