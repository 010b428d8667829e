/**
 * The table of the extension's SQL functions. Many names and result types are those of the original pgraft extension,
 * and must stay compatible, which is why some are aliases. To add a function, add a row here and a handler for its
 * operation in server/sql.
 *
 * shorthand.ts describes the fields of a row and their defaults. Each `doc` is user-visible, as the SQL comment and in
 * the reference. Some refer to the preceding row ("The same..."), so the order of rows matters.
 *
 * @module
 */
import { declareSqlFunction, defineSqlFunctions } from "./shorthand.ts";
import type { SqlFunction } from "./definitions.ts";

/** The timeout of a membership change. */
const MEMBERS_WAIT_MS = 75_000;
const SWITCHOVER_WAIT_MS = 75_000;

const CLUSTER_STATUS_COLUMNS =
  "node_id integer, current_term bigint, leader_id bigint, state text, num_nodes integer, " +
  "messages_processed bigint, heartbeats_sent bigint, elections_triggered bigint";
const LOG_STATS_COLUMNS = "log_size bigint, last_index bigint, commit_index bigint, last_applied bigint, " +
  "replicated bigint, committed bigint, applied bigint, errors bigint";

/**
 * Every function of the extension: the script, the wrappers in `public`, the agent's checks and the reference in
 * `docs/reference/sql.md` are generated from these rows.
 */
export const SQL_FUNCTIONS: readonly SqlFunction[] = [
  ...defineSqlFunctions("Node and members", [
    {
      name: "pgraft_init",
      returns: "boolean",
      access: "admin",
      doc: "Returns true if this node is an active member. Otherwise raises an error that says what the node is " +
        "waiting for. Initialization itself is done by `pgraft init`.",
    },
    {
      name: "pgraft_init",
      takes: "node_id integer, address text, port integer",
      returns: "boolean",
      access: "admin",
      doc: "Like `pgraft_init()`, but raises an error unless the ID and the Raft or " +
        "PostgreSQL address match this node.",
    },
    {
      name: "pgraft_start",
      returns: "boolean",
      access: "admin",
      doc: "Returns true if this node is an active member, and raises an error otherwise.",
    },
    {
      name: "pgraft_stop",
      returns: "boolean",
      access: "admin",
      doc: "Shuts down pgraft on this node after returning, like SIGTERM. Use the service manager to start it again.",
    },
    {
      name: "pgraft_add_node",
      takes: "node_id integer, address text, port integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "Adds the node at the given Raft address. The node must be running with `join` set to a member, in which " +
        "case it also joins automatically. Also returns true for an existing member with that Raft or PostgreSQL " +
        "address.",
    },
    {
      name: "pgraft_add_node",
      takes: "peer text, node_id integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "Adds a node, with its address given as `host:port`.",
    },
    {
      name: "pgraft_remove_node",
      takes: "node_id integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "Removes a node once commits no longer depend on it. Raises an error for an unknown node. Call it on a " +
        "node that stays in the cluster.",
    },
    { name: "pgraft_version", returns: "text", doc: "Returns this node's version, as `pgraft 1.2.3`." },
    { name: "pgraft_get_version", returns: "text", doc: "Returns this node's version, as `pgraft-1.2.3`." },
    {
      name: "pgraft_bootstrap_cluster",
      returns: "boolean",
      access: "admin",
      operation: "pgraft_init",
      doc: "Returns true once the cluster is bootstrapped and this node is an active member. Bootstrap is automatic.",
    },
    {
      name: "pgraft_get_nodes",
      returns: { rows: "node_id integer, address text, port integer, is_leader boolean" },
      doc: "Lists the nodes and their Raft addresses.",
    },
    { name: "pgraft_get_nodes_json", returns: "text", doc: 'JSON: `{"nodes": [{"id", "address", "port"}]}`.' },
    {
      name: "pgraft_get_nodes_v1",
      returns: "text",
      operation: "pgraft_get_nodes_json",
      doc: "Alias for `pgraft_get_nodes_json`.",
    },
    { name: "pgraft_get_nodes_from_raft", returns: "text", doc: 'JSON: `[{"id", "name", "address", "active"}]`.' },
    {
      name: "pgraft_get_node_info",
      returns: { rows: "node_id integer, node_name text, node_ip text, is_primary boolean, cluster_name text" },
      doc: "Describes this node. `is_primary` refers to its PostgreSQL role.",
    },
  ]),
  ...defineSqlFunctions("State", [
    {
      name: "pgraft_get_state",
      returns: "text",
      doc: "Returns this node's Raft role: `leader`, `follower`, `candidate`, or `unknown` if " +
        "it is not an active member.",
    },
    {
      name: "pgraft_get_leader",
      returns: "bigint",
      doc: "Returns the node ID of the Raft leader, or 0 if none is known.",
    },
    {
      name: "pgraft_get_term",
      returns: "bigint",
      doc: "Returns the Raft term, or 0 if this node is not an active member.",
    },
    {
      name: "pgraft_is_leader",
      returns: "boolean",
      doc: "Returns whether this node is the Raft leader, which is not necessarily the primary.",
    },
    { name: "pgraft_get_stats", returns: "text", doc: "JSON: `state`, `term`, `leader_id`, `last_log_index`." },
    {
      name: "pgraft_status",
      returns: {
        rows: "node_id integer, node_name text, state text, waiting_for text, raft_state text, term bigint, " +
          "leader_id bigint, is_leader boolean, has_quorum boolean, num_nodes integer, primary_id integer, " +
          "epoch bigint, postgres_role text, postgres_state text, uptime_seconds bigint",
      },
      doc: "Returns the status of this node.",
    },
    {
      name: "pgraft_get_cluster_status",
      returns: { rows: CLUSTER_STATUS_COLUMNS },
      doc: "Returns the Raft status as seen by this node. Counters reset when pgraft restarts.",
    },
    {
      name: "pgraft_get_cluster_status_v1",
      returns: { rows: "node_count integer, is_leader boolean, leader_id integer, has_quorum boolean" },
      doc: "Returns the node count, the Raft leader, and whether there is a quorum.",
    },
    {
      name: "pgraft_get_worker_state",
      returns: "text",
      doc: "Returns `INITIALIZING` (bootstrapping or joining), `RUNNING`, `STOPPING`, or `ERROR` (removed).",
    },
    {
      name: "pgraft_get_applied_index",
      returns: "bigint",
      doc: "Returns the index of the last Raft log entry applied on this node.",
    },
    {
      name: "pgraft_get_queue_status",
      audit: "none",
      returns: {
        rows: "cmd_position integer, command_type integer, node_id integer, address text, port integer, log_data text",
      },
      access: "admin",
      doc: "Lists changes in progress that were requested through SQL on this node. `command_type`: 1 add node, 2 " +
        "remove node, 3 append to log, 4 put key, 5 delete key, 6 other.",
    },
    {
      name: "pgraft_force_election",
      returns: "boolean",
      access: "admin",
      doc: "Starts a Raft election. Returns true once this node is the leader.",
    },
    { name: "pgraft_test", returns: "boolean", doc: "Returns true if pgraft responds." },
    { name: "pgraft_test_v1", returns: "integer", doc: "Returns 1 if pgraft responds." },
  ]),
  ...defineSqlFunctions("Log", [
    {
      name: "pgraft_append_log",
      audit: "data",
      takes: "data text",
      returns: "boolean",
      access: "admin",
      doc: "Appends `data` to a log that Raft replicates to all nodes. Returns true once the entry is committed.",
    },
    {
      name: "pgraft_read_log",
      takes: "index integer",
      returns: "text",
      doc: "Returns an entry as JSON: `index`, `term`, `data`. The read is linearizable on any node.",
    },
    {
      name: "pgraft_commit_log",
      takes: "index integer",
      returns: "boolean",
      doc: "Waits up to 5 s for the entry to be committed and applied on this node, and returns true.",
    },
    {
      name: "pgraft_get_log",
      returns: "text",
      doc: "Returns this node's `pgraft_append_log` entries as JSON: `last_log_index`, `last_log_term`, " +
        "`commit_index`, `entries`. `entries` contains the latest 100 entries (at most 1 MB), oldest first: " +
        "`index`, `term`, `data` (null unless it is text).",
    },
    {
      name: "pgraft_replicate_entry",
      takes: "entry_data text",
      returns: "boolean",
      access: "admin",
      operation: "pgraft_append_log",
      audit: "data",
      doc: "Alias for `pgraft_append_log`.",
    },
    {
      name: "pgraft_log_append",
      takes: "term bigint, data text",
      returns: "boolean",
      access: "admin",
      doc: "Like `pgraft_append_log`, but raises an error if `term` is not the current Raft term.",
    },
    {
      name: "pgraft_log_commit",
      takes: "index bigint",
      returns: "boolean",
      operation: "pgraft_commit_log",
      doc: "Alias for `pgraft_commit_log`.",
    },
    {
      name: "pgraft_log_apply",
      takes: "index bigint",
      returns: "boolean",
      operation: "pgraft_commit_log",
      doc: "Alias for `pgraft_commit_log`. Committed entries are applied automatically.",
    },
    {
      name: "pgraft_log_get_entry",
      takes: "index bigint",
      returns: "text",
      doc: "Returns an entry as text: index, term, timestamp (always `none`), data, committed, applied.",
    },
    {
      name: "pgraft_log_get_stats",
      returns: { rows: LOG_STATS_COLUMNS },
      doc: "Returns this node's statistics for the log that `pgraft_append_log` writes. " +
        "`replicated`, `committed` and `applied` count entries; `errors` counts failed SQL appends on this node.",
    },
    {
      name: "pgraft_log_get_replication_status",
      returns: { rows: LOG_STATS_COLUMNS },
      operation: "pgraft_log_get_stats",
      doc: "Alias for `pgraft_log_get_stats`.",
    },
    {
      name: "pgraft_log_sync_with_leader",
      returns: "boolean",
      doc: "Returns true once this node has applied everything that was committed before the call.",
    },
  ]),
  ...defineSqlFunctions("Health and metrics", [
    {
      name: "pgraft_get_cluster_health",
      returns: "text",
      doc: "JSON: `overall_status` (`ok`, `warning`, `error`, `critical`), `healthy_nodes`, `total_nodes`, " +
        "`failed_checks`, `warnings_count`, `errors_count`, `last_check`, `last_healthy`, `uptime_seconds`.",
    },
    {
      name: "pgraft_is_cluster_healthy",
      returns: "boolean",
      doc: "Returns whether the health status is `ok` or `warning`, that is, `pgraft ctl health` reports no problem.",
    },
    {
      name: "pgraft_get_performance_metrics",
      returns: "text",
      doc: "JSON: `total_requests`, `successful_requests`, `failed_requests`, `success_rate`, " +
        "`current_connections`, `max_connections`, `heartbeat_count`, `election_count`, " +
        "`log_entries_appended`, `log_entries_committed`, `last_activity`, `uptime_seconds`; of this node, " +
        "since its start or `pgraft_reset_metrics()`.",
    },
    {
      name: "pgraft_get_system_stats",
      returns: "text",
      doc: "JSON: `metrics_initialized`, `total_requests`, `current_connections`, `max_connections`, " +
        "`last_activity`, `uptime_seconds`.",
    },
    {
      name: "pgraft_get_quorum_status",
      returns: "text",
      doc: "JSON: `has_quorum`, `voters`, `required`, `reachable` (as this node sees them), `leader_id`.",
    },
    {
      name: "pgraft_reset_metrics",
      returns: "boolean",
      access: "admin",
      doc: "Resets `pgraft_get_performance_metrics` and `pgraft_get_system_stats`. Does not affect `/metrics`.",
    },
    {
      name: "pgraft_is_healthy",
      returns: "boolean",
      doc: "Returns whether this node is running, knows the Raft leader, and reports no problem.",
    },
    {
      name: "pgraft_get_metrics",
      returns: { rows: "name text, labels text, value double precision" },
      doc: "Returns the samples of `/metrics`, with labels as JSON.",
    },
    {
      name: "pgraft_set_debug",
      takes: "enabled boolean",
      returns: "boolean",
      access: "admin",
      doc: "Enables debug logging on this node until pgraft restarts, or restores the configured log level. " +
        "Returns true once applied.",
    },
    {
      name: "pgraft_get_logs",
      audit: "none",
      returns: { rows: "logged_at timestamptz, level text, source text, message text" },
      access: "admin",
      doc: "Returns the last 1000 lines of this node's pgraft log.",
    },
  ]),
  ...defineSqlFunctions("Key-value store", [
    {
      name: "pgraft_kv_put",
      audit: "data",
      takes: "key text, value text",
      returns: "boolean",
      access: "admin",
      doc: "Sets a key. Returns true once committed, or false if the key is NULL or empty or the value is NULL.",
    },
    {
      name: "pgraft_kv_get",
      takes: "key text",
      returns: "text",
      doc: "Returns the value, or NULL if the key does not exist. The read is linearizable on any node.",
    },
    {
      name: "pgraft_kv_delete",
      audit: "data",
      takes: "key text",
      returns: "boolean",
      access: "admin",
      doc: "Deletes a key. Returns true once committed, if the key existed.",
    },
    { name: "pgraft_kv_exists", takes: "key text", returns: "boolean", doc: "Returns whether the key exists." },
    { name: "pgraft_kv_list_keys", returns: "text", doc: "Returns up to 10,000 keys as JSON, in sorted order." },
    {
      name: "pgraft_kv_get_stats",
      returns: {
        rows: "num_entries integer, total_operations bigint, last_applied_index bigint, puts bigint, " +
          "deletes bigint, gets bigint, active_entries integer, deleted_entries integer",
      },
      doc: "Returns this node's key-value store statistics. Operation counters cover SQL calls on this node since " +
        "startup. Deleted entries are not retained.",
    },
    {
      name: "pgraft_kv_compact",
      returns: "boolean",
      access: "admin",
      doc: "Starts a snapshot so that the Raft log can be truncated, and returns true. Old values are never retained.",
    },
    {
      name: "pgraft_kv_reset",
      returns: "boolean",
      access: "admin",
      doc: "Deletes all keys. Returns true once committed.",
    },
  ]),
  unsupportedFunction({
    name: "pgraft_kv_put_local",
    takes: "key text, value text",
    returns: "boolean",
    instead: "pgraft_kv_put(key, value)",
  }),
  unsupportedFunction({
    name: "pgraft_kv_delete_local",
    takes: "key text",
    returns: "boolean",
    instead: "pgraft_kv_delete(key)",
  }),
  unsupportedFunction({
    name: "pgraft_record_applied_index",
    takes: "index bigint",
    returns: "nothing",
    instead: "pgraft_get_applied_index(), which is maintained automatically",
  }),
  ...defineSqlFunctions("Failover", [
    {
      name: "pgraft_switchover",
      takes: "target integer = NULL",
      returns: { rows: "primary_id integer, epoch bigint" },
      access: "admin",
      waitMs: SWITCHOVER_WAIT_MS,
      doc: "Switches over to the given node, or to the best candidate, and returns once it accepts writes. Sessions " +
        "on the old and the new primary are terminated, including the caller's if it is on either. On another " +
        "standby, the caller is terminated if its snapshot blocks WAL replay. The switchover continues in both cases.",
    },
    {
      name: "pgraft_explain",
      returns: { rows: "node_id integer, code text, explanation text" },
      doc: "Explains the current failover status. `node_id` is NULL in rows about the whole cluster.",
    },
    {
      name: "pgraft_failover_history",
      returns: {
        rows: "epoch bigint, kind text, reason text, detail text, from_id integer, to_id integer, timeline bigint, " +
          "start_lsn text, selection_reason text, writes_stopped_at timestamptz, detected_at timestamptz, " +
          "selected_at timestamptz, promoted_at timestamptz, writable_at timestamptz, downtime_ms bigint",
      },
      doc: "Lists the last 100 primary changes, newest first. Each timestamp comes from the " +
        "clock of the node that recorded it.",
    },
  ]),
];

interface UnsupportedFunction {
  readonly name: string;
  readonly takes: string;
  readonly returns: "boolean" | "nothing";
  /** The alternative, which completes the sentence "Use ...". */
  readonly instead: string;
}

/** A function of the original extension that would bypass Raft. It raises an error that names the alternative. */
function unsupportedFunction({ name, takes, returns, instead }: UnsupportedFunction): SqlFunction {
  const doc = `Not supported (SQLSTATE 0A000). Use \`${instead}\`.`;
  return {
    ...declareSqlFunction("Key-value store", { name, takes, returns, access: "admin", doc }),
    implementation: {
      kind: "refuse",
      why: `${name} is not supported because the change would not be replicated`,
      instead: `Use ${instead}.`,
    },
  };
}
