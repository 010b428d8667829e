import type { FindingCode } from "../../../../server/ha/schemas/finding_codes.ts";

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
  return `max by (job, node) (pgraft_findings{code="${code}",cause="",severity!="work"})`;
}

function ofCluster(...codes: FindingCode[]): string {
  const selector = `pgraft_findings{code=~"${codes.join("|")}",severity!="work"}`;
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
    summary: "No node knows a primary that takes new clients and commits",
    advice:
      "The first line of `pgraft ctl status` gives the reason. `pgraft ctl failover status` names what a failover waits for.",
  },
  {
    name: "PgraftNoLeader",
    severity: "critical",
    expr: "count by (job) (pgraft_node_info) unless max by (job) (pgraft_has_leader) == 1",
    after: "30s",
    summary: "No node knows a Raft leader, so routers take no writers and nothing fails over",
    advice:
      "Start the missing nodes, or repair the network between them. Only if a majority is lost for good, use the `pgraft recover` command that `pgraft ctl status` names.",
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
    summary: "No scrape job has a name that begins with pgraft, so a dead cluster would raise no alert",
    advice: "Rename the job, or repair its service discovery.",
  },
  {
    name: "PgraftNodeDown",
    severity: "warning",
    expr: 'up{job=~"pgraft.*"} == 0',
    after: "30s",
    summary: "Prometheus cannot scrape the node",
    advice:
      "Read its log, and start it. It rejoins by itself. If the machine is lost, replace it or run `pgraft ctl node remove NODE`.",
  },
  {
    name: "PgraftNodeIsolated",
    severity: "warning",
    expr: "(pgraft_node_info unless on (job, instance) pgraft_has_leader == 1) and on (job) pgraft_is_leader == 1",
    after: "1m",
    summary: "The node runs, but has no contact with the leader",
    advice: "Check its Raft port in both directions. Its log says if it is refused, still joining, or removed.",
  },
  {
    name: "PgraftNodeUnreachable",
    severity: "warning",
    expr: `${ofCause("node_unreachable")} unless on (job) (up == 0 or pgraft_has_leader == 0)`,
    after: "2m",
    summary: "A member does not answer the others, though no node that Prometheus knows is down or isolated",
    advice: "Run the command that `pgraft ctl health` gives. If the job does not scrape that member, add it.",
  },
  {
    name: "PgraftNoSpareNode",
    severity: "warning",
    expr:
      'max by (job) (pgraft_cluster_service{code=~"unprotected|protection_unknown"} and on (job, instance) pgraft_is_leader == 1) == 1',
    after: "2m",
    summary: "One more failure may stop writes, or the evidence against that is missing",
    advice:
      "Bring back the nodes that `pgraft ctl status` shows as missing, and restart no other. A cluster of two needs a witness.",
  },
  {
    name: "PgraftNoFailoverCandidate",
    severity: "critical",
    expr: ofCluster("no_candidate"),
    after: "5m",
    summary: "No streaming standby may replace the primary",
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
      "Bring the standby back. The protection returns when it has caught up. `pgraft ctl replication mode strict` makes commits wait in future.",
  },
  {
    name: "PgraftFailoverPaused",
    severity: "warning",
    expr: ofCluster("paused"),
    after: "30m",
    summary: "Automatic failover is paused",
    advice: "Run `pgraft ctl failover resume` when the work is done.",
  },
  {
    name: "PgraftPrimaryChanged",
    severity: "info",
    expr: "max by (job) (pgraft_postgresql_epoch) > (max by (job) (pgraft_postgresql_epoch offset 10m) > 0)",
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
    advice: "Look for packet loss, slow disks and overloaded machines. On a slow network, raise `election_timeout`.",
  },
  {
    name: "PgraftPostgresNotServing",
    severity: "warning",
    expr: ofCause("server"),
    after: "5m",
    summary: "PostgreSQL is neither an open primary nor a streaming standby, or its agent reports a fault",
    advice:
      "`pgraft ctl status` shows the finding, or the progress of a clone. PostgreSQL's log is `run/server.log` in the node's directory.",
  },
  {
    name: "PgraftReplicationLag",
    severity: "warning",
    expr: ofCause("lag"),
    after: "5m",
    summary: "The standby is 16 MB or 10 s behind, because WAL does not arrive",
    advice:
      "Check its network and disk. If it falls behind by more than `max_slot_wal_keep_size`, it needs the archive or a new clone.",
  },
  {
    name: "PgraftReplayLag",
    severity: "warning",
    expr: ofCause("replay_lag"),
    after: "5m",
    summary: "The standby is 16 MB or 10 s behind in its replay, so it serves old data and takes over slowly",
    advice: "Look on the standby for long queries, a slow disk, and `pg_is_wal_replay_paused()`.",
  },
  {
    name: "PgraftSlotRetainsWal",
    severity: "warning",
    expr: ofMember("slot"),
    after: "5m",
    summary: "A slot is not read, or keeps more than half of the WAL that it may",
    advice:
      "Start its standby or consumer before it reaches `max_slot_wal_keep_size` (half of the free disk space by default). Drop a slot of your own that nobody needs.",
  },
  {
    name: "PgraftSlotLost",
    severity: "warning",
    expr: ofMember("slot_lost"),
    after: "5m",
    summary: "A replication slot has lost WAL that it needs",
    advice:
      "pgraft recreates its own slots. Drop any other, and set its consumer up again. Consider a higher `max_slot_wal_keep_size`.",
  },
  {
    name: "PgraftArchiveBehind",
    severity: "critical",
    expr: ofCluster("backup_upload", "backup_behind"),
    after: "2m",
    summary: "WAL is not archived, or the archive is over a minute later than upload_interval allows",
    advice: "`pgraft ctl backup list` says why. Fix the repository before the unarchived WAL exceeds `max_backlog`.",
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
      "backup_past_damaged",
      "backup_copy_damaged",
      "backup_bad_page",
      "backup_unaudited",
      "backup_claim_lost",
      "backup_untested",
    ),
    after: "10m",
    summary:
      "A backup or test restore is missing or has failed, or the archive has a gap, is damaged or was claimed by another cluster",
    advice: "`pgraft ctl backup list` names the problem and its remedy.",
  },
  {
    name: "PgraftDiskLow",
    severity: "warning",
    expr: ofMember("disk"),
    after: "5m",
    summary: "A disk has less than 15% free, or less than max_wal_size",
    advice:
      "Enlarge it, or free space. Look for unused slots, a failing `archive_command`, and data that was moved aside. A clone needs room for a second copy.",
  },
  {
    name: "PgraftDiskFull",
    severity: "critical",
    expr:
      'max by (job, node) (pgraft_findings{code="disk",severity="problem"}) or max by (job, instance) (pgraft_disk_full) == 1',
    after: "30s",
    summary: "A disk has less than 5% free, or refuses writes",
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
    advice: "Each step of a failover waits for such a write. Check the disk, or give the node's directory its own.",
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
    expr: ofMember("connections"),
    after: "5m",
    summary: "80% of PostgreSQL's connections are in use",
    advice: "Shrink the clients' pools, or raise `max_connections` with `pgraft ctl config set`.",
  },
  {
    name: "PgraftCertificateExpiresSoon",
    severity: "warning",
    expr: ofMember("certificate", "certificate_expiry"),
    after: "10m",
    summary: "A certificate expires within 14 days",
    advice: "Replace the files that `pgraft ctl health` names. The node loads them without a restart.",
  },
  {
    name: "PgraftCertificateExpiring",
    severity: "critical",
    expr: ofMember("certificate_expiry"),
    after: "1m",
    summary: "A certificate expires within a day, or has expired",
    advice:
      "Replace it before you restart anything: only established connections outlast it. If you already did, the node's log says why it refuses the new one.",
  },
  {
    name: "PgraftTokenExpiresSoon",
    severity: "warning",
    expr: ofCluster("token_expiry"),
    after: "10m",
    summary: "A named token expires within 14 days",
    advice:
      "Replace and then revoke the tokens that `pgraft ctl health` names. A standalone router terminates its sessions when its token expires.",
  },
  {
    name: "PgraftKeysNearQuota",
    severity: "warning",
    expr: ofCluster("kv_quota"),
    after: "5m",
    summary: "Keys take more than 80 % of their quota",
    advice: "Delete keys, or raise `kv_quota` with `pgraft ctl config set`. At the quota, writes of keys are refused.",
  },
  {
    name: "PgraftRestartPending",
    severity: "info",
    expr: ofCluster("restart"),
    after: "1h",
    summary: "Changed parameters wait for a restart",
    advice: "`pgraft ctl restart --pending` restarts one node at a time, the primary last.",
  },
  {
    name: "PgraftConfigRefused",
    severity: "warning",
    expr: ofMember("config"),
    after: "1m",
    summary: "PostgreSQL refuses the cluster's parameters or pg_hba rules",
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
      "The node's log has its error. pgraft does not retry: repair the program and restart pgraft, which runs it again.",
  },
  {
    name: "PgraftLongMaintenance",
    severity: "info",
    expr: ofMember("maintenance"),
    after: "1h",
    summary: "The node is still in maintenance",
    advice: "Run `pgraft ctl node maintenance NODE off` when the work is done.",
  },
  {
    name: "PgraftRouterDrained",
    severity: "info",
    expr: "pgraft_router_drained == 1",
    after: "1h",
    summary: "The router takes no new sessions",
    advice: "Run `pgraft ctl node router resume` on that node.",
  },
  {
    name: "PgraftRouterRefusesClients",
    severity: "warning",
    expr: 'rate(pgraft_router_refused_total{reason!~"bad_startup|startup_timeout|not_allowed"}[2m]) > 0',
    after: "5m",
    summary: "The router keeps refusing clients",
    advice:
      "Run `pgraft ctl node router status` on that node, and look the alert's `reason` up in `docs/reference/messages.md`.",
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

/** The first two are raised by PgraftNotWritable and PgraftNoLeader. */
const NAMED_CODES = new Set([
  "not_writable",
  "no_quorum",
  ...NAMED_ALERTS.flatMap(({ expr }) => findingCodesOf(expr)),
]);

/** All alerts. A new kind of problem raises the last one, without a rule of its own. */
export const ALERT_RULES: readonly AlertRule[] = [...NAMED_ALERTS, {
  name: "PgraftProblem",
  severity: "warning",
  expr: `max by (job, node, code) (pgraft_findings{code!~"${[...NAMED_CODES].join("|")}",severity="problem",cause=""})`,
  after: "5m",
  summary: "The cluster has a problem that no other alert names",
  advice: "`pgraft ctl health` gives its cause and its remedy.",
}];

/** Lists the selectors of pgraft's metrics in a query, with their label matchers. */
export function selectorsOf(expr: string): string[] {
  return expr.match(/\b(?:pgraft|process)_\w+(?:\{[^}]*\})?/g) ?? [];
}
