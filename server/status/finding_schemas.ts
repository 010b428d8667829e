/**
 * The API's description of a health finding: a root cause, and the symptoms that follow from it.
 *
 * Scripts, alert rules, the webhook and the web UI identify a finding by its code, never by its wording, so a code is
 * part of the API. The rules that produce them are in server/health/rules.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../platform/http/contract.ts";
import { described, UINT } from "../platform/http/schemas.ts";

/** The severities of a finding, from highest to lowest. Findings are sorted by their index in this list. */
export const SEVERITIES = ["problem", "warning", "notice"] as const;

/** Any string is accepted at run time, because a newer node may send a code that this version does not know. */
const FINDING_CODE = v.string() as v.GenericSchema<FindingCode>;

const SYMPTOM_SCHEMA = v.object({
  code: FINDING_CODE,
  severity: described(
    v.picklist(SEVERITIES),
    "The cluster is healthy if no finding is a problem. A notice requires no action",
  ),
  is_expected: v.optional(
    described(
      v.boolean(),
      "Set if the finding is part of a bootstrap, join or switchover that is progressing normally",
    ),
  ),
  check: described(v.string(), "The check under which pgraft ctl health doctor lists the finding"),
  member_id: described(v.nullable(UINT), "The ID of the affected node; null for the whole cluster"),
  member: v.nullable(v.string()),
  subject: v.optional(
    described(v.string(), "The affected object if it is not tied to one node, such as a subscription"),
  ),
  since_ms: described(v.number(), "When the condition began or, if unknown, when this node first detected it"),
  title: described(v.string(), 'A short summary that can follow the words "Writable, but"'),
  text: described(v.string(), "The cause and its impact"),
  command: described(v.string(), "A command that fixes or diagnoses the problem. Uppercase words are placeholders"),
});
/** The result of one health rule, before results are grouped by their cause. */
export type SymptomJson = JsonOf<typeof SYMPTOM_SCHEMA>;

/** A symptom that no other explains, such as a full disk, together with the symptoms that it causes. */
export const FINDING_SCHEMA = v.object({
  ...SYMPTOM_SCHEMA.entries,
  consequences: described(
    v.array(SYMPTOM_SCHEMA),
    "Findings caused by this one. The text lists them, and the severity is the highest among them and this finding",
  ),
});
/** Something that is wrong, or worth knowing. The rules are in server/health. */
export type FindingJson = JsonOf<typeof FINDING_SCHEMA>;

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
  | "not_fault_tolerant" // All nodes are healthy, but none may fail.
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
  | "oversized_defaults" // The defaults of a role or database are too large to read.
  // Replication
  | "slot_lost"
  | "slot"
  | "lag"
  | "replay_lag"
  // Access
  | "hba_routers"
  | "hba_router_address"
  | "secret_exposed"
  | "token_expiry"
  | "certificate"
  | "certificate_expiry"
  // Nodes
  | "node_unreachable" // The node's pgraft is unreachable.
  | "rollback_standby" // The node stays on the old major version until the upgrade is finished.
  | "server"
  | "state_unknown"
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
  | "router_failing" // The self-tests of a node's router fail.
  | "router_intermittent" // They fail on and off.
  | "locks"
  | "router_standby_unreachable" // A router's read-only port avoids a standby.
  // Standalone routers
  | "standalone_router_failing"
  | "standalone_router_intermittent"
  | "standalone_router_untested" // Its version sends no result of a self-test.
  | "standalone_router_certificate"
  | "standalone_router_lost" // It has disappeared from all nodes without a goodbye.
  // Operations
  | "router_delay"
  | "backup_job"
  | "no_redundancy"
  | "failover"
  | "lost_writes" // A former primary's disk had lost WAL.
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
  | "unwarmed_database" // A large database lacks pg_prewarm.
  | "untrusted_prewarm" // A database has pg_prewarm outside pg_catalog, or no superuser owns it.
  | "warming_failed"
  | "untuned_memory"
  | "small_machine"
  | "no_tls"
  // Failover risks
  | "slot_sync" // A logical slot is not synchronized to a standby.
  | "slot_failover"
  | "slot_unlimited"
  | "synchronous_commit_lowered" // A role or database lowers synchronous_commit.
  | "sessions_not_movable"
  | "unlogged"
  | "databases_unchecked";

/** What a node sends to the webhook directly, because it cannot write to the Raft log. */
type IsolatedNodeCode = "no_leader" | "raft_disk";

/**
 * Findings about backups. Keep them in step with `pg/backup`. They cannot be imported from there, because the web UI
 * is type-checked with this file, and without the `Deno` namespace.
 */
type BackupCode =
  | "backup_claim_lost"
  | "backup_unknown_archive"
  | "backup_upload"
  | "backup_behind"
  | "backup_unaudited"
  | "backup_history_damaged"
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
