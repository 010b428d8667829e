import type { Reading, ReadMetric, Registry } from "../observe/mod.ts";
import type { FrontStats } from "./connection_table.ts";

/** The status of one HTTP listener. */
export interface ServerView {
  /** `api` or `peers`. */
  readonly name: string;
  /** Null until the listener has started. */
  readonly stats: FrontStats | null;
  /** When the certificate expires; null without TLS. */
  readonly expiresAt: Date | null;
}

const METRICS: readonly ReadMetric<readonly ServerView[]>[] = [
  {
    name: "pgraft_server_connections",
    help:
      "Open connections of listeners with limits: those that other machines can reach, or that use TLS",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, stats }): Reading[] =>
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
      servers.flatMap(({ name, stats }): Reading[] =>
        Object.entries(stats?.cuts ?? {}).map(([reason, value]) => ({
          labels: { server: name, reason },
          value,
        }))
      ),
  },
  {
    name: "pgraft_certificate_expiry_timestamp_seconds",
    help: "When the certificate in use expires, as a Unix time",
    type: "gauge",
    read: (servers) =>
      servers.flatMap(({ name, expiresAt }): Reading[] =>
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
export function defineServerMetrics(
  registry: Registry,
  servers: () => readonly ServerView[],
): void {
  registry.read(servers, METRICS);
}
