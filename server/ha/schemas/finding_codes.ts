/**
 * The codes of all health findings. Scripts, alert rules, the webhook and the web UI identify a finding by its code,
 * never by its wording, so a code is part of the API. The rules that produce them are in server/health/rules.
 *
 * @module
 */

/** Identifies a kind of health finding. */
export type FindingCode = StatusCode | DoctorCode | IsolatedNodeCode | BackupCode;

/** Findings that every node evaluates continuously. They determine whether the cluster is healthy. */
type StatusCode =
  // Availability
  | "no_quorum"
  | "not_writable"
  | "primary_connections" // Established connections to the primary work, but new ones fail.
  | "primary_intermittent" // The primary is often unreachable, but never for `failover_timeout`.
  | "degraded" // Commits wait for no standby, although the mode asks for one.
  | "no_candidate" // No standby may be promoted.
  | "unprotected" // All nodes are healthy, but none may fail.
  | "one_zone" // Commits would be lost with the primary's zone.
  | "zones" // Writes may stop if a zone is lost.
  | "site_votes"
  | "site_behind"
  // Resources
  | "disk"
  | "connections"
  | "kv_quota"
  | "cpu"
  // The database
  | "read_only"
  | "wraparound"
  | "archive_command"
  | "subscription"
  | "hidden_warnings"
  // Replication
  | "slot_lost"
  | "slot"
  | "lag"
  | "replay_lag"
  // Access
  | "hba_routers"
  | "secret_exposed"
  | "token_expiry"
  | "certificate"
  | "certificate_expiry"
  // Nodes
  | "node_unreachable" // The node's pgraft is unreachable.
  | "upgrade_kept" // The node stays on the old major version until the upgrade is finished.
  | "server"
  | "unmeasured"
  | "extension"
  | "database_unavailable"
  | "uncopyable_file" // A backup or clone of the node would fail.
  | "collation"
  | "alter_system_disabled"
  | "config"
  | "role_hook"
  | "leaving"
  | "maintenance"
  // Sessions
  | "router_tls"
  | "router_full"
  | "router_hung"
  | "locks"
  // Operations
  | "router_delay"
  | "backup_job"
  | "no_redundancy"
  | "failover"
  | "damage" // A former primary's disk had lost WAL.
  | "job"
  | "upgrade"
  | "upgrade_statistics"
  | "upgrade_files"
  // Cluster settings
  | "asynchronous"
  | "webhook"
  | "paused"
  | "alter_system"
  | "restart";

/** Advice that only `pgraft ctl health doctor` gives. */
type DoctorCode =
  // Hosts
  | "few_voters"
  | "no_spare"
  | "unreachable"
  | "old_pgraft"
  | "unsafe_postgresql"
  | "old_postgresql"
  | "end_of_life"
  | "disk_unknown"
  | "clock"
  | "open_files"
  | "slot_count"
  // pg_hba
  | "hba_trust"
  | "hba_no_clients"
  | "hba_unused"
  | "hba_password"
  // Setup
  | "no_backups"
  | "untuned_memory"
  | "small_machine"
  | "no_tls"
  // Failover risks
  | "slot_copy" // A logical slot is not synchronized to a standby.
  | "slot_failover"
  | "slot_unlimited"
  | "weak_commits" // A role or database lowers synchronous_commit.
  | "sessions_not_movable"
  | "unlogged"
  | "unexamined";

/** What a node sends to the webhook directly, because it cannot write to the Raft log. */
type IsolatedNodeCode = "no_leader" | "raft_disk";

/**
 * Findings about backups. Keep them in step with `pg/backup`. They cannot be imported from there, because the web UI
 * is type-checked with this file, and without the `Deno` namespace.
 */
type BackupCode =
  | "backup_claim_lost"
  | "backup_upload"
  | "backup_behind"
  | "backup_unaudited"
  | "backup_past_damaged"
  | "backup_damaged"
  | "backup_copy_damaged"
  | "backup_wal_missing"
  | "backup_missing"
  | "backup_overdue"
  | "backup_failed"
  | "backup_test_failed"
  | "backup_test_overdue"
  | "backup_untested"
  | "backup_bad_page"
  | "backup_repository"
  | "backup_key";
