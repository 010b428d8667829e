import type { ServiceCode } from "../../pg/policy/mod.ts";
import type {
  CollectedMetric,
  MetricRegistry,
  MetricSample,
} from "../platform/observe/metrics.ts";

const ROLES = ["primary", "standby", "none"] as const;

/** The status of the local PostgreSQL, for metrics. */
export interface PostgresStatus {
  /** The epoch that is open or starting; 0 for none. */
  readonly epoch: number;
  /** Null until the node has observed its PostgreSQL. */
  readonly role: "primary" | "standby" | "none" | null;
  readonly open: boolean;
  readonly lagBytes: number | null;
  /** The WAL that a standby has received and not replayed; null on others. */
  readonly replayLagBytes: number | null;
  readonly streaming: boolean;
  /** The number of parameters that wait for a restart. */
  readonly pendingRestart: number;
  /** Whether PostgreSQL refuses the cluster's parameters or pg_hba rules. */
  readonly configRefused: boolean;
  readonly maintenance: boolean;
  readonly roleHookFailed: boolean;
  readonly syncWaiters: number;
  readonly degraded: boolean;
  readonly paused: boolean;
  /** The write downtime of the last change of primary; null if there was none. */
  readonly lastGapMs: number | null;
}

function gauge(
  name: string,
  help: string,
  read: (status: PostgresStatus) => number | readonly MetricSample[] | null,
): CollectedMetric<PostgresStatus> {
  return { type: "gauge", name, help, read: (status) => read(status) ?? [] };
}

const POSTGRES_METRICS: readonly CollectedMetric<PostgresStatus>[] = [
  gauge(
    "pgraft_postgresql_epoch",
    "The newest epoch that was granted",
    ({ epoch }) => epoch,
  ),
  gauge(
    "pgraft_postgresql_role",
    "1 for the role of this node's PostgreSQL",
    ({ role }) =>
      ROLES.map((one) => ({ labels: { role: one }, value: +(one === role) })),
  ),
  gauge(
    "pgraft_postgresql_open",
    "Whether this node's PostgreSQL is the primary and lets clients in",
    ({ open }) => +open,
  ),
  gauge(
    "pgraft_postgresql_lag_bytes",
    "How far this node is behind the primary",
    ({ lagBytes }) => lagBytes,
  ),
  gauge(
    "pgraft_postgresql_replay_lag_bytes",
    "WAL that this standby has received and not replayed",
    ({ replayLagBytes }) => replayLagBytes,
  ),
  gauge(
    "pgraft_postgresql_streaming",
    "Whether this node's PostgreSQL is a standby that streams",
    ({ streaming }) => +streaming,
  ),
  gauge(
    "pgraft_postgresql_pending_restart",
    "Parameters that wait for a restart of this node's PostgreSQL",
    ({ pendingRestart }) => pendingRestart,
  ),
  gauge(
    "pgraft_postgresql_config_refused",
    "Whether this node's PostgreSQL refuses the cluster's parameters or pg_hba rules",
    ({ configRefused }) => +configRefused,
  ),
  gauge(
    "pgraft_postgresql_maintenance",
    "Whether this node is in maintenance",
    ({ maintenance }) => +maintenance,
  ),
  gauge(
    "pgraft_postgresql_role_hook_failed",
    "Whether the last run of on_role_change failed",
    ({ roleHookFailed }) => +roleHookFailed,
  ),
  gauge(
    "pgraft_postgresql_sync_waiters",
    "Sessions on this primary that wait for standbys to hold their commit",
    ({ syncWaiters }) => syncWaiters,
  ),
  gauge(
    "pgraft_postgresql_degraded",
    "Whether the primary acknowledges commits that no standby holds",
    ({ degraded }) => +degraded,
  ),
  gauge(
    "pgraft_postgresql_paused",
    "Whether failover is paused",
    ({ paused }) => +paused,
  ),
  gauge(
    "pgraft_postgresql_last_gap_seconds",
    "Write downtime of the last change of primary",
    ({ lastGapMs }) => lastGapMs === null ? null : lastGapMs / 1000,
  ),
];

/**
 * Defines the metrics of the local PostgreSQL.
 *
 * @param registry The registry.
 * @param status Returns the status; null where there is none.
 */
export function definePostgresMetrics(
  registry: MetricRegistry,
  status: () => PostgresStatus | null,
): void {
  registry.read(status, POSTGRES_METRICS);
}

/** The cluster's availability, as one node sees it. */
export interface ClusterAvailability {
  readonly code: string;
  readonly writable: boolean;
  readonly spareNodes: number;
  /** The streaming standbys that may become primary; null with fewer than two data members. */
  readonly failoverCandidates: number | null;
}

/** Every code has a series, so that a graph has no gaps. */
const NO_SERVICE: Readonly<Record<ServiceCode, number>> = {
  writable: 0,
  unprotected: 0,
  commits_wait: 0,
  logins_refused: 0,
  primary_silent: 0,
  no_primary: 0,
  no_database: 0,
  no_leader: 0,
  no_majority: 0,
};

const CLUSTER_METRICS: readonly CollectedMetric<ClusterAvailability>[] = [
  {
    name: "pgraft_cluster_writable",
    help: "Whether clients can log in and commit, as far as this node knows",
    type: "gauge",
    read: ({ writable }) => +writable,
  },
  {
    name: "pgraft_cluster_service",
    help: "1 for the code that says whether clients can write, or why not",
    type: "gauge",
    read: (now) =>
      Object.entries({ ...NO_SERVICE, [now.code]: 1 }).map(([code, value]) => ({
        labels: { code },
        value,
      })),
  },
  {
    name: "pgraft_cluster_spare_nodes",
    help: "How many more nodes may fail; always 0 in mode off",
    type: "gauge",
    read: ({ spareNodes }) => spareNodes,
  },
  {
    name: "pgraft_cluster_failover_candidates",
    help:
      "Streaming standbys without nofailover or maintenance; absent with one data member",
    type: "gauge",
    read: ({ failoverCandidates }) => failoverCandidates,
  },
];

/**
 * Defines the metrics of the cluster as a whole.
 *
 * @param registry The registry.
 * @param availability Returns this node's view; null before it has one.
 */
export function defineClusterMetrics(
  registry: MetricRegistry,
  availability: () => ClusterAvailability | null,
): void {
  registry.read(availability, CLUSTER_METRICS);
}
