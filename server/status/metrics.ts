/**
 * The Prometheus gauges for the local PostgreSQL and for the cluster's availability. They are computed at each scrape
 * from state in memory. A gauge that returns null or an empty list has no sample.
 *
 * @module
 */
import { type ClusterState, newestGrant, primaryId } from "../../pg/cluster/mod.ts";
import { type AgentReport, currentReport } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { type CollectedMetric, gaugeOf, labelledSample } from "../platform/observe/metrics.ts";
import { layoutToJson } from "./failure_domains.ts";
import { countFailoverCandidates } from "./fault_tolerance.ts";
import { acceptsClients, lagOf, replayLagOf, roleChangeToJson } from "./node.ts";
import type { LayoutJson, ServiceJson } from "./schemas.ts";
import { liveReportOf, SERVICE_CODES, syncToJson } from "./service.ts";

const ROLES = ["primary", "standby", "none"] as const;

/** What the metrics of the local PostgreSQL are read from. */
interface PostgresSource {
  readonly ha: Ha;
  readonly state: ClusterState;
  /** Null until the node has observed its PostgreSQL. */
  readonly report: AgentReport | null;
}

/** The gauges that only a node with PostgreSQL exports. */
const POSTGRES_METRICS: readonly CollectedMetric<PostgresSource>[] = [
  gaugeOf(
    "pgraft_postgresql_epoch",
    "Sequence number that increases each time a primary is selected, as in a failover or switchover",
    ({ state }) => newestGrant(state)?.epoch ?? 0,
  ),
  gaugeOf(
    "pgraft_postgresql_role",
    "PostgreSQL role of this node: 1 for the current role, 0 for the others",
    ({ report }) => ROLES.map((role) => ({ labels: { role }, value: Number(role === report?.role) })),
  ),
  gaugeOf(
    "pgraft_postgresql_accepting_writes",
    "Whether this node is the primary and is accepting connections",
    ({ report }) => Number(acceptsClients(report)),
  ),
  gaugeOf(
    "pgraft_postgresql_lag_bytes",
    "Replication lag of this node in bytes",
    currentLagBytes,
  ),
  gaugeOf(
    "pgraft_postgresql_replay_lag_bytes",
    "Bytes of WAL that this standby has received but not replayed",
    ({ report }) => replayLagOf(report) ?? [],
  ),
  gaugeOf(
    "pgraft_postgresql_hot_set_ratio",
    "Share of the primary's hot pages in this standby's shared buffers; absent if unknown, or if cache warming is off",
    ({ ha: { node } }) => node.providers.warmingOf(node.id)?.share ?? [],
  ),
  gaugeOf(
    "pgraft_postgresql_streaming",
    "Whether this node is a streaming standby",
    ({ report }) => Number(report?.state === "streaming"),
  ),
  gaugeOf(
    "pgraft_postgresql_pending_restart",
    "Number of changed parameters that require a PostgreSQL restart on this node",
    ({ report }) => report?.config.pendingRestart.length ?? 0,
  ),
  gaugeOf(
    "pgraft_postgresql_config_refused",
    "Whether PostgreSQL on this node rejected the cluster's parameters or pg_hba rules",
    ({ report }) => report?.config.fault ? 1 : 0,
  ),
  gaugeOf(
    "pgraft_postgresql_maintenance",
    "Whether this node is in maintenance",
    ({ ha, state }) => state.members.get(ha.node.id)?.maintenance ? 1 : 0,
  ),
  gaugeOf(
    "pgraft_postgresql_role_hook_failed",
    "Whether the last run of on_role_change failed",
    ({ report }) => roleChangeToJson(report?.roleChange)?.error ? 1 : 0,
  ),
  gaugeOf(
    "pgraft_postgresql_sync_waiters",
    "Number of sessions on this primary waiting for synchronous standbys to confirm a commit",
    ({ report }) => report?.primary?.syncWaiters ?? 0,
  ),
  gaugeOf(
    "pgraft_postgresql_degraded",
    "Whether the primary is acknowledging commits without a synchronous standby",
    ({ ha }) => syncToJson(ha)?.degraded ? 1 : 0,
  ),
  gaugeOf("pgraft_postgresql_paused", "Whether failover is paused", ({ state }) => Number(state.paused)),
  gaugeOf(
    "pgraft_postgresql_last_downtime_seconds",
    "Write downtime of the last primary change in seconds",
    ({ state }) => {
      const gapsMs = state.history.map(({ gapMs }) => gapMs).filter((gapMs) => gapMs !== null);
      const lastGapMs = gapsMs.at(-1);
      return lastGapMs === undefined ? [] : lastGapMs / 1000;
    },
  ),
];

/** The cluster's availability, as one node sees it. */
export interface ClusterAvailability extends ServiceJson {
  /** The streaming standbys that may become primary; null with fewer than two database nodes. */
  readonly failoverCandidates: number | null;
  readonly layout: LayoutJson | undefined;
}

/** The gauges that every running node exports, each from its own view of the cluster. */
const CLUSTER_METRICS: readonly CollectedMetric<ClusterAvailability>[] = [
  gaugeOf(
    "pgraft_cluster_writable",
    "Whether clients can log in and commit, as far as this node knows",
    ({ writable }) => Number(writable),
  ),
  gaugeOf(
    "pgraft_cluster_service",
    "Write availability of the cluster: 1 for the current status code, 0 for the others",
    // Every code has a series, so that a graph has no gaps.
    (service) =>
      [...new Set([...SERVICE_CODES, service.code])].map((code) => ({
        labels: { code },
        value: Number(code === service.code),
      })),
  ),
  gaugeOf(
    "pgraft_cluster_spare_nodes",
    "Number of additional node failures that the cluster can tolerate; 0 if synchronous_mode is off",
    (service) => service.spare_nodes,
  ),
  gaugeOf(
    "pgraft_cluster_failover_candidates",
    "Number of streaming standbys not tagged nofailover or in maintenance; absent with one database node",
    ({ failoverCandidates }) => failoverCandidates,
  ),
  gaugeOf(
    "pgraft_cluster_survives_zone",
    "Whether writes are known to continue without data loss if any one zone fails; absent without zones",
    ({ layout }) => layout?.zones ? Number(layout.zones.survives) : null,
  ),
  gaugeOf(
    "pgraft_cluster_commits_in_one_zone",
    "Whether commits may be stored in only one zone despite survive=zone; absent without zones",
    ({ layout }) => layout?.zones ? Number(layout.zones.degraded) : null,
  ),
  gaugeOf(
    "pgraft_cluster_site_lag_seconds",
    "Upper bound in seconds on the replication lag of each standby site's most advanced node; absent if unknown",
    ({ layout }) => {
      const remoteSites = layout?.sites.filter(({ active }) => !active) ?? [];
      return remoteSites.flatMap((site) => labelledSample("site", site.name, site.behind_seconds));
    },
  ),
];

/** This node's lag; null while the primary does not report, because its last position would understate the lag. */
function currentLagBytes({ ha, state, report }: PostgresSource): number | null {
  const primaryReport = currentReport(ha.reports.observations(), primaryId(state));
  return primaryReport ? lagOf(ha, report) : null;
}

/** Collects the input of `CLUSTER_METRICS`; null if there is no service status. */
function availabilityOf(ha: Ha, service: ServiceJson | null): ClusterAvailability | null {
  return service && {
    ...service,
    failoverCandidates: countFailoverCandidates(ha.state(), ha.reports.observations()),
    layout: layoutToJson(ha, service),
  };
}

/** Registers the gauges with the node. */
export function defineHaMetrics(ha: Ha, service: () => ServiceJson | null): void {
  const { id } = ha.node;
  const { collectors } = ha.node.metrics;
  collectors.read(
    () => ha.local && ha.reports.isStarted ? { ha, state: ha.state(), report: liveReportOf(ha, id) } : null,
    POSTGRES_METRICS,
  );
  collectors.read(() => ha.node.stage === "running" ? availabilityOf(ha, service()) : null, CLUSTER_METRICS);
}
