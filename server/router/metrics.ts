/**
 * The router's Prometheus metrics, derived from its statistics. Nodes and standalone routers export the same ones.
 *
 * @module
 */
import {
  type CollectedMetric,
  counterOf,
  gaugeOf,
  type MetricRegistry,
  type MetricSample,
} from "../platform/observe/metrics.ts";
import type { RouterJson } from "./schemas.ts";
import type { SelfTestJson } from "./self_test/schemas.ts";

/** Reads a numeric or boolean field of the statistics. */
function field(name: keyof RouterJson): (stats: RouterJson) => number {
  return (stats) => Number(stats[name]);
}

function byReason(counts: Readonly<Record<string, number>>): MetricSample[] {
  return Object.entries(counts).map(([reason, value]) => ({ labels: { reason }, value }));
}

const METRICS: readonly CollectedMetric<RouterJson>[] = [
  gaugeOf(
    "pgraft_router_sessions",
    "Router sessions by port, node and epoch (the sequence number of the primary change; 0 for standby sessions)",
    ({ sessions }) =>
      sessions.map(({ port, node, epoch, count }) => ({
        labels: { port, node: `${node}`, epoch: `${epoch}` },
        value: count,
      })),
  ),
  gaugeOf("pgraft_router_waiting", "Clients waiting for an available node", field("waiting")),
  gaugeOf("pgraft_router_connecting", "Clients that have not sent their startup message yet", field("connecting")),
  gaugeOf(
    "pgraft_router_clients",
    "Clients by thread",
    ({ threads }) => threads.map((value, index) => ({ labels: { thread: `${index}` }, value })),
  ),
  gaugeOf(
    "pgraft_router_longest_wait_seconds",
    "Wait time of the longest-waiting client",
    ({ longest_wait_ms }) => longest_wait_ms / 1000,
  ),
  gaugeOf(
    "pgraft_router_has_quorum",
    "Whether this node reached a quorum within the election timeout, which read-write routing requires",
    field("has_quorum"),
  ),
  gaugeOf("pgraft_router_drained", "Whether the router is drained and rejects new connections", field("drained")),
  counterOf("pgraft_router_accepted_total", "Accepted client connections", field("accepted")),
  counterOf("pgraft_router_refused_total", "Rejected client connections", ({ refused }) => byReason(refused)),
  counterOf(
    "pgraft_router_terminated_total",
    "Sessions terminated by the router",
    ({ terminated }) => byReason(terminated),
  ),
  counterOf(
    "pgraft_router_moved_total",
    "Sessions moved to another server after a switchover or restart",
    field("moved"),
  ),
  counterOf(
    "pgraft_router_delayed_cancels_total",
    "Cancel requests delayed because a commit was waiting for standbys",
    field("delayed_cancels"),
  ),
  counterOf(
    "pgraft_router_dropped_cancels_total",
    "Cancel requests dropped because of an unknown key or too many requests",
    field("dropped_cancels"),
  ),
  counterOf(
    "pgraft_router_bytes_total",
    "Bytes received from clients and servers",
    ({ bytes_from_clients, bytes_from_servers }) => [
      { labels: { from: "client" }, value: bytes_from_clients },
      { labels: { from: "server" }, value: bytes_from_servers },
    ],
  ),
];

const SELF_TEST_STATES: readonly SelfTestJson["state"][] = ["pending", "passing", "intermittent", "failing", "drained"];

const SELF_TEST_GAUGE = gaugeOf<SelfTestJson>(
  "pgraft_router_self_test",
  "The result of the router's tests of its path to the primary: 1 for the current state, and 0 for the others",
  (result) => SELF_TEST_STATES.map((state) => ({ labels: { state }, value: Number(state === result.state) })),
);

/** Registers the metrics. Both functions return null if there is no router. */
export function defineRouterMetrics(
  registry: MetricRegistry,
  stats: () => RouterJson | null,
  selfTest: () => SelfTestJson | null,
): void {
  registry.read(stats, METRICS);
  registry.read(selfTest, [SELF_TEST_GAUGE]);
}
