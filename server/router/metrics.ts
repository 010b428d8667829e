import type { CollectedMetric, MetricRegistry, MetricSample } from "../platform/observe/metrics.ts";
import type { RouterJson } from "./schemas.ts";

function metric(
  type: "gauge" | "counter",
  name: string,
  help: string,
  read: (stats: RouterJson) => number | readonly MetricSample[],
): CollectedMetric<RouterJson> {
  return { type, name, help, read };
}

function byReason(counts: Readonly<Record<string, number>>): MetricSample[] {
  return Object.entries(counts).map(([reason, value]) => ({ labels: { reason }, value }));
}

const METRICS: readonly CollectedMetric<RouterJson>[] = [
  metric(
    "gauge",
    "pgraft_router_sessions",
    "Sessions by port, node and epoch; epoch 0 is a standby",
    ({ sessions }) =>
      sessions.map(({ port, node, epoch, count }) => ({
        labels: { port, node: `${node}`, epoch: `${epoch}` },
        value: count,
      })),
  ),
  metric("gauge", "pgraft_router_waiting", "Clients that wait for a node that takes them", ({ waiting }) => waiting),
  metric(
    "gauge",
    "pgraft_router_opening",
    "Clients that have not sent their startup message yet",
    ({ opening }) => opening,
  ),
  metric(
    "gauge",
    "pgraft_router_clients",
    "Clients by thread",
    ({ threads }) => threads.map((value, at) => ({ labels: { thread: `${at}` }, value })),
  ),
  metric(
    "gauge",
    "pgraft_router_longest_wait_seconds",
    "Wait time of the longest-waiting client",
    ({ longest_wait_ms }) => longest_wait_ms / 1000,
  ),
  metric(
    "gauge",
    "pgraft_router_in_contact",
    "Whether this node routes writers: it had contact with a majority within the election timeout",
    ({ in_contact }) => +in_contact,
  ),
  metric("gauge", "pgraft_router_drained", "Whether the router takes no new sessions", ({ drained }) => +drained),
  metric("counter", "pgraft_router_accepted_total", "Accepted client connections", ({ accepted }) => accepted),
  metric("counter", "pgraft_router_refused_total", "Clients that were turned away", ({ refused }) => byReason(refused)),
  metric("counter", "pgraft_router_ended_total", "Sessions that the router has ended", ({ ended }) => byReason(ended)),
  metric(
    "counter",
    "pgraft_router_moved_total",
    "Sessions that went on with another server after a switchover or restart",
    ({ moved }) => moved,
  ),
  metric(
    "counter",
    "pgraft_router_held_cancels_total",
    "Cancel requests that were held because a commit waited for standbys",
    ({ held_cancels }) => held_cancels,
  ),
  metric(
    "counter",
    "pgraft_router_dropped_cancels_total",
    "Cancel requests that were dropped: their key was never given out, or there were too many",
    ({ dropped_cancels }) => dropped_cancels,
  ),
  metric(
    "counter",
    "pgraft_router_bytes_total",
    "Bytes that came from clients and from servers",
    ({ bytes_from_clients, bytes_from_servers }) => [
      { labels: { from: "client" }, value: bytes_from_clients },
      { labels: { from: "server" }, value: bytes_from_servers },
    ],
  ),
];

/** `stats` returns null if there is no router. */
export function defineRouterMetrics(collectors: MetricRegistry, stats: () => RouterJson | null): void {
  collectors.read(stats, METRICS);
}
