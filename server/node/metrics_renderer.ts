import {
  createPatroniMetrics,
  createRamdMetrics,
  type NodeContext,
} from "../api/mod.ts";
import { Problem } from "../request/mod.ts";
import type { Node } from "./node.ts";
import { refreshMetrics, type SqlServices } from "./sql_services.ts";

/** Creates the function that renders `/metrics`, unless metrics are disabled. */
export function createMetricsRenderer(
  node: Node,
  context: NodeContext,
  { settings }: SqlServices,
): () => Promise<string> {
  const aliases = node.config.api.metricsAliases;
  const has = (name: typeof aliases): boolean =>
    aliases === name || aliases === "all";
  const patroni = createPatroniMetrics(context);
  const ramd = createRamdMetrics(context);
  return async () => {
    if (!settings.live.metricsEnabled) {
      throw new Problem(
        "not_found",
        "pgraft.metrics_enabled is off on this node",
      );
    }
    const [metrics, facts] = await Promise.all([
      refreshMetrics(node),
      aliases === "none" ? null : context.serverFacts(),
    ]);
    return metrics.render() + (has("patroni") ? patroni(facts) : "") +
      (has("ramd") ? ramd(facts, metrics.samples()) : "");
  };
}
