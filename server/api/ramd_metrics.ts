import { copyOfName, type HistoryRecord } from "../../pg/cluster/mod.ts";
import {
  type MetricSample,
  renderForeignMetrics,
  type SeriesSample,
} from "../observe/mod.ts";
import type { ServerFacts } from "../postgres/mod.ts";
import type { NodeContext } from "./context.ts";
import { liveReportOf } from "./member_views.ts";
import { type MetricRow, metricsOfRows } from "./metric_rows.ts";
import {
  type RamdClusterJson,
  ramdClusterOf,
  type RamdNodeJson,
  ramdNodesOf,
} from "./ramd_status.ts";

/** The changes of primary up to an epoch. The history forgets old ones, and a counter must not. */
interface Changes {
  epoch: number;
  all: number;
  planned: number;
}

interface Source {
  readonly context: NodeContext;
  readonly cluster: RamdClusterJson;
  readonly nodes: readonly RamdNodeJson[];
  readonly facts: ServerFacts | null;
  /** pgraft's own metrics. */
  readonly samples: readonly SeriesSample[];
  readonly changes: Changes;
  /** The replay lag of the members that stream from this node. */
  readonly lagsMs: ReadonlyMap<number, number>;
  readonly cpuPercent: number;
}

const REQUESTS = "pgraft_http_requests_total";

const GAUGES = metricsOfRows<Source>("ramd", "gauge", [
  ["cluster_nodes_total", "Members", (s) => s.cluster.node_count],
  ["cluster_nodes_healthy", "Healthy members", (s) => s.cluster.healthy_nodes],
  [
    "cluster_has_quorum",
    "Whether a Raft leader is known",
    (s) => s.cluster.has_quorum,
  ],
  [
    "cluster_is_leader",
    "Whether this node leads Raft",
    (s) => s.cluster.is_leader,
  ],
  [
    "cluster_primary_node_id",
    "The open primary; -1 for none",
    (s) => s.cluster.primary_node_id,
  ],
  ["node_healthy", "Whether this node serves in its role", ownHealth],
  ["node_health_score", "The same as ramd_node_healthy", ownHealth],
  [
    "node_wal_lsn",
    "The end of this node's WAL",
    (s) =>
      ofNode(
        s,
        s.context.id,
        liveReportOf(s.context, s.context.id)?.position?.lsn,
      ),
  ],
  [
    "node_replication_lag_ms",
    "The replay lag of each member that streams from this node",
    (s) => [...s.lagsMs].flatMap(([id, ms]) => ofNode(s, id, ms)),
  ],
  [
    "replication_lag_max_ms",
    "The largest of those lags",
    ({ lagsMs }) => lagsMs.size > 0 ? Math.max(...lagsMs.values()) : null,
  ],
  [
    "replication_lag_avg_ms",
    "The mean of those lags",
    ({ lagsMs }) =>
      lagsMs.size > 0
        ? lagsMs.values().reduce((a, b) => a + b) / lagsMs.size
        : null,
  ],
  [
    "replication_connections_total",
    "Walsenders",
    (s) => s.facts?.senders.length,
  ],
  [
    "replication_connections_active",
    "Walsenders that stream",
    (s) => s.facts?.senders.filter(({ state }) => state === "streaming").length,
  ],
  [
    "postgresql_connected",
    "Whether PostgreSQL serves and answers",
    (s) => s.context.kind === "witness" ? null : s.facts !== null,
  ],
  [
    "raft_leader",
    "The Raft leader; -1 for none",
    (s) => s.context.raft.leadership().leaderId || -1,
  ],
  [
    "raft_healthy",
    "Whether a Raft leader is known",
    (s) => s.cluster.has_quorum,
  ],
  ["raft_nodes", "Members", (s) => s.cluster.node_count],
  ["daemon_uptime_seconds", "The time since the start", uptimeSeconds],
  ["uptime_seconds", "The time since the start", uptimeSeconds],
  [
    "cpu_usage_percent",
    "Use of one core since the last scrape",
    (s) => s.cpuPercent,
  ],
  ["http_request_duration_seconds", "The mean of all requests", meanSeconds],
  [
    "http_request_duration_ms",
    "The mean of all requests",
    (s) => meanSeconds(s) * 1000,
  ],
  alias("raft_term", "pgraft_term"),
  alias("memory_usage_bytes", "process_resident_memory_bytes"),
  alias("postgresql_connections", "pgraft_postgresql_connections"),
  alias("http_requests_in_flight", "pgraft_http_requests_in_flight"),
]);

const COUNTERS = metricsOfRows<Source>("ramd", "counter", [
  [
    "health_checks_total",
    "Reports of all agents on their PostgreSQL",
    (s) => s.context.ha()?.reports.counts().all,
  ],
  [
    "health_checks_failed",
    "Reports of a PostgreSQL that did not run",
    (s) => s.context.ha()?.reports.counts().down,
  ],
  ["promotions_total", "Changes of primary", (s) => s.changes.all],
  ["demotions_total", "Planned changes of primary", (s) => s.changes.planned],
  [
    "failovers_total",
    "Unplanned changes of primary",
    ({ changes }) => changes.all - changes.planned,
  ],
  ["http_requests_total", "HTTP requests", (s) => sumOf(s.samples, REQUESTS)],
  ...["2xx", "4xx", "5xx"].map((status): MetricRow<Source> => [
    `http_requests_${status}`,
    `HTTP requests with a status of ${status}`,
    ({ samples }) =>
      sumOf(
        samples.filter(({ pairs }) =>
          pairs.some(([, value]) => value === status)
        ),
        REQUESTS,
      ),
  ]),
]);

function alias(name: string, own: string): MetricRow<Source> {
  return [
    name,
    `The same as ${own}`,
    (s) => s.samples.find((one) => one.name === own)?.value,
  ];
}

function sumOf(samples: readonly SeriesSample[], name: string): number {
  return samples.reduce(
    (sum, one) => one.name === name ? sum + one.value : sum,
    0,
  );
}

function meanSeconds({ samples }: Source): number {
  const seconds = sumOf(samples, "pgraft_http_request_duration_seconds_sum");
  return seconds / Math.max(1, sumOf(samples, REQUESTS));
}

function uptimeSeconds({ context }: Source): number {
  return (context.nowMs() - context.startedAtMs) / 1000;
}

function ofNode(
  { nodes }: Source,
  id: number,
  value: number | undefined,
): MetricSample[] {
  const node = nodes.find((one) => one.node_id === id);
  if (!node || value === undefined) return [];
  return [{ labels: { node_id: String(id), hostname: node.hostname }, value }];
}

function ownHealth(source: Source): MetricSample[] {
  const { nodes, context: { id } } = source;
  const isHealthy = nodes.some((one) => one.node_id === id && one.is_healthy);
  return ofNode(source, id, Number(isHealthy));
}

function lagsOf(facts: ServerFacts | null): Map<number, number> {
  return new Map(
    facts?.senders.flatMap(({ application_name: name, replayLagMs }) => {
      const id = copyOfName(name)?.copy.id;
      return id && replayLagMs !== null ? [[id, replayLagMs] as const] : [];
    }),
  );
}

function countChanges(
  changes: Changes,
  history: readonly HistoryRecord[],
): void {
  for (const { epoch, kind, from, to, openedAtMs } of history) {
    if (epoch <= changes.epoch || openedAtMs === null) continue;
    changes.epoch = epoch;
    if (kind === "founding" || from === to) continue;
    changes.all += 1;
    if (kind === "switchover") changes.planned += 1;
  }
}

/** Creates the function that renders ramd's metrics. A node has none until it has joined. */
export function createRamdMetrics(
  context: NodeContext,
): (facts: ServerFacts | null, samples: readonly SeriesSample[]) => string {
  const changes: Changes = { epoch: 0, all: 0, planned: 0 };
  let last = { atMs: context.startedAtMs, cpuMs: 0 };
  return (facts, samples) => {
    if (context.ha() === null) return "";
    countChanges(changes, context.machine.cluster().history);
    const atMs = context.nowMs();
    const cpuMs = sumOf(samples, "process_cpu_seconds_total") * 1000;
    const cpuPercent = 100 * (cpuMs - last.cpuMs) / (atMs - last.atMs);
    last = { atMs, cpuMs };
    return renderForeignMetrics<Source>({
      context,
      cluster: ramdClusterOf(context),
      nodes: ramdNodesOf(context),
      facts,
      samples,
      changes,
      lagsMs: lagsOf(facts),
      cpuPercent,
    }, [...GAUGES, ...COUNTERS]);
  };
}
