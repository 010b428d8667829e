import { parseHostPort } from "../../base/mod.ts";
import { copyOfName, type HistoryRecord, newestRule, requiredStandbyCount } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { ClusterJson } from "../ha/schemas.ts";
import { liveReportOf, openPrimaryOf, unixSeconds } from "../ha/status/status.ts";
import type { ServerFacts } from "../health/measure/facts.ts";
import type { Health } from "../health/service/health.ts";
import { unhealthyReason } from "../health/service/routes.ts";
import { clusterToJson } from "../health/status.ts";
import { type JsonOf, MEMBER_ID, optionalIntegerParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/http/schemas.ts";
import type { AuditEntry } from "../platform/http/audit.ts";
import {
  type MetricRegistry,
  type MetricSample,
  renderForeignMetrics,
  type SeriesSample,
} from "../platform/observe/metrics.ts";
import { type MetricRow, metricsOfRows } from "./patroni_format.ts";
import { createPatroniMetrics } from "./patroni_status.ts";
import {
  RAMD_AUDIT_RESPONSE,
  RAMD_CLUSTER_HEALTH_RESPONSE,
  RAMD_CLUSTER_RESPONSE,
  RAMD_HEALTH_RESPONSE,
  RAMD_MAINTENANCE_RESPONSE,
  RAMD_NODE_RESPONSE,
  RAMD_NODES_RESPONSE,
  RAMD_SECURITY_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "./schemas.ts";

const DEFAULT_AUDIT_ENTRIES = 100;
const REQUESTS = "pgraft_http_requests_total";

/** A member in ramd's format. */
type RamdNodeJson = JsonOf<typeof RAMD_NODE_RESPONSE>["data"];
/** The cluster in ramd's format. */
type RamdClusterJson = JsonOf<typeof RAMD_CLUSTER_RESPONSE>;

/** ramd's routes that change nothing. */
export function ramdStatusRoutes(health: Health): Route[] {
  const { ha } = health;
  return [
    defineRoute("GET /api/v1/cluster/status", {
      access: "read",
      summary: "ramd: the cluster",
      response: RAMD_CLUSTER_RESPONSE,
    }, () => ramdStatusOf(health)),
    defineRoute("GET /api/v1/cluster/health", {
      access: "read",
      summary: "ramd: the cluster's health",
      response: RAMD_CLUSTER_HEALTH_RESPONSE,
    }, async () => {
      const cluster = await ramdStatusOf(health);
      return success({
        cluster_status: cluster.status,
        healthy_nodes: cluster.healthy_nodes,
        total_nodes: cluster.node_count,
        primary_node_id: cluster.primary_node_id,
      });
    }),
    defineRoute(
      "GET /api/v1/nodes",
      { access: "read", summary: "ramd: the members", response: RAMD_NODES_RESPONSE },
      () => {
        const nodes = ramdNodesOf(ha);
        return success({ nodes, total_count: nodes.length });
      },
    ),
    defineRoute("GET /api/v1/nodes/:id", {
      access: "read",
      summary: "ramd: one member",
      response: RAMD_NODE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => success(requireRamdNode(ha, id))),
    defineRoute("GET /api/v1/maintenance/:id", {
      access: "read",
      summary: "ramd: whether a member is in maintenance",
      response: RAMD_MAINTENANCE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => ramdMaintenanceOf(ha, id)),
    defineRoute("GET /api/v1/replication/sync", {
      access: "read",
      summary: "ramd: synchronous replication",
      response: RAMD_SYNC_RESPONSE,
    }, () => ramdSyncOf(ha)),
    defineRoute("GET /api/v1/health", {
      access: "open",
      summary: "ramd: whether this node is healthy",
      response: RAMD_HEALTH_RESPONSE,
    }, () => {
      const error = unhealthyReason(ha);
      return error === null ? { status: "healthy" } : { status: "unhealthy", error };
    }, ({ status }) => status === "healthy"),
    defineRoute("GET /api/v1/security/status", {
      access: "read",
      summary: "ramd: how this node's API is protected",
      response: RAMD_SECURITY_RESPONSE,
    }, () => {
      const { log } = ha.node.config;
      return {
        auth_enabled: true,
        ssl_enabled: ha.node.schemes.api === "https",
        audit_enabled: log.audit !== "off",
        active_connections: ha.node.apiStats()?.connections ?? 0,
      };
    }),
    defineRoute("GET /api/v1/security/audit", {
      access: "administer",
      summary: "ramd: the end of this node's audit log",
      params: {
        limit: optionalIntegerParameter(DEFAULT_AUDIT_ENTRIES, "How many calls", { min: 1, max: MAX_AUDIT_ENTRIES }),
      },
      response: RAMD_AUDIT_RESPONSE,
    }, ({ limit }) => ha.node.audit.recent().slice(-limit).reverse().map(auditEntryToJson)),
  ];
}

function success<T>(data: T): { status: "success"; data: T } {
  return { status: "success", data };
}

function auditEntryToJson(entry: AuditEntry): JsonOf<typeof RAMD_AUDIT_RESPONSE>[number] {
  const [action = "", resource = ""] = entry.call.split(" ");
  return {
    timestamp: unixSeconds(entry.atMs),
    client_ip: entry.from,
    user: entry.caller,
    action,
    resource,
    result: entry.outcome,
    details: entry.summary,
  };
}

function ramdNodesOf(ha: Ha): RamdNodeJson[] {
  const primary = openPrimaryOf(ha);
  return clusterToJson(ha).members.map((member) => {
    const { id, name, kind, state } = member;
    const role = kind === "witness" ? kind : id === primary ? "primary" : "standby";
    const { isClosed, loginsRefused } = liveReportOf(ha, id) ?? {};
    const isHealthy = state === (role === "standby" ? "streaming" : "running") && !isClosed &&
      loginsRefused === undefined;
    const isDown = state === "stopped" || state === "failed";
    return {
      node_id: id,
      name,
      hostname: member.host ?? parseHostPort(member.raft_address)?.host ?? "",
      postgresql_port: member.port ?? 0,
      role,
      state: isHealthy ? "healthy" : isDown ? "failed" : "unknown",
      is_healthy: isHealthy,
      is_primary: id === primary,
    };
  });
}

/** Describes a member, or throws. */
export function requireRamdNode(ha: Ha, id: number): RamdNodeJson {
  const node = ramdNodesOf(ha).find((one) => one.node_id === id);
  if (node) return node;
  throw new Problem("not_found", "Node not found");
}

/** The findings in ramd's words. */
export function ramdConditionOf({ findings }: ClusterJson): RamdClusterJson["status"] {
  return findings.some(({ severity }) => severity === "problem") ? "degraded" : "operational";
}

async function ramdStatusOf(health: Health): Promise<RamdClusterJson> {
  const status = ramdConditionOf(await health.checked());
  const { cluster_name, ...rest } = ramdClusterOf(health.ha);
  return { cluster_name, status: rest.primary_node_id === -1 ? "degraded" : status, ...rest };
}

function ramdClusterOf(ha: Ha): Omit<RamdClusterJson, "status"> {
  const { leaderId } = ha.node.status();
  const nodes = ramdNodesOf(ha);
  const healthy = nodes.filter((one) => one.is_healthy).length;
  const primary = openPrimaryOf(ha);
  const { kind } = ha.state().phase;
  const isChanging = kind === "sealing" || kind === "granted";
  const isLost = kind === "open" && primary === null;
  return {
    cluster_name: ha.node.clusterName,

    primary_node_id: primary ?? -1,
    node_count: nodes.length,
    healthy_nodes: healthy,
    has_quorum: leaderId !== 0,
    is_leader: leaderId === ha.node.id,
    data_source: "pgraft",
    timestamp: unixSeconds(),
    failover_state: isChanging ? "promoting" : isLost ? "detecting" : "normal",
  };
}

/** Says whether a member is in maintenance. */
export function ramdMaintenanceOf(ha: Ha, id: number): JsonOf<typeof RAMD_MAINTENANCE_RESPONSE> {
  const { name } = requireRamdNode(ha, id);
  const isOn = ha.state().members.get(id)?.maintenance ?? false;
  return success({ maintenance_mode: isOn, message: `${name} is ${isOn ? "in" : "not in"} maintenance` });
}

export function ramdSyncOf(ha: Ha): JsonOf<typeof RAMD_SYNC_RESPONSE> {
  const state = ha.joined().state();
  const rule = newestRule(state);
  const standbys = rule?.required ? rule.standbys : [];
  const streaming = standbys.filter(({ id }) => liveReportOf(ha, id)?.state === "streaming").length;
  const required = requiredStandbyCount(state);
  return success({
    mode: state.mode === "off" ? "off" : "on",
    num_sync_standbys_configured: required,
    num_sync_standbys_connected: streaming,
    all_sync_standbys_healthy: streaming >= Math.max(required, standbys.length),
    last_status_update: unixSeconds(),
  });
}

/** The changes of primary up to an epoch. The history drops old records, but a counter must never decrease. */
interface Changes {
  epoch: number;
  all: number;
  planned: number;
}

interface Source {
  readonly ha: Ha;
  readonly cluster: Omit<RamdClusterJson, "status">;
  readonly nodes: readonly RamdNodeJson[];
  readonly facts: ServerFacts | null;
  /** pgraft's own metrics. */
  readonly samples: readonly SeriesSample[];
  readonly changes: Changes;
  /** The replay lag of the members that stream from this node. */
  readonly lagsMs: ReadonlyMap<number, number>;
  readonly cpuPercent: number;
}

const GAUGES = metricsOfRows<Source>("ramd", "gauge", [
  ["cluster_nodes_total", "Members", (s) => s.cluster.node_count],
  ["cluster_nodes_healthy", "Healthy members", (s) => s.cluster.healthy_nodes],
  ["cluster_has_quorum", "Whether a Raft leader is known", (s) => s.cluster.has_quorum],
  ["cluster_is_leader", "Whether this node leads Raft", (s) => s.cluster.is_leader],
  ["cluster_primary_node_id", "The open primary; -1 for none", (s) => s.cluster.primary_node_id],
  ["node_healthy", "Whether this node serves in its role", ownHealth],
  ["node_health_score", "The same as ramd_node_healthy", ownHealth],
  [
    "node_wal_lsn",
    "The end of this node's WAL",
    (s) => ofNode(s, s.ha.node.id, liveReportOf(s.ha, s.ha.node.id)?.position?.lsn),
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
    ({ lagsMs }) => lagsMs.size > 0 ? lagsMs.values().reduce((a, b) => a + b) / lagsMs.size : null,
  ],
  ["replication_connections_total", "Walsenders", (s) => s.facts?.senders.length],
  [
    "replication_connections_active",
    "Walsenders that stream",
    (s) => s.facts?.senders.filter(({ state }) => state === "streaming").length,
  ],
  [
    "postgresql_connected",
    "Whether PostgreSQL serves and answers",
    (s) => s.ha.node.kind === "witness" ? null : s.facts !== null,
  ],
  ["raft_leader", "The Raft leader; -1 for none", (s) => s.ha.node.raft.leadership().leaderId || -1],
  ["raft_healthy", "Whether a Raft leader is known", (s) => s.cluster.has_quorum],
  ["raft_nodes", "Members", (s) => s.cluster.node_count],
  ["daemon_uptime_seconds", "The time since the start", uptimeSeconds],
  ["uptime_seconds", "The time since the start", uptimeSeconds],
  ["cpu_usage_percent", "Use of one core since the last scrape", (s) => s.cpuPercent],
  ["http_request_duration_seconds", "The mean of all requests", meanSeconds],
  ["http_request_duration_ms", "The mean of all requests", (s) => meanSeconds(s) * 1000],
  alias("raft_term", "pgraft_term"),
  alias("memory_usage_bytes", "process_resident_memory_bytes"),
  alias("postgresql_connections", "pgraft_postgresql_connections"),
  alias("http_requests_in_flight", "pgraft_http_requests_in_flight"),
]);

const COUNTERS = metricsOfRows<Source>("ramd", "counter", [
  ["health_checks_total", "Reports of all agents on their PostgreSQL", (s) => s.ha.reports.counts.all],
  ["health_checks_failed", "Reports of a PostgreSQL that did not run", (s) => s.ha.reports.counts.down],
  ["promotions_total", "Changes of primary", (s) => s.changes.all],
  ["demotions_total", "Planned changes of primary", (s) => s.changes.planned],
  ["failovers_total", "Unplanned changes of primary", ({ changes }) => changes.all - changes.planned],
  ["http_requests_total", "HTTP requests", (s) => sumOf(s.samples, REQUESTS)],
  ...["2xx", "4xx", "5xx"].map((status): MetricRow<Source> => [
    `http_requests_${status}`,
    `HTTP requests with a status of ${status}`,
    ({ samples }) => sumOf(samples.filter(({ pairs }) => pairs.some(([, value]) => value === status)), REQUESTS),
  ]),
]);

function alias(name: string, own: string): MetricRow<Source> {
  return [name, `The same as ${own}`, (s) => s.samples.find((one) => one.name === own)?.value];
}

function sumOf(samples: readonly SeriesSample[], name: string): number {
  return samples.reduce((sum, one) => one.name === name ? sum + one.value : sum, 0);
}

function meanSeconds({ samples }: Source): number {
  const seconds = sumOf(samples, "pgraft_http_request_duration_seconds_sum");
  return seconds / Math.max(1, sumOf(samples, REQUESTS));
}

function uptimeSeconds({ ha }: Source): number {
  return ha.node.uptimeMs / 1000;
}

function ofNode({ nodes }: Source, id: number, value: number | undefined): MetricSample[] {
  const node = nodes.find((one) => one.node_id === id);
  if (!node || value === undefined) return [];
  return [{ labels: { node_id: String(id), hostname: node.hostname }, value }];
}

function ownHealth(source: Source): MetricSample[] {
  const { nodes, ha: { node: { id } } } = source;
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

function countChanges(changes: Changes, history: readonly HistoryRecord[]): void {
  for (const { epoch, kind, from, to, openedAtMs } of history) {
    if (epoch <= changes.epoch || openedAtMs === null) continue;
    changes.epoch = epoch;
    if (kind === "bootstrap" || from === to) continue;
    changes.all += 1;
    if (kind === "switchover") changes.planned += 1;
  }
}

/** Returns a function that renders ramd's metrics. A node has none until it has joined. */
function createRamdMetrics(ha: Ha): (facts: ServerFacts | null, samples: readonly SeriesSample[]) => string {
  const changes: Changes = { epoch: 0, all: 0, planned: 0 };
  let last = { atMs: ha.node.startedAtMs, cpuMs: 0 };
  return (facts, samples) => {
    if (!ha.reports.isStarted) return "";
    countChanges(changes, ha.state().history);
    const atMs = ha.node.clock.nowMs();
    const cpuMs = sumOf(samples, "process_cpu_seconds_total") * 1000;
    const cpuPercent = 100 * (cpuMs - last.cpuMs) / (atMs - last.atMs);
    last = { atMs, cpuMs };
    return renderForeignMetrics<Source>({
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

/**
 * Returns a function that measures for the metrics of Patroni and ramd that are asked for, and returns their renderer.
 */
export function createMetricAliases({ ha, meter }: Health): () => Promise<(collectors: MetricRegistry) => string> {
  const [patroni, ramd] = [createPatroniMetrics(ha), createRamdMetrics(ha)];
  return async () => {
    const aliases = ha.node.config.api.metricsAliases;
    const has = (name: typeof aliases): boolean => aliases === name || aliases === "all";
    const facts = aliases === "none" ? null : await meter.serverFacts();
    return (collectors) =>
      (has("patroni") ? patroni(facts) : "") + (has("ramd") ? ramd(facts, collectors.samples()) : "");
  };
}
