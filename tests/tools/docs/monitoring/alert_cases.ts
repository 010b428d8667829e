/**
 * Samples by series, one a minute: a constant, or promtool's notation whose last run has no length. A series is of
 * the instance `a` unless it names another.
 */
export type CaseSeries = Readonly<Record<string, number | string>>;

/** The minute at which the alerts are checked. */
export const CASE_MINUTES = 120;

/** Series that fire an alert, and changes to them of which each keeps it quiet. */
interface AlertCase {
  readonly alert: string;
  readonly fires: CaseSeries;
  readonly quiet: readonly CaseSeries[];
}

/** The finding fires the alert, and another one does not. */
function memberCase(alert: string, code: string): AlertCase {
  const series = (code: string): string => `pgraft_findings{code="${code}",severity="problem"}`;
  return { alert, fires: { [series(code)]: 1 }, quiet: [{ [series(code)]: "_x", [series("node_unreachable")]: 1 }] };
}

/** The finding does not fire the alert as a consequence of another. */
function causeCase(alert: string, code: string): AlertCase {
  const { fires, quiet } = memberCase(alert, code);
  const consequence = `pgraft_findings{code="${code}",severity="problem",cause="node_unreachable"}`;
  return { alert, fires, quiet: [...quiet, { ...quiet[0], [consequence]: 1 }] };
}

/** Only the leader's finding counts. */
function clusterCase(alert: string, code: string): AlertCase {
  const { fires, quiet } = memberCase(alert, code);
  return { alert, fires: { ...fires, pgraft_is_leader: 1 }, quiet: [...quiet, { pgraft_is_leader: 0 }] };
}

/** At least one case for each alert. */
export const ALERT_CASES: readonly AlertCase[] = [
  {
    alert: "PgraftNotWritable",
    fires: { pgraft_cluster_writable: 0 },
    quiet: [{ 'pgraft_cluster_writable{instance="b"}': 1 }],
  },
  {
    alert: "PgraftNoLeader",
    fires: { pgraft_node_info: 1 },
    quiet: [{ pgraft_has_leader: 0, 'pgraft_has_leader{instance="b"}': 1 }],
  },
  {
    alert: "PgraftNoLeader",
    fires: { pgraft_node_info: 1, pgraft_has_leader: 0 },
    quiet: [{ pgraft_has_leader: "1+0x119 0+0x" }],
  },
  { alert: "PgraftClusterDown", fires: { up: 0 }, quiet: [{ 'up{instance="b"}': 1 }] },
  { alert: "PgraftNotScraped", fires: { pgraft_node_info: 1 }, quiet: [{ up: 1 }] },
  { alert: "PgraftNodeDown", fires: { up: 0 }, quiet: [{ up: 1 }] },
  {
    alert: "PgraftNodeIsolated",
    fires: { pgraft_node_info: 1, pgraft_has_leader: 0, 'pgraft_is_leader{instance="b"}': 1 },
    quiet: [{ pgraft_has_leader: 1 }, { 'pgraft_is_leader{instance="b"}': 0 }],
  },
  {
    alert: "PgraftNoSpareNode",
    fires: { 'pgraft_cluster_service{code="not_fault_tolerant"}': 1, pgraft_is_leader: 1 },
    quiet: [{ 'pgraft_cluster_service{code="not_fault_tolerant"}': 0 }, { pgraft_is_leader: 0 }],
  },
  {
    alert: "PgraftNoSpareNode",
    fires: { 'pgraft_cluster_service{code="fault_tolerance_unknown"}': 1, pgraft_is_leader: 1 },
    quiet: [{ 'pgraft_cluster_service{code="fault_tolerance_unknown"}': 0 }],
  },
  {
    alert: "PgraftPrimaryChanged",
    fires: { pgraft_postgresql_epoch: "1+0x115 2+0x" },
    quiet: [{ pgraft_postgresql_epoch: "1+0x100 2+0x" }, { pgraft_postgresql_epoch: "0+0x115 1+0x" }],
  },
  {
    alert: "PgraftFrequentElections",
    fires: { pgraft_leader_changes_total: "0+1x" },
    quiet: [{ pgraft_leader_changes_total: "9+0x115 12+0x" }],
  },
  {
    alert: "PgraftDiskSlow",
    fires: {
      pgraft_persist_duration_seconds_count: "0+100x",
      'pgraft_persist_duration_seconds_bucket{le="0.256"}': "0+80x",
    },
    quiet: [{ 'pgraft_persist_duration_seconds_bucket{le="0.256"}': "0+95x" }],
  },
  {
    alert: "PgraftNodeOverloaded",
    fires: {
      pgraft_event_loop_delay_seconds_count: "0+100x",
      'pgraft_event_loop_delay_seconds_bucket{le="0.1"}': "0+80x",
    },
    quiet: [{ 'pgraft_event_loop_delay_seconds_bucket{le="0.1"}': "0+95x" }],
  },
  clusterCase("PgraftTokenExpiresSoon", "token_expiry"),
  clusterCase("PgraftKeysNearQuota", "kv_quota"),
  {
    alert: "PgraftNodeUnreachable",
    fires: { 'pgraft_findings{code="node_unreachable"}': 1, up: 1, pgraft_has_leader: 1 },
    quiet: [{ 'up{instance="b"}': 0 }, { 'pgraft_has_leader{instance="b"}': 0 }],
  },
  {
    alert: "PgraftDegraded",
    fires: { 'pgraft_findings{code="degraded",cause="node_unreachable"}': 1, pgraft_is_leader: 1 },
    quiet: [{
      'pgraft_findings{code="degraded",cause="node_unreachable"}': "_x",
      'pgraft_findings{code="degraded",cause="server",severity="expected"}': 1,
    }],
  },
  { alert: "PgraftSlotRetainsWal", fires: { 'pgraft_findings{code="slot",cause="node_unreachable"}': 1 }, quiet: [] },
  causeCase("PgraftStandaloneRouterFailing", "standalone_router_failing"),
  causeCase("PgraftStandaloneRouterFailing", "standalone_router_intermittent"),
  clusterCase("PgraftStandaloneRouterUntested", "standalone_router_untested"),
  clusterCase("PgraftStandaloneRouterCertificate", "standalone_router_certificate"),
  { alert: "PgraftRouterDrained", fires: { pgraft_router_drained: 1 }, quiet: [{ pgraft_router_drained: 0 }] },
  {
    alert: "PgraftRouterSelfTestFailing",
    fires: { 'pgraft_router_self_test{state="failing"}': 1, 'pgraft_router_self_test{state="intermittent"}': 0 },
    quiet: [
      { 'pgraft_router_self_test{state="failing"}': 0, 'pgraft_router_self_test{state="passing"}': 1 },
      { 'pgraft_router_self_test{state="failing"}': 1, pgraft_cluster_writable: 0 },
    ],
  },
  {
    alert: "PgraftRouterRefusesClients",
    fires: { 'pgraft_router_refused_total{reason="too_many"}': "0+1x" },
    quiet: [{
      'pgraft_router_refused_total{reason="too_many"}': 7,
      'pgraft_router_refused_total{reason="bad_startup"}': "0+1x",
    }],
  },
  {
    alert: "PgraftMixedVersions",
    fires: { 'pgraft_node_info{version="1"}': 1, 'pgraft_node_info{instance="b",version="2"}': 1 },
    quiet: [{ 'pgraft_node_info{instance="b",version="2"}': "_x", 'pgraft_node_info{instance="b",version="1"}': 1 }],
  },
  memberCase("PgraftPrimaryPartlyReachable", "primary_connections"),
  clusterCase("PgraftNoFailoverCandidate", "no_candidate"),
  clusterCase("PgraftDegraded", "degraded"),
  clusterCase("PgraftFailoverPaused", "paused"),
  causeCase("PgraftPostgresNotServing", "server"),
  causeCase("PgraftReplicationLag", "lag"),
  causeCase("PgraftReplayLag", "replay_lag"),
  memberCase("PgraftSlotRetainsWal", "slot"),
  memberCase("PgraftSlotLost", "slot_lost"),
  clusterCase("PgraftArchiveBehind", "backup_upload"),
  clusterCase("PgraftBackupProblem", "backup_wal_missing"),
  memberCase("PgraftDiskLow", "disk"),
  memberCase("PgraftConnectionsHigh", "connections"),
  memberCase("PgraftCertificateExpiresSoon", "certificate"),
  memberCase("PgraftCertificateExpiring", "certificate_expiry"),
  clusterCase("PgraftRestartPending", "restart"),
  memberCase("PgraftConfigRefused", "config"),
  memberCase("PgraftRoleHookFailed", "role_hook"),
  memberCase("PgraftLongMaintenance", "maintenance"),
  memberCase("PgraftDiskFull", "disk"),
  {
    alert: "PgraftDiskFull",
    fires: { pgraft_disk_full: 1 },
    quiet: [{ pgraft_disk_full: 0, 'pgraft_findings{code="disk",severity="warning"}': 1 }],
  },
  causeCase("PgraftProblem", "wraparound"),
];
