import type {
  CollectedMetric,
  MetricRegistry,
  MetricSample,
} from "../observe/mod.ts";
import type { HttpListenerStats } from "./connection_table.ts";

/** The status of one HTTP listener. */
export interface HttpListenerStatus {
  /** `api` or `peers`; `postgresql` has only a certificate. */
  readonly name: string;
  /** Null until the listener has started. */
  readonly stats: HttpListenerStats | null;
  /** When the certificate expires; null without TLS. */
  readonly expiresAt: Date | null;
}

const METRICS: readonly CollectedMetric<readonly HttpListenerStatus[]>[] = [
  {
    name: "pgraft_server_connections",
    help:
      "Open connections of listeners with limits: those that other machines can reach, or that use TLS",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, stats }): MetricSample[] =>
        stats === null
          ? []
          : [{ labels: { server: name }, value: stats.connections }]
      ),
  },
  {
    name: "pgraft_server_connections_cut_total",
    help: "Connections that were closed for exceeding a limit",
    type: "counter",
    read: (servers) =>
      servers.flatMap(({ name, stats }): MetricSample[] =>
        Object.entries(stats?.cuts ?? {}).map(([reason, value]) => ({
          labels: { server: name, reason },
          value,
        }))
      ),
  },
  {
    name: "pgraft_certificate_expiry_timestamp_seconds",
    help:
      "When the certificate in use expires, as a Unix time, by server: api, peers or postgresql",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, expiresAt }): MetricSample[] =>
        expiresAt === null
          ? []
          : [{ labels: { server: name }, value: expiresAt.getTime() / 1000 }]
      ),
  },
];

/**
 * Defines the metrics of the node's HTTP listeners.
 *
 * @param registry The registry.
 * @param servers Returns the status of each listener.
 */
export function defineListenerMetrics(
  registry: MetricRegistry,
  servers: () => readonly HttpListenerStatus[],
): void {
  registry.read(servers, METRICS);
}
