import type { FindingCode } from "../../../../server/status/finding_schemas.ts";

/** One alert, for deploy/prometheus/rules.yml and docs/reference/metrics.md. */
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

/** Findings about a member count from any node, so that they raise an alert also without a leader. */
function ofMember(...codes: FindingCode[]): string {
  return `max by (job, node) (pgraft_findings{code=~"${codes.join("|")}"})`;
}

/** Leaves out what is only a consequence, since its cause raises an alert. The others are urgent whatever their cause. */
function ofCause(code: FindingCode): string {
  return `max by (job, node) (pgraft_findings{code="${code}",cause="",severity!="expected"})`;
}

function ofCluster(...codes: FindingCode[]): string {
  const selector = `pgraft_findings{code=~"${codes.join("|")}",severity!="expected"}`;
  return `max by (job) (${selector} and on (job, instance) pgraft_is_leader == 1)`;
}

/** Lists the codes of the findings that a query selects. */
export function findingCodesOf(expr: string): string[] {
  return [...expr.matchAll(/pgraft_findings\{code[=!]~?"([^"]+)"/g)].flatMap(([, codes = ""]) => codes.split("|"));
}

/**
 * Alerts render the findings of server/health, and add what only Prometheus sees: a node that it can't reach,
 * and rates over time. One job is one cluster. An isolated node has an outdated view, so an alert on the whole cluster asks the
 * leader, the open primary, or all nodes.
 */
const NAMED_ALERTS: readonly AlertRule[] = [
  {
    name: "PgraftNotWritable",
    severity: "critical",
    expr: "max by (job) (pgraft_cluster_writable) == 0",
    after: "30s",
    summary: "No node reports a primary that accepts connections and writes",
    advice:
      "Run `pgraft ctl status` for the reason, and `pgraft ctl failover status` to see what is blocking a failover.",
  },
  {
    name: "PgraftPrimaryPartlyReachable",
    severity: "critical",
    expr: ofMember("primary_connections", "primary_intermittent"),
    after: "1m",
    summary: "New connections to the primary fail, or it is intermittently unreachable, and no failover follows",
    advice: "`pgraft ctl status` names the affected nodes, and the command that moves the primary.",
  },
  {
    name: "PgraftNoLeader",
    severity: "critical",
    expr: "count by (job) (pgraft_node_info) unless max by (job) (pgraft_has_leader) == 1",
    after: "30s",
    summary: "There is no Raft leader, so routers reject read-write connections and failover is not possible",
    advice:
      "Start the missing nodes, or repair the network between them. Only if the quorum is permanently lost, use the `pgraft recover` command that `pgraft ctl status` reports.",
  },
  {
    name: "PgraftClusterDown",
    severity: "critical",
    expr: 'max by (job) (up{job=~"pgraft.*"}) == 0',
    after: "30s",
    summary: "Prometheus cannot scrape any node",
    advice:
      "Run `pgraft ctl status` on a node. If the cluster works, check `listen` in `[api]`, the firewall, the token and the certificates.",
  },
  {
    name: "PgraftNotScraped",
    severity: "warning",
    expr: 'absent(up{job=~"pgraft.*"})',
    after: "5m",
    summary: "No scrape job name starts with pgraft, so a cluster outage would not trigger an alert",
    advice: "Rename the job, or repair its service discovery.",
  },
  {
    name: "PgraftNodeDown",
    severity: "warning",
    expr: 'up{job=~"pgraft.*"} == 0',
    after: "30s",
    summary: "Prometheus cannot scrape the node",
    advice:
      "Check the node's log and start the node. It rejoins automatically. If the host is lost, replace it or run `pgraft ctl node remove NODE`.",
  },
  {
    name: "PgraftNodeIsolated",
    severity: "warning",
    expr: "(pgraft_node_info unless on (job, instance) pgraft_has_leader == 1) and on (job) pgraft_is_leader == 1",
    after: "1m",
    summary: "The node is running but cannot reach the Raft leader",
    advice:
      "Check connectivity on the Raft port in both directions. The node's log shows whether it was rejected, is still joining, or was removed.",
  },
  {
    name: "PgraftNodeUnreachable",
    severity: "warning",
    expr: `${ofCause("node_unreachable")} unless on (job) (up == 0 or pgraft_has_leader == 0)`,
    after: "2m",
    summary: "A node is unreachable from its peers, although no scraped node is down or isolated",
    advice: "Run the command that `pgraft ctl health` suggests. If the job does not scrape that node, add it.",
  },
  {
    name: "PgraftNoSpareNode",
    severity: "warning",
    expr:
      'max by (job) (pgraft_cluster_service{code=~"not_fault_tolerant|fault_tolerance_unknown"} and on (job, instance) pgraft_is_leader == 1) == 1',
    after: "2m",
    summary: "One more failure may stop writes, or fault tolerance is unknown",
    advice:
      "Bring back the nodes that `pgraft ctl status` shows as missing, and do not restart any others. A two-node cluster needs a witness.",
  },
  {
    name: "PgraftNoFailoverCandidate",
    severity: "critical",
    expr: ofCluster("no_candidate"),
    after: "5m",
    summary: "No streaming standby can be promoted",
    advice:
      "`pgraft ctl failover status` gives the reason for each node. Bring a standby back, end its maintenance, or remove its `nofailover` tag.",
  },
  {
    name: "PgraftDegraded",
    severity: "critical",
    expr: ofCluster("degraded"),
    after: "5m",
    summary: "New commits exist only on the primary",
    advice:
      "Bring the standby back online. Synchronous replication resumes when it has caught up. `pgraft ctl replication mode strict` blocks commits in this situation instead.",
  },
  {
    name: "PgraftFailoverPaused",
    severity: "warning",
    expr: ofCluster("paused"),
    after: "30m",
    summary: "Automatic failover is paused",
    advice: "Run `pgraft ctl failover resume` when maintenance is complete.",
  },
  {
    name: "PgraftPrimaryChanged",
    severity: "info",
    expr: "max by (job) (pgraft_postgresql_epoch) > (max by (job) (pgraft_postgresql_epoch offset 10m) > 0)",
    after: "0s",
    summary: "The primary changed or restarted in the last ten minutes",
    advice: "`pgraft ctl history` shows the reason and the downtime. Check that the old primary is streaming again.",
  },
  {
    name: "PgraftFrequentElections",
    severity: "warning",
    expr: "max by (job) (increase(pgraft_leader_changes_total[15m])) > 5",
    after: "0s",
    summary: "The Raft leader changed more than five times in 15 minutes",
    advice: "Look for packet loss, slow disks and overloaded hosts. On a slow network, raise `election_timeout`.",
  },
  {
    name: "PgraftPostgresNotServing",
    severity: "warning",
    expr: ofCause("server"),
    after: "5m",
    summary: "PostgreSQL is not serving as a primary or streaming standby, or pgraft reports an error for it",
    advice:
      "`pgraft ctl status` shows the finding, or the progress of a clone. PostgreSQL's log is `run/server.log` in the node's directory.",
  },
  {
    name: "PgraftReplicationLag",
    severity: "warning",
    expr: ofCause("lag"),
    after: "5m",
    summary: "Replication lag is at least 16 MB or 10 s because WAL is arriving too slowly",
    advice:
      "Check the standby's network and disk. If it falls behind by more than `max_slot_wal_keep_size`, it needs the archive or a new clone.",
  },
  {
    name: "PgraftReplayLag",
    severity: "warning",
    expr: ofCause("replay_lag"),
    after: "5m",
    summary: "Replay lag is at least 16 MB or 10 s, so reads are stale and promotion would be slow",
    advice: "Check the standby for long-running queries, a slow disk, and `pg_is_wal_replay_paused()`.",
  },
  {
    name: "PgraftSlotRetainsWal",
    severity: "warning",
    expr: ofMember("slot"),
    after: "5m",
    summary: "A replication slot is inactive, or retains more than half of max_slot_wal_keep_size",
    advice:
      "Start its standby or consumer before it reaches `max_slot_wal_keep_size` (half of the free disk space by default). Drop your own slots if they are no longer needed.",
  },
  {
    name: "PgraftSlotLost",
    severity: "warning",
    expr: ofMember("slot_lost"),
    after: "5m",
    summary: "WAL required by a replication slot has been removed",
    advice:
      "pgraft recreates its own slots. Drop any other lost slot and reinitialize its consumer. Consider a higher `max_slot_wal_keep_size`.",
  },
  {
    name: "PgraftArchiveBehind",
    severity: "critical",
    expr: ofCluster("backup_upload", "backup_behind"),
    after: "2m",
    summary: "WAL archiving is failing, or its delay exceeds upload_interval by more than a minute",
    advice:
      "`pgraft ctl backup list` shows the reason. Fix the repository before the unarchived WAL exceeds `max_backlog`.",
  },
  {
    name: "PgraftBackupProblem",
    severity: "warning",
    expr: ofCluster(
      "backup_wal_missing",
      "backup_missing",
      "backup_overdue",
      "backup_failed",
      "backup_test_failed",
      "backup_test_overdue",
      "backup_repository",
      "backup_key",
      "backup_damaged",
      "backup_history_damaged",
      "backup_copy_damaged",
      "backup_bad_page",
      "backup_unaudited",
      "backup_claim_lost",
      "backup_unknown_archive",
      "backup_untested",
    ),
    after: "10m",
    summary:
      "A backup or test restore is missing or has failed, or the archive is missing WAL, is corrupted or shares its repository with another cluster",
    advice: "`pgraft ctl backup list` reports the problem and how to fix it.",
  },
  {
    name: "PgraftDiskLow",
    severity: "warning",
    expr: ofMember("disk"),
    after: "5m",
    summary: "A disk has less than 15% of its space or inodes free, or less than max_wal_size",
    advice:
      "Enlarge the disk, or free space. Look for unused slots, a failing `archive_command`, and data that was moved aside. A clone needs disk space for a second data directory.",
  },
  {
    name: "PgraftDiskFull",
    severity: "critical",
    expr:
      'max by (job, node) (pgraft_findings{code="disk",severity="problem"}) or max by (job, instance) (pgraft_disk_full) == 1',
    after: "30s",
    summary: "A disk has less than 5% of its space or inodes free, or is rejecting writes",
    advice:
      "Free space now, and check the other nodes: they hold the same data. Never delete files in `pg_wal` or `raft`.",
  },
  {
    name: "PgraftDiskSlow",
    severity: "warning",
    expr:
      '1 - rate(pgraft_persist_duration_seconds_bucket{le="0.256"}[5m]) / ignoring (le) rate(pgraft_persist_duration_seconds_count[5m]) > 0.1',
    after: "10m",
    summary: "More than 10% of Raft log writes take over 256 ms",
    advice:
      "Each step of a failover waits for such a write. Check the disk, or move the node's directory to a dedicated disk.",
  },
  {
    name: "PgraftNodeOverloaded",
    severity: "warning",
    expr:
      '1 - rate(pgraft_event_loop_delay_seconds_bucket{le="0.1"}[5m]) / ignoring (le) rate(pgraft_event_loop_delay_seconds_count[5m]) > 0.1',
    after: "10m",
    summary: "Event loop delay exceeds 100 ms in more than 10% of samples",
    advice:
      "An overloaded node may be considered down. Check CPU limits and swapping, and let pgraft raise its priority (`nice` in `[node]`).",
  },
  {
    name: "PgraftConnectionsHigh",
    severity: "warning",
    expr: ofMember("connections"),
    after: "5m",
    summary: "At least 80% of PostgreSQL's connections are in use",
    advice: "Reduce client pool sizes, or raise `max_connections` with `pgraft ctl config set`.",
  },
  {
    name: "PgraftCertificateExpiresSoon",
    severity: "warning",
    expr: ofMember("certificate", "certificate_expiry"),
    after: "10m",
    summary: "A certificate expires within 14 days",
    advice: "Replace the files that `pgraft ctl health` reports. The node loads them without a restart.",
  },
  {
    name: "PgraftCertificateExpiring",
    severity: "critical",
    expr: ofMember("certificate_expiry"),
    after: "1m",
    summary: "A certificate expires within a day, or has expired",
    advice:
      "Replace the certificate before restarting anything: only established connections keep working after it expires. If it is already replaced, check the node's log for why the new one was rejected.",
  },
  {
    name: "PgraftTokenExpiresSoon",
    severity: "warning",
    expr: ofCluster("token_expiry"),
    after: "10m",
    summary: "A named token expires within 14 days",
    advice:
      "Replace and then revoke the tokens that `pgraft ctl health` reports. A standalone router terminates its sessions when its token expires.",
  },
  {
    name: "PgraftKeysNearQuota",
    severity: "warning",
    expr: ofCluster("kv_quota"),
    after: "5m",
    summary: "The key-value store uses more than 80% of its quota",
    advice:
      "Delete keys, or raise `kv_quota` with `pgraft ctl config set`. At the quota, key-value writes are rejected.",
  },
  {
    name: "PgraftRestartPending",
    severity: "info",
    expr: ofCluster("restart"),
    after: "1h",
    summary: "Changed parameters require a restart",
    advice: "`pgraft ctl restart --pending` restarts one node at a time, the primary last.",
  },
  {
    name: "PgraftConfigRefused",
    severity: "warning",
    expr: ofMember("config"),
    after: "1m",
    summary: "PostgreSQL rejected the cluster's parameters or pg_hba rules",
    advice:
      "`pgraft ctl config show` gives the reason. Correct the value, or run `pgraft ctl config rollback VERSION`.",
  },
  {
    name: "PgraftRoleHookFailed",
    severity: "warning",
    expr: ofMember("role_hook"),
    after: "30s",
    summary: "The on_role_change program failed",
    advice:
      "See the node's log for the error. pgraft does not retry: repair the program and restart pgraft, which runs it again.",
  },
  {
    name: "PgraftLongMaintenance",
    severity: "info",
    expr: ofMember("maintenance"),
    after: "1h",
    summary: "The node is still in maintenance",
    advice: "Run `pgraft ctl node maintenance NODE off` when maintenance is complete.",
  },
  {
    name: "PgraftRouterDrained",
    severity: "info",
    expr: "pgraft_router_drained == 1",
    after: "1h",
    summary: "The router is drained and is not accepting new sessions",
    advice: "Run `pgraft ctl node router resume` on that node.",
  },
  {
    name: "PgraftRouterSelfTestFailing",
    severity: "warning",
    expr: 'sum without (state) (pgraft_router_self_test{state=~"failing|intermittent"}) == 1 ' +
      "unless on (job) max by (job) (pgraft_cluster_writable) == 0",
    after: "1m",
    summary: "Logins through the router fail, all the time or on and off",
    advice: "`pgraft ctl status` and the router's log quote the error that its clients get.",
  },
  {
    name: "PgraftRouterRefusesClients",
    severity: "warning",
    expr: 'rate(pgraft_router_refused_total{reason!~"bad_startup|startup_timeout|not_allowed"}[2m]) > 0',
    after: "5m",
    summary: "The router is repeatedly rejecting connections",
    advice:
      "Run `pgraft ctl node router status` on that node, and look up the alert's `reason` in `docs/reference/messages.md`.",
  },
  {
    name: "PgraftStandaloneRouterFailing",
    severity: "warning",
    expr: 'max by (job) (pgraft_findings{code=~"standalone_router_failing|standalone_router_intermittent",cause=""})',
    after: "1m",
    summary: "A standalone router cannot reach the primary, or reaches it only intermittently",
    advice: "`pgraft ctl status` names the router, and quotes the error that its clients get.",
  },
  {
    name: "PgraftStandaloneRouterUntested",
    severity: "warning",
    expr: ofCluster("standalone_router_untested"),
    after: "1h",
    summary: "A standalone router is too old to test whether it reaches the primary",
    advice: "Upgrade the routers that `pgraft ctl upgrade --check` lists.",
  },
  {
    name: "PgraftStandaloneRouterCertificate",
    severity: "warning",
    expr: ofCluster("standalone_router_certificate"),
    after: "5m",
    summary: "The certificate of a standalone router expires within 14 days, or has expired",
    advice: "`pgraft ctl status` names the router. Replace its certificate and key; no restart is required.",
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

/** The first three are raised by PgraftNotWritable, PgraftNoLeader and PgraftRouterSelfTestFailing. */
const NAMED_CODES = new Set([
  "not_writable",
  "no_quorum",
  "router_failing",
  ...NAMED_ALERTS.flatMap(({ expr }) => findingCodesOf(expr)),
]);

/** All alerts. A new kind of problem raises the last one, without a rule of its own. */
export const ALERT_RULES: readonly AlertRule[] = [...NAMED_ALERTS, {
  name: "PgraftProblem",
  severity: "warning",
  expr: `max by (job, node, code) (pgraft_findings{code!~"${[...NAMED_CODES].join("|")}",severity="problem",cause=""})`,
  after: "5m",
  summary: "The cluster has a problem that no other alert covers",
  advice: "`pgraft ctl health` shows the cause and how to fix it.",
}];

/** Lists the selectors of pgraft's metrics in a query, with their label matchers. */
export function selectorsOf(expr: string): string[] {
  return expr.match(/\b(?:pgraft|process)_\w+(?:\{[^}]*\})?/g) ?? [];
}
