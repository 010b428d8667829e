/**
 * The routes with which an operator observes and adjusts one node's process: `/metrics`, the log level, and reloading
 * the configuration.
 *
 * @module
 */
import type { JsonOf } from "./http/contract.ts";
import { Problem } from "./http/problem.ts";
import { bindRoutes, type Route } from "./http/route.ts";
import { type LOG_LEVEL_RESPONSE, PLATFORM_API } from "./http/schemas.ts";
import type { LocalNode } from "./local_node.ts";
import { MetricsPage } from "./metrics_page.ts";
import type { ReloadOutcome } from "./node_host.ts";
import { METRICS_CONTENT_TYPE } from "./observe/metrics.ts";

/** The routes of a node's metrics and log level. */
export function processRoutes(node: LocalNode, renderMetrics: () => Promise<string>): Route[] {
  const page = new MetricsPage(renderMetrics, () => node.clock.nowMs());
  const scrapeRoutes = ["/metrics", "/prometheus"].map((path): Route => ({
    method: "GET",
    path,
    access: node.config.api.metricsNeedToken ? "read" : "open",
    summary: "Get Prometheus metrics",
    answers: {
      200: { summary: "Metrics in Prometheus's text format", contentType: METRICS_CONTENT_TYPE, schema: null },
    },
    handle: async (call) => ({ status: 200, contentType: METRICS_CONTENT_TYPE, text: await page.read(call) }),
  }));

  const controlRoutes = bindRoutes(PLATFORM_API, {
    "GET /v1/log-level": () => levelsOf(node),
    "PUT /v1/log-level": ({ body }) => {
      const before = node.logLevel.current();
      node.logLevel.override(body.level);
      const after = node.logLevel.current();
      if (after !== before) {
        const text = `Log level changed to ${after}`;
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
    "Could not reload the configuration file, so nothing was changed; see the node's log for details",
  );
}
