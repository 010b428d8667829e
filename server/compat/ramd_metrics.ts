/**
 * ramd's Prometheus metrics, for existing dashboards and alerts. They are derived from ramd's status routes and from
 * pgraft's own metrics.
 *
 * @module
 */
import { type HistoryRecord, parseApplicationName } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { liveReportOf } from "../ha/status/status.ts";
import type { ServerFacts } from "../health/measure/server_facts.ts";
import { type MetricSample, renderForeignMetrics, type SeriesSample } from "../platform/observe/metrics.ts";
import { type MetricRow, metricsOfRows } from "./metric_rows.ts";
import { NO_NODE, type RamdClusterJson, ramdClusterOf, type RamdNodeJson, ramdNodesOf } from "./ramd_status.ts";

const REQUESTS = "pgraft_http_requests_total";

/** Counts the changes of primary up to `epoch`. The history drops old records, but a counter must never decrease. */
interface PrimaryChanges {
  epoch: number;
  all: number;
  planned: number;
}

/** What one scrape reads from. */
interface Scrape {
  readonly ha: Ha;
  readonly cluster: Omit<RamdClusterJson, "status">;
  readonly nodes: readonly RamdNodeJson[];
  readonly facts: ServerFacts | null;
  /** pgraft's own metrics. */
  readonly samples: readonly SeriesSample[];
  readonly changes: PrimaryChanges;
  /** The replay lag of the members that stream from this node. */
  readonly lagsMs: ReadonlyMap<number, number>;
  readonly cpuPercent: number;
}

const GAUGES = metricsOfRows<Scrape>("ramd", "gauge", [
  ["cluster_nodes_total", "Members", (scrape) => scrape.cluster.node_count],
  ["cluster_nodes_healthy", "Healthy members", (scrape) => scrape.cluster.healthy_nodes],
  ["cluster_has_quorum", "Whether a Raft leader is known", (scrape) => scrape.cluster.has_quorum],
  ["cluster_is_leader", "Whether this node leads Raft", (scrape) => scrape.cluster.is_leader],
  ["cluster_primary_node_id", "The open primary; -1 for none", (scrape) => scrape.cluster.primary_node_id],
  ["node_healthy", "Whether this node serves in its role", localHealth],
  ["node_health_score", "The same as ramd_node_healthy", localHealth],
  [
    "node_wal_lsn",
    "The end of this node's WAL",
    (scrape) => memberSample(scrape, scrape.ha.node.id, liveReportOf(scrape.ha, scrape.ha.node.id)?.position?.lsn),
  ],
  [
    "node_replication_lag_ms",
    "The replay lag of each member that streams from this node",
    (scrape) => [...scrape.lagsMs].flatMap(([id, ms]) => memberSample(scrape, id, ms)),
  ],
  [
    "replication_lag_max_ms",
    "The largest of those lags",
    ({ lagsMs }) => lagsMs.size > 0 ? Math.max(...lagsMs.values()) : null,
  ],
  [
    "replication_lag_avg_ms",
    "The mean of those lags",
    ({ lagsMs }) => lagsMs.size > 0 ? lagsMs.values().reduce((a, b) => a + b) / lagsMs.size : null,
  ],
  ["replication_connections_total", "Walsenders", (scrape) => scrape.facts?.senders.length],
  [
    "replication_connections_active",
    "Walsenders that stream",
    (scrape) => scrape.facts?.senders.filter(({ state }) => state === "streaming").length,
  ],
  [
    "postgresql_connected",
    "Whether PostgreSQL serves and answers",
    (scrape) => scrape.ha.node.kind === "witness" ? null : scrape.facts !== null,
  ],
  ["raft_leader", "The Raft leader; -1 for none", (scrape) => scrape.ha.node.raft.leadership().leaderId || NO_NODE],
  ["raft_healthy", "Whether a Raft leader is known", (scrape) => scrape.cluster.has_quorum],
  ["raft_nodes", "Members", (scrape) => scrape.cluster.node_count],
  ["daemon_uptime_seconds", "The time since the start", uptimeSeconds],
  ["uptime_seconds", "The time since the start", uptimeSeconds],
  ["cpu_usage_percent", "Use of one core since the last scrape", (scrape) => scrape.cpuPercent],
  ["http_request_duration_seconds", "The mean of all requests", meanSeconds],
  ["http_request_duration_ms", "The mean of all requests", (scrape) => meanSeconds(scrape) * 1000],
  alias("raft_term", "pgraft_term"),
  alias("memory_usage_bytes", "process_resident_memory_bytes"),
  alias("postgresql_connections", "pgraft_postgresql_connections"),
  alias("http_requests_in_flight", "pgraft_http_requests_in_flight"),
]);

const COUNTERS = metricsOfRows<Scrape>("ramd", "counter", [
  ["health_checks_total", "Reports of all agents on their PostgreSQL", (scrape) => scrape.ha.reports.counts.all],
  ["health_checks_failed", "Reports of a PostgreSQL that did not run", (scrape) => scrape.ha.reports.counts.down],
  ["promotions_total", "Changes of primary", (scrape) => scrape.changes.all],
  ["demotions_total", "Planned changes of primary", (scrape) => scrape.changes.planned],
  ["failovers_total", "Unplanned changes of primary", ({ changes }) => changes.all - changes.planned],
  ["http_requests_total", "HTTP requests", (scrape) => sumOf(scrape.samples, REQUESTS)],
  ...["2xx", "4xx", "5xx"].map((status): MetricRow<Scrape> => [
    `http_requests_${status}`,
    `HTTP requests with a status of ${status}`,
    ({ samples }) => sumOf(samples.filter(({ pairs }) => pairs.some(([, value]) => value === status)), REQUESTS),
  ]),
]);

function alias(name: string, original: string): MetricRow<Scrape> {
  return [
    name,
    `The same as ${original}`,
    (scrape) => scrape.samples.find((sample) => sample.name === original)?.value,
  ];
}

function sumOf(samples: readonly SeriesSample[], name: string): number {
  return samples.reduce((sum, sample) => sample.name === name ? sum + sample.value : sum, 0);
}

function meanSeconds({ samples }: Scrape): number {
  const seconds = sumOf(samples, "pgraft_http_request_duration_seconds_sum");
  return seconds / Math.max(1, sumOf(samples, REQUESTS));
}

function uptimeSeconds({ ha }: Scrape): number {
  return ha.node.uptimeMs / 1000;
}

/** Returns a sample with a member's labels, or none if the member or the value is unknown. */
function memberSample({ nodes }: Scrape, id: number, value: number | undefined): MetricSample[] {
  const node = nodes.find(({ node_id }) => node_id === id);
  if (!node || value === undefined) return [];
  return [{ labels: { node_id: String(id), hostname: node.hostname }, value }];
}

function localHealth(scrape: Scrape): MetricSample[] {
  const { nodes, ha: { node: { id } } } = scrape;
  const isHealthy = nodes.some((node) => node.node_id === id && node.is_healthy);
  return memberSample(scrape, id, Number(isHealthy));
}

function lagsOf(facts: ServerFacts | null): Map<number, number> {
  const lagsMs = new Map<number, number>();
  for (const { application_name: name, replayLagMs } of facts?.senders ?? []) {
    const id = parseApplicationName(name)?.copy.id;
    if (id && replayLagMs !== null) lagsMs.set(id, replayLagMs);
  }
  return lagsMs;
}

/** Adds the completed epochs that `changes` does not include yet. */
function countChanges(changes: PrimaryChanges, history: readonly HistoryRecord[]): void {
  for (const { epoch, kind, from, to, openedAtMs } of history) {
    if (epoch <= changes.epoch || openedAtMs === null) continue;
    changes.epoch = epoch;
    if (kind === "bootstrap" || from === to) continue;
    changes.all += 1;
    if (kind === "switchover") changes.planned += 1;
  }
}

/** Returns a function that renders ramd's metrics. A node has none until it has joined. */
export function createRamdMetrics(ha: Ha): (facts: ServerFacts | null, samples: readonly SeriesSample[]) => string {
  const changes: PrimaryChanges = { epoch: 0, all: 0, planned: 0 };
  let last = { atMs: ha.node.startedAtMs, cpuMs: 0 };
  return (facts, samples) => {
    if (!ha.reports.isStarted) return "";
    countChanges(changes, ha.state().history);
    const atMs = ha.node.clock.nowMs();
    const cpuMs = sumOf(samples, "process_cpu_seconds_total") * 1000;
    const cpuPercent = 100 * (cpuMs - last.cpuMs) / (atMs - last.atMs);
    last = { atMs, cpuMs };
    return renderForeignMetrics<Scrape>({
      ha,
      cluster: ramdClusterOf(ha),
      nodes: ramdNodesOf(ha),
      facts,
      samples,
      changes,
      lagsMs: lagsOf(facts),
      cpuPercent,
    }, [...GAUGES, ...COUNTERS]);
  };
}
