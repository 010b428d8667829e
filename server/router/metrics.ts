/**
 * The router's Prometheus metrics, derived from its statistics. Nodes and standalone routers export the same ones.
 *
 * @module
 */
import type { CollectedMetric, MetricRegistry, MetricSample } from "../platform/observe/metrics.ts";
import type { RouterJson } from "./schemas.ts";

/** Defines a gauge, or a counter if the name ends in `_total`. `read` may name a field of the statistics. */
function metric(
  name: string,
  help: string,
  read: keyof RouterJson | CollectedMetric<RouterJson>["read"],
): CollectedMetric<RouterJson> {
  const type = name.endsWith("_total") ? "counter" : "gauge";
  return { type, name, help, read: typeof read === "string" ? (stats) => Number(stats[read]) : read };
}

function byReason(counts: Readonly<Record<string, number>>): MetricSample[] {
  return Object.entries(counts).map(([reason, value]) => ({ labels: { reason }, value }));
}

const METRICS: readonly CollectedMetric<RouterJson>[] = [
  metric(
    "pgraft_router_sessions",
    "Sessions by port, node and epoch; epoch 0 is a standby",
    ({ sessions }) =>
      sessions.map(({ port, node, epoch, count }) => ({
        labels: { port, node: `${node}`, epoch: `${epoch}` },
        value: count,
      })),
  ),
  metric("pgraft_router_waiting", "Clients that wait for a node that takes them", "waiting"),
  metric("pgraft_router_opening", "Clients that have not sent their startup message yet", "opening"),
  metric(
    "pgraft_router_clients",
    "Clients by thread",
    ({ threads }) => threads.map((value, index) => ({ labels: { thread: `${index}` }, value })),
  ),
  metric(
    "pgraft_router_longest_wait_seconds",
    "Wait time of the longest-waiting client",
    ({ longest_wait_ms }) => longest_wait_ms / 1000,
  ),
  metric(
    "pgraft_router_in_contact",
    "Whether this node routes writers: it had contact with a majority within the election timeout",
    "in_contact",
  ),
  metric("pgraft_router_drained", "Whether the router takes no new sessions", "drained"),
  metric("pgraft_router_accepted_total", "Accepted client connections", "accepted"),
  metric("pgraft_router_refused_total", "Clients that were turned away", ({ refused }) => byReason(refused)),
  metric("pgraft_router_ended_total", "Sessions that the router has ended", ({ ended }) => byReason(ended)),
  metric(
    "pgraft_router_moved_total",
    "Sessions that went on with another server after a switchover or restart",
    "moved",
  ),
  metric(
    "pgraft_router_held_cancels_total",
    "Cancel requests that were held because a commit waited for standbys",
    "held_cancels",
  ),
  metric(
    "pgraft_router_dropped_cancels_total",
    "Cancel requests that were dropped: their key was never given out, or there were too many",
    "dropped_cancels",
  ),
  metric(
    "pgraft_router_bytes_total",
    "Bytes that came from clients and from servers",
    ({ bytes_from_clients, bytes_from_servers }) => [
      { labels: { from: "client" }, value: bytes_from_clients },
      { labels: { from: "server" }, value: bytes_from_servers },
    ],
  ),
];

/** Registers the metrics. `stats` returns null if there is no router. */
export function defineRouterMetrics(collectors: MetricRegistry, stats: () => RouterJson | null): void {
  collectors.read(stats, METRICS);
}
