/**
 * Samples by series, one a minute: a constant, or promtool's notation whose last run has no length. A series is of
 * the instance `a` unless it names another.
 */
export type CaseSeries = Readonly<Record<string, number | string>>;

/** The minute at which the alerts are checked. */
export const CASE_MINUTES = 120;

/** For each alert: series that fire it, and changes to them of which each keeps it quiet. */
export const ALERT_CASES: readonly {
  readonly alert: string;
  readonly fires: CaseSeries;
  readonly quiet: readonly CaseSeries[];
}[] = [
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
  {
    alert: "PgraftClusterDown",
    fires: { up: 0 },
    quiet: [{ 'up{instance="b"}': 1 }],
  },
  {
    alert: "PgraftNotScraped",
    fires: { pgraft_node_info: 1 },
    quiet: [{ up: 1 }],
  },
  {
    alert: "PgraftNodeDown",
    fires: { up: 0 },
    quiet: [{ up: 1 }],
  },
  {
    alert: "PgraftNodeIsolated",
    fires: {
      pgraft_node_info: 1,
      pgraft_has_leader: 0,
      'pgraft_is_leader{instance="b"}': 1,
    },
    quiet: [{ pgraft_has_leader: 1 }, { 'pgraft_is_leader{instance="b"}': 0 }],
  },
  {
    alert: "PgraftNoSpareNode",
    fires: {
      'pgraft_cluster_service{code="unprotected"}': 1,
      pgraft_is_leader: 1,
    },
    quiet: [{ 'pgraft_cluster_service{code="unprotected"}': 0 }, {
      pgraft_is_leader: 0,
    }],
  },
  {
    alert: "PgraftNoFailoverCandidate",
    fires: { pgraft_cluster_failover_candidates: 0, pgraft_is_leader: 1 },
    quiet: [{ pgraft_cluster_failover_candidates: 1 }, { pgraft_is_leader: 0 }],
  },
  {
    alert: "PgraftDegraded",
    fires: { pgraft_postgresql_degraded: 1, pgraft_postgresql_open: 1 },
    quiet: [{ pgraft_postgresql_degraded: 0 }, { pgraft_postgresql_open: 0 }],
  },
  {
    alert: "PgraftFailoverPaused",
    fires: { pgraft_postgresql_paused: 1 },
    quiet: [{ pgraft_postgresql_paused: 0 }],
  },
  {
    alert: "PgraftPrimaryChanged",
    fires: { pgraft_postgresql_epoch: "1+0x115 2+0x" },
    quiet: [{ pgraft_postgresql_epoch: "1+0x100 2+0x" }, {
      pgraft_postgresql_epoch: "0+0x115 1+0x",
    }],
  },
  {
    alert: "PgraftFrequentElections",
    fires: { pgraft_leader_changes_total: "0+1x" },
    quiet: [{ pgraft_leader_changes_total: "9+0x115 12+0x" }],
  },
  {
    alert: "PgraftPostgresNotServing",
    fires: { pgraft_postgresql_open: 0, pgraft_postgresql_streaming: 0 },
    quiet: [{ pgraft_postgresql_open: 1 }, { pgraft_postgresql_streaming: 1 }],
  },
  {
    alert: "PgraftReplicationLag",
    fires: { pgraft_postgresql_lag_bytes: 17000000 },
    quiet: [{ pgraft_postgresql_lag_bytes: 16000000 }],
  },
  {
    alert: "PgraftReplayLag",
    fires: { pgraft_postgresql_replay_lag_bytes: 17000000 },
    quiet: [{ pgraft_postgresql_replay_lag_bytes: 16000000 }],
  },
  {
    alert: "PgraftSlotRetainsWal",
    fires: {
      pgraft_postgresql_slot_retained_bytes: 600000000,
      pgraft_postgresql_slot_active: 0,
      pgraft_postgresql_open: 1,
    },
    quiet: [
      { pgraft_postgresql_slot_active: 1 },
      { pgraft_postgresql_open: 0 },
      {
        pgraft_postgresql_slot_retained_bytes: 500000000,
      },
    ],
  },
  {
    alert: "PgraftSlotLost",
    fires: { pgraft_postgresql_slot_lost: 1 },
    quiet: [{ pgraft_postgresql_slot_lost: 0 }],
  },
  {
    alert: "PgraftArchiveBehind",
    fires: { pgraft_backup_archive_lag_seconds: 61 },
    quiet: [{ pgraft_backup_archive_lag_seconds: 2 }],
  },
  {
    alert: "PgraftBackupProblem",
    fires: { pgraft_backup_problems: 1 },
    quiet: [{ pgraft_backup_problems: 0 }],
  },
  {
    alert: "PgraftDiskLow",
    fires: { pgraft_disk_free_bytes: 14, pgraft_disk_size_bytes: 100 },
    quiet: [{ pgraft_disk_free_bytes: 16 }],
  },
  {
    alert: "PgraftDiskFull",
    fires: {
      pgraft_disk_free_bytes: 2,
      pgraft_disk_size_bytes: 100,
      pgraft_disk_full: 0,
    },
    quiet: [{ pgraft_disk_free_bytes: 4 }],
  },
  {
    alert: "PgraftDiskFull",
    fires: {
      pgraft_disk_free_bytes: 50,
      pgraft_disk_size_bytes: 100,
      pgraft_disk_full: 1,
    },
    quiet: [{ pgraft_disk_full: 0 }],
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
  {
    alert: "PgraftConnectionsHigh",
    fires: {
      pgraft_postgresql_connections: 91,
      pgraft_postgresql_connection_limit: 100,
    },
    quiet: [{ pgraft_postgresql_connections: 89 }],
  },
  {
    alert: "PgraftCertificateExpiresSoon",
    fires: { pgraft_certificate_expiry_timestamp_seconds: 1123200 },
    quiet: [{ pgraft_certificate_expiry_timestamp_seconds: 1296000 }],
  },
  {
    alert: "PgraftCertificateExpiring",
    fires: { pgraft_certificate_expiry_timestamp_seconds: 0 },
    quiet: [{ pgraft_certificate_expiry_timestamp_seconds: 172800 }],
  },
  {
    alert: "PgraftKeysNearQuota",
    fires: { pgraft_kv_bytes: 90, pgraft_kv_quota_bytes: 100 },
    quiet: [{ pgraft_kv_bytes: 70, pgraft_kv_quota_bytes: 100 }],
  },
  {
    alert: "PgraftRestartPending",
    fires: { pgraft_postgresql_pending_restart: 2 },
    quiet: [{ pgraft_postgresql_pending_restart: 0 }],
  },
  {
    alert: "PgraftConfigRefused",
    fires: { pgraft_postgresql_config_refused: 1 },
    quiet: [{ pgraft_postgresql_config_refused: 0 }],
  },
  {
    alert: "PgraftRoleHookFailed",
    fires: { pgraft_postgresql_role_hook_failed: 1 },
    quiet: [{ pgraft_postgresql_role_hook_failed: 0 }],
  },
  {
    alert: "PgraftLongMaintenance",
    fires: { pgraft_postgresql_maintenance: 1 },
    quiet: [{ pgraft_postgresql_maintenance: 0 }],
  },
  {
    alert: "PgraftRouterDrained",
    fires: { pgraft_router_drained: 1 },
    quiet: [{ pgraft_router_drained: 0 }],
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
    fires: {
      'pgraft_node_info{version="1"}': 1,
      'pgraft_node_info{instance="b",version="2"}': 1,
    },
    quiet: [{
      'pgraft_node_info{instance="b",version="2"}': "_x",
      'pgraft_node_info{instance="b",version="1"}': 1,
    }],
  },
];
