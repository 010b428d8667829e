/**
 * The setting `api.metrics_aliases`, which adds Patroni's or ramd's metrics to `/metrics`.
 *
 * @module
 */
import type { Health } from "../health/service/health.ts";
import type { MetricRegistry } from "../platform/observe/metrics.ts";
import { createPatroniMetrics } from "./patroni_metrics.ts";
import { createRamdMetrics } from "./ramd_metrics.ts";

/** Renders the enabled aliases in Prometheus's text format. Some are derived from pgraft's own metrics. */
type AliasRenderer = (registry: MetricRegistry) => string;

/** Returns the function to call for each scrape. It queries PostgreSQL first, so that rendering is synchronous. */
export function createMetricAliases({ ha, meter }: Health): () => Promise<AliasRenderer> {
  const renderPatroni = createPatroniMetrics(ha);
  const renderRamd = createRamdMetrics(ha);
  return async () => {
    const aliases = ha.node.config.api.metricsAliases;
    const facts = aliases === "none" ? null : await meter.serverFacts();
    return (registry) => {
      let text = "";
      if (aliases === "patroni" || aliases === "all") text += renderPatroni(facts);
      if (aliases === "ramd" || aliases === "all") text += renderRamd(facts, registry.samples());
      return text;
    };
  };
}
