/**
 * ramd's Prometheus metrics, for existing dashboards and alerts. They are derived from ramd's status routes and from
 * pgraft's own metrics.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import { type HistoryRecord, parseApplicationName } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { ServerFacts } from "../health/measure/server_facts.ts";
import { type MetricSample, renderForeignMetrics } from "../platform/observe/metrics.ts";
import type { SeriesSample } from "../platform/observe/metrics_text.ts";
import { liveReportOf } from "../status/service.ts";
import { type MetricRow, metricsOfRows } from "./metric_rows.ts";
import { NO_NODE, type RamdClusterJson, ramdClusterOf, type RamdNodeJson, ramdNodesOf } from "./ramd_status.ts";

const REQUESTS = "pgraft_http_requests_total";

/** Counts the changes of primary up to `epoch`. The history drops old records, but a counter must never decrease. */
interface PrimaryChanges {
  /** The last epoch that was counted. */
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
  { name: "cluster_nodes_total", help: "Number of nodes", read: (scrape) => scrape.cluster.node_count },
  { name: "cluster_nodes_healthy", help: "Number of healthy nodes", read: (scrape) => scrape.cluster.healthy_nodes },
  { name: "cluster_has_quorum", help: "Whether a Raft leader is known", read: (scrape) => scrape.cluster.has_quorum },
  {
    name: "cluster_is_leader",
    help: "Whether this node is the Raft leader",
    read: (scrape) => scrape.cluster.is_leader,
  },
  {
    name: "cluster_primary_node_id",
    help: "Node ID of the primary; -1 if none is accepting connections",
    read: (scrape) => scrape.cluster.primary_node_id,
  },
  { name: "node_healthy", help: "Whether this node is healthy in its role", read: localHealth },
  { name: "node_health_score", help: "1 if this node is healthy in its role, otherwise 0", read: localHealth },
  {
    name: "node_wal_lsn",
    help: "WAL position of this node, in bytes",
    read: (scrape) =>
      memberSample(scrape, scrape.ha.node.id, liveReportOf(scrape.ha, scrape.ha.node.id)?.position?.lsn),
  },
  {
    name: "node_replication_lag_ms",
    help: "Replay lag of each standby streaming from this node, in milliseconds",
    read: (scrape) => [...scrape.lagsMs].flatMap(([id, ms]) => memberSample(scrape, id, ms)),
  },
  {
    name: "replication_lag_max_ms",
    help: "Maximum replay lag of this node's standbys, in milliseconds",
    read: ({ lagsMs }) => lagsMs.size > 0 ? Math.max(...lagsMs.values()) : null,
  },
  {
    name: "replication_lag_avg_ms",
    help: "Mean replay lag of this node's standbys, in milliseconds",
    read: ({ lagsMs }) => lagsMs.size > 0 ? lagsMs.values().reduce((a, b) => a + b) / lagsMs.size : null,
  },
  {
    name: "replication_connections_total",
    help: "Number of WAL senders",
    read: (scrape) => scrape.facts?.senders.length,
  },
  {
    name: "replication_connections_active",
    help: "Number of streaming WAL senders",
    read: (scrape) => scrape.facts?.senders.filter(({ state }) => state === "streaming").length,
  },
  {
    name: "postgresql_connected",
    help: "Whether PostgreSQL is running and responding",
    read: (scrape) => scrape.ha.node.kind === "witness" ? null : scrape.facts !== null,
  },
  {
    name: "raft_leader",
    help: "Node ID of the Raft leader; -1 if none",
    read: (scrape) => scrape.ha.node.raft.leadership().leaderId || NO_NODE,
  },
  { name: "raft_healthy", help: "Whether a Raft leader is known", read: (scrape) => scrape.cluster.has_quorum },
  { name: "raft_nodes", help: "Number of nodes", read: (scrape) => scrape.cluster.node_count },
  { name: "daemon_uptime_seconds", help: "Time since pgraft started", read: uptimeSeconds },
  { name: "uptime_seconds", help: "Time since pgraft started", read: uptimeSeconds },
  {
    name: "cpu_usage_percent",
    help: "CPU usage since the last scrape, as a percentage of one core",
    read: (scrape) => scrape.cpuPercent,
  },
  { name: "http_request_duration_seconds", help: "Mean duration of HTTP requests", read: meanRequestSeconds },
  {
    name: "http_request_duration_ms",
    help: "Mean duration of HTTP requests",
    read: (scrape) => meanRequestSeconds(scrape) * 1000,
  },
  alias("raft_term", "pgraft_term"),
  alias("memory_usage_bytes", "process_resident_memory_bytes"),
  alias("postgresql_connections", "pgraft_postgresql_connections"),
  alias("http_requests_in_flight", "pgraft_http_requests_in_flight"),
]);

const COUNTERS = metricsOfRows<Scrape>("ramd", "counter", [
  {
    name: "health_checks_total",
    help: "Number of PostgreSQL status reports from all nodes",
    read: (scrape) => scrape.ha.reports.counts.all,
  },
  {
    name: "health_checks_failed",
    help: "Number of node status reports in which PostgreSQL was not running",
    read: (scrape) => scrape.ha.reports.counts.down,
  },
  { name: "promotions_total", help: "Primary changes", read: (scrape) => scrape.changes.all },
  { name: "demotions_total", help: "Planned primary changes", read: (scrape) => scrape.changes.planned },
  {
    name: "failovers_total",
    help: "Unplanned primary changes",
    read: ({ changes }) => changes.all - changes.planned,
  },
  { name: "http_requests_total", help: "HTTP requests", read: (scrape) => sumOf(scrape.samples, REQUESTS) },
  ...["2xx", "4xx", "5xx"].map(requestCounter),
]);

function requestCounter(status: string): MetricRow<Scrape> {
  const hasStatus = ({ pairs }: SeriesSample): boolean => pairs.some(([, value]) => value === status);
  return {
    name: `http_requests_${status}`,
    help: `HTTP requests with a status of ${status}`,
    read: ({ samples }) => sumOf(samples.filter(hasStatus), REQUESTS),
  };
}

/** Exports one of pgraft's own metrics under ramd's name. */
function alias(name: string, original: string): MetricRow<Scrape> {
  return {
    name,
    help: `Alias for the metric ${original}`,
    read: (scrape) => scrape.samples.find((sample) => sample.name === original)?.value,
  };
}

function sumOf(samples: readonly SeriesSample[], name: string): number {
  return samples.reduce((sum, sample) => sample.name === name ? sum + sample.value : sum, 0);
}

function meanRequestSeconds({ samples }: Scrape): number {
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
  const { id } = scrape.ha.node;
  const isHealthy = scrape.nodes.some((node) => node.node_id === id && node.is_healthy);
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

/** Returns the counts, updated with the completed epochs that they do not include yet. */
function countChanges(counted: PrimaryChanges, history: readonly HistoryRecord[]): PrimaryChanges {
  const changes = { ...counted };
  for (const { epoch, kind, from, to, openedAtMs } of history) {
    const isCounted = epoch <= changes.epoch;
    const hasAcceptedClients = openedAtMs !== null;
    if (isCounted || !hasAcceptedClients) continue;
    changes.epoch = epoch;
    // Neither the first primary nor one that succeeds itself is a change.
    if (kind === "bootstrap" || from === to) continue;
    changes.all += 1;
    if (kind === "switchover") changes.planned += 1;
  }
  return changes;
}

/** Returns a function that renders ramd's metrics. A node has none until it has joined. */
export function createRamdMetrics(ha: Ha): (facts: ServerFacts | null, samples: readonly SeriesSample[]) => string {
  let changes: PrimaryChanges = { epoch: 0, all: 0, planned: 0 };
  let lastScrape = { atMs: ha.node.startedAtMs, cpuMs: 0 };
  return (facts, samples) => {
    if (!ha.reports.isStarted) return "";
    changes = countChanges(changes, ha.state().history);
    const atMs = ha.node.clock.nowMs();
    const cpuMs = sumOf(samples, "process_cpu_seconds_total") * 1000;
    const cpuPercent = 100 * (cpuMs - lastScrape.cpuMs) / (atMs - lastScrape.atMs);
    lastScrape = { atMs, cpuMs };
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
