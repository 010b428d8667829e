/** One alert, for deploy/prometheus/rules.yml and docs/monitoring.md. */
export interface AlertRule {
  readonly name: string;
  readonly severity: "critical" | "warning" | "info";
  readonly expr: string;
  /** How long the condition must hold. */
  readonly after: string;
  readonly summary: string;
  /** What the operator should do. */
  readonly advice: string;
}

/**
 * The alerts. One job is one cluster. An isolated node has an outdated view, so an alert on the whole cluster asks the
 * leader, the open primary, or all nodes.
 */
export const ALERT_RULES: readonly AlertRule[] = [
  {
    name: "PgraftNotWritable",
    severity: "critical",
    expr: "max by (job) (pgraft_cluster_writable) == 0",
    after: "30s",
    summary: "No node knows a primary that takes new clients and commits",
    advice:
      "The first line of `pgraft ctl status` gives the reason. `pgraft ctl explain` names what a failover waits for.",
  },
  {
    name: "PgraftNoLeader",
    severity: "critical",
    expr:
      "count by (job) (pgraft_node_info) unless max by (job) (pgraft_has_leader) == 1",
    after: "30s",
    summary:
      "No node knows a Raft leader, so routers take no writers and nothing fails over",
    advice:
      "Start the missing nodes, or repair the network between them. Use `pgraft recover` only if a majority is lost for good.",
  },
  {
    name: "PgraftClusterDown",
    severity: "critical",
    expr: 'max by (job) (up{job=~"pgraft.*"}) == 0',
    after: "30s",
    summary: "Prometheus reaches no node",
    advice:
      "Run `pgraft ctl status` on a node. If the cluster works, check `listen` in `[api]`, the firewall, the token and the certificates.",
  },
  {
    name: "PgraftNotScraped",
    severity: "warning",
    expr: 'absent(up{job=~"pgraft.*"})',
    after: "5m",
    summary:
      "No scrape job has a name that begins with pgraft, so a dead cluster would raise no alert",
    advice: "Rename the job, or repair its service discovery.",
  },
  {
    name: "PgraftNodeDown",
    severity: "warning",
    expr: 'up{job=~"pgraft.*"} == 0',
    after: "30s",
    summary: "Prometheus cannot scrape the node",
    advice:
      "Read its log, and start it. It rejoins by itself. If the machine is lost, replace it or run `pgraft ctl nodes remove NODE`.",
  },
  {
    name: "PgraftNodeIsolated",
    severity: "warning",
    expr:
      "(pgraft_node_info unless on (job, instance) pgraft_has_leader == 1) and on (job) pgraft_is_leader == 1",
    after: "1m",
    summary: "The node runs, but has no contact with the leader",
    advice:
      "Check its Raft port in both directions. Its log says if it is refused, still joining, or removed.",
  },
  {
    name: "PgraftNoSpareNode",
    severity: "warning",
    expr:
      'max by (job) (pgraft_cluster_service{code="unprotected"} and on (job, instance) pgraft_is_leader == 1) == 1',
    after: "2m",
    summary: "One more failure may stop writes",
    advice:
      "Bring back the nodes that `pgraft ctl status` shows as missing, and restart no other. A cluster of two needs a witness.",
  },
  {
    name: "PgraftNoFailoverCandidate",
    severity: "critical",
    expr:
      "max by (job) (pgraft_cluster_failover_candidates and on (job, instance) pgraft_is_leader == 1) == 0",
    after: "5m",
    summary: "No streaming standby may replace the primary",
    advice:
      "`pgraft ctl explain` gives the reason for each node. Bring a standby back, end its maintenance, or remove its `nofailover` tag.",
  },
  {
    name: "PgraftDegraded",
    severity: "critical",
    expr:
      "max by (job) (pgraft_postgresql_degraded and pgraft_postgresql_open == 1) == 1",
    after: "5m",
    summary: "New commits exist only on the primary",
    advice:
      "Bring the standby back. The protection returns when it has caught up. `pgraft ctl mode strict` makes commits wait in future.",
  },
  {
    name: "PgraftFailoverPaused",
    severity: "warning",
    expr: "max by (job) (pgraft_postgresql_paused) == 1",
    after: "30m",
    summary: "Automatic failover is paused",
    advice: "Run `pgraft ctl resume` when the work is done.",
  },
  {
    name: "PgraftPrimaryChanged",
    severity: "info",
    expr:
      "max by (job) (pgraft_postgresql_epoch) > (max by (job) (pgraft_postgresql_epoch offset 10m) > 0)",
    after: "0s",
    summary: "The primary changed or restarted in the last ten minutes",
    advice:
      "`pgraft ctl history` shows the reason and how long writes stopped. Check that the old primary streams again.",
  },
  {
    name: "PgraftFrequentElections",
    severity: "warning",
    expr: "max by (job) (increase(pgraft_leader_changes_total[15m])) > 5",
    after: "0s",
    summary: "The Raft leader changed more than five times in 15 minutes",
    advice:
      "Look for packet loss, slow disks and overloaded machines. On a slow network, raise `election_timeout`.",
  },
  {
    name: "PgraftPostgresNotServing",
    severity: "warning",
    expr: "pgraft_postgresql_open + pgraft_postgresql_streaming == 0",
    after: "5m",
    summary: "PostgreSQL is neither an open primary nor a streaming standby",
    advice:
      "`pgraft ctl status` shows the trouble, or the progress of a clone. PostgreSQL's log is `run/server.log` in the node's directory.",
  },
  {
    name: "PgraftReplicationLag",
    severity: "warning",
    expr: "pgraft_postgresql_lag_bytes > 16 * 1024 * 1024",
    after: "5m",
    summary: "The standby lacks more than 16 MB of WAL",
    advice:
      "Check its network and disk. If it falls behind by more than `max_slot_wal_keep_size`, it needs the archive or a new clone.",
  },
  {
    name: "PgraftReplayLag",
    severity: "warning",
    expr: "pgraft_postgresql_replay_lag_bytes > 16 * 1024 * 1024",
    after: "5m",
    summary:
      "The standby has more than 16 MB to replay, so it serves old data and takes over slowly",
    advice:
      "Look on the standby for long queries, a slow disk, and `pg_is_wal_replay_paused()`.",
  },
  {
    name: "PgraftSlotRetainsWal",
    severity: "warning",
    expr:
      "pgraft_postgresql_slot_retained_bytes > 512 * 1024 * 1024 and pgraft_postgresql_slot_active == 0 and on (job, instance) pgraft_postgresql_open == 1",
    after: "5m",
    summary: "An unused slot on the primary keeps more than 512 MB of WAL",
    advice:
      "Start its standby or consumer before it reaches `max_slot_wal_keep_size` (half of the free disk space by default). Drop a slot of your own that nobody needs.",
  },
  {
    name: "PgraftSlotLost",
    severity: "warning",
    expr: "pgraft_postgresql_slot_lost == 1",
    after: "5m",
    summary: "A replication slot has lost WAL that it needs",
    advice:
      "pgraft recreates its own slots. Drop any other, and set its consumer up again. Consider a higher `max_slot_wal_keep_size`.",
  },
  {
    name: "PgraftArchiveBehind",
    severity: "critical",
    expr: "min by (job) (pgraft_backup_archive_lag_seconds) > 60",
    after: "2m",
    summary: "The WAL archive is more than a minute behind",
    advice:
      "`pgraft ctl backup list` says why. Mend the target before the waiting WAL exceeds `max_backlog`.",
  },
  {
    name: "PgraftBackupProblem",
    severity: "warning",
    expr: "min by (job) (pgraft_backup_problems) > 0",
    after: "10m",
    summary:
      "A backup or test restore is missing or has failed, or the archive has a gap",
    advice: "`pgraft ctl backup list` names the problem and its remedy.",
  },
  {
    name: "PgraftDiskLow",
    severity: "warning",
    expr:
      "min by (job, instance) (pgraft_disk_free_bytes / pgraft_disk_size_bytes) < 0.15",
    after: "5m",
    summary: "A disk has less than 15% free",
    advice:
      "Enlarge it, or free space. Look for unused slots, a failing `archive_command`, and data that was moved aside. A clone needs room for a second copy.",
  },
  {
    name: "PgraftDiskFull",
    severity: "critical",
    expr:
      "min by (job, instance) (pgraft_disk_free_bytes / pgraft_disk_size_bytes) < 0.03 or max by (job, instance) (pgraft_disk_full) == 1",
    after: "30s",
    summary: "A disk has less than 3% free, or refuses writes",
    advice:
      "Free space now, and check the other nodes: they hold the same data. Never delete files in `pg_wal` or `raft`.",
  },
  {
    name: "PgraftDiskSlow",
    severity: "warning",
    expr:
      '1 - rate(pgraft_persist_duration_seconds_bucket{le="0.256"}[5m]) / ignoring (le) rate(pgraft_persist_duration_seconds_count[5m]) > 0.1',
    after: "10m",
    summary: "One in ten writes to the Raft log takes over 256 ms",
    advice:
      "Each step of a failover waits for such a write. Check the disk, or give the node's directory its own.",
  },
  {
    name: "PgraftNodeOverloaded",
    severity: "warning",
    expr:
      '1 - rate(pgraft_event_loop_delay_seconds_bucket{le="0.1"}[5m]) / ignoring (le) rate(pgraft_event_loop_delay_seconds_count[5m]) > 0.1',
    after: "10m",
    summary: "One in ten of the node's timers runs over 100 ms late",
    advice:
      "A late node may be taken for dead. Check CPU limits and swapping, and let pgraft raise its priority (`nice` in `[node]`).",
  },
  {
    name: "PgraftConnectionsHigh",
    severity: "warning",
    expr:
      "pgraft_postgresql_connections / pgraft_postgresql_connection_limit > 0.9",
    after: "5m",
    summary: "Over 90% of PostgreSQL's connections are in use",
    advice:
      "Shrink the clients' pools, or raise `max_connections` with `pgraft ctl config set`.",
  },
  {
    name: "PgraftCertificateExpiresSoon",
    severity: "warning",
    expr: "pgraft_certificate_expiry_timestamp_seconds - time() < 14 * 86400",
    after: "10m",
    summary: "A certificate expires within 14 days",
    advice:
      "Replace the files of the server that the alert names. The node loads them without a restart.",
  },
  {
    name: "PgraftCertificateExpiring",
    severity: "critical",
    expr: "pgraft_certificate_expiry_timestamp_seconds - time() < 86400",
    after: "1m",
    summary: "A certificate expires within a day, or has expired",
    advice:
      "Replace it before you restart anything: only established connections outlast it. If you already did, the node's log says why it refuses the new one.",
  },
  {
    name: "PgraftKeysNearQuota",
    severity: "warning",
    expr: "pgraft_kv_bytes / pgraft_kv_quota_bytes > 0.8",
    after: "5m",
    summary: "Keys take more than 80 % of their quota",
    advice:
      "Delete keys, or raise `kv_quota` with `pgraft ctl config set`. At the quota, writes of keys are refused.",
  },
  {
    name: "PgraftRestartPending",
    severity: "info",
    expr: "pgraft_postgresql_pending_restart > 0",
    after: "1h",
    summary: "Changed parameters wait for a restart",
    advice:
      "`pgraft ctl restart --pending` restarts one node at a time, the primary last.",
  },
  {
    name: "PgraftConfigRefused",
    severity: "warning",
    expr: "pgraft_postgresql_config_refused == 1",
    after: "1m",
    summary: "PostgreSQL refuses the cluster's parameters or pg_hba rules",
    advice:
      "`pgraft ctl config show` gives the reason. Correct the value, or run `pgraft ctl config rollback VERSION`.",
  },
  {
    name: "PgraftRoleHookFailed",
    severity: "warning",
    expr: "pgraft_postgresql_role_hook_failed == 1",
    after: "30s",
    summary: "The on_role_change program failed",
    advice:
      "The node's log has its error. pgraft does not retry: repair the program and restart pgraft, which runs it again.",
  },
  {
    name: "PgraftLongMaintenance",
    severity: "info",
    expr: "pgraft_postgresql_maintenance == 1",
    after: "1h",
    summary: "The node is still in maintenance",
    advice: "Run `pgraft ctl maintenance NODE off` when the work is done.",
  },
  {
    name: "PgraftRouterDrained",
    severity: "info",
    expr: "pgraft_router_drained == 1",
    after: "1h",
    summary: "The router takes no new sessions",
    advice: "Run `pgraft ctl router resume` on that node.",
  },
  {
    name: "PgraftRouterRefusesClients",
    severity: "warning",
    expr:
      'rate(pgraft_router_refused_total{reason!~"bad_startup|startup_timeout|not_allowed"}[2m]) > 0',
    after: "5m",
    summary: "The router keeps refusing clients",
    advice:
      "Run `pgraft ctl router status` on that node, and look the alert's `reason` up in `docs/messages.md`.",
  },
  {
    name: "PgraftMixedVersions",
    severity: "info",
    expr: "count by (job) (count by (job, version) (pgraft_node_info)) > 1",
    after: "1h",
    summary: "The nodes run different versions of pgraft",
    advice: "Finish the upgrade.",
  },
];

/** Lists the selectors of pgraft's metrics in a query, with their label matchers. */
export function selectorsOf(expr: string): string[] {
  return expr.match(/\b(?:pgraft|process)_\w+(?:\{[^}]*\})?/g) ?? [];
}
