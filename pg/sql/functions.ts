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
      doc: "True once this node is a member that takes part; else an error that says what it waits for. `pgraft " +
        "serve` is what makes it one.",
    },
    {
      name: "pgraft_init",
      takes: "node_id integer, address text, port integer",
      returns: "boolean",
      access: "admin",
      doc: "The same, and an error unless this is that node, by its number and its Raft or PostgreSQL address.",
    },
    {
      name: "pgraft_start",
      returns: "boolean",
      access: "admin",
      doc: "True when this node takes part; else an error.",
    },
    {
      name: "pgraft_stop",
      returns: "boolean",
      access: "admin",
      doc: "Stops this node's agent in order, right after the answer, as SIGTERM does. What starts it again is " +
        "its service, not SQL.",
    },
    {
      name: "pgraft_add_node",
      takes: "node_id integer, address text, port integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "Lets the node at that Raft address in. It must run, with `join` naming a member; it then comes in by " +
        "itself too. True also for a member at its own Raft or PostgreSQL address.",
    },
    {
      name: "pgraft_add_node",
      takes: "peer text, node_id integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "The same with `host:port`.",
    },
    {
      name: "pgraft_remove_node",
      takes: "node_id integer",
      returns: "boolean",
      access: "admin",
      waitMs: MEMBERS_WAIT_MS,
      doc: "Removes a member, after no commit counts on it any more. An unknown one is an error. Call it on a " +
        "node that stays.",
    },
    { name: "pgraft_version", returns: "text", doc: "The version of this node's agent, `pgraft 1.2.3`." },
    { name: "pgraft_get_version", returns: "text", doc: "The same in another form, `pgraft-1.2.3`." },
    {
      name: "pgraft_bootstrap_cluster",
      returns: "boolean",
      access: "admin",
      operation: "pgraft_init",
      doc: "True once the cluster is bootstrapped and this node takes part. The nodes bootstrap it by themselves.",
    },
    {
      name: "pgraft_get_nodes",
      returns: { rows: "node_id integer, address text, port integer, is_leader boolean" },
      doc: "The members, with where Raft reaches them.",
    },
    { name: "pgraft_get_nodes_json", returns: "text", doc: 'JSON: `{"nodes": [{"id", "address", "port"}]}`.' },
    {
      name: "pgraft_get_nodes_v1",
      returns: "text",
      operation: "pgraft_get_nodes_json",
      doc: "Another name of it.",
    },
    { name: "pgraft_get_nodes_from_raft", returns: "text", doc: 'JSON: `[{"id", "name", "address", "active"}]`.' },
    {
      name: "pgraft_get_node_info",
      returns: { rows: "node_id integer, node_name text, node_ip text, is_primary boolean, cluster_name text" },
      doc: "This node; `is_primary` is PostgreSQL's.",
    },
  ]),
  ...defineSqlFunctions("State", [
    {
      name: "pgraft_get_state",
      returns: "text",
      doc:
        "This node's role in the Raft group: `leader`, `follower`, `candidate`, or `unknown` while it takes no part.",
    },
    {
      name: "pgraft_get_leader",
      returns: "bigint",
      doc: "The number of the Raft leader that this node knows, 0 for none.",
    },
    { name: "pgraft_get_term", returns: "bigint", doc: "The Raft term, 0 while this node takes no part." },
    {
      name: "pgraft_is_leader",
      returns: "boolean",
      doc: "Whether this node is the Raft leader. That may be another node than PostgreSQL's primary.",
    },
    { name: "pgraft_get_stats", returns: "text", doc: "JSON: `state`, `term`, `leader_id`, `last_log_index`." },
    {
      name: "pgraft_status",
      returns: {
        rows: "node_id integer, node_name text, state text, waiting_for text, raft_state text, term bigint, " +
          "leader_id bigint, is_leader boolean, has_quorum boolean, num_nodes integer, primary_id integer, " +
          "epoch bigint, postgres_role text, postgres_state text, uptime_seconds bigint",
      },
      doc: "This node in one row.",
    },
    {
      name: "pgraft_get_cluster_status",
      returns: { rows: CLUSTER_STATUS_COLUMNS },
      doc: "The group as this node sees it; the counts are since its start.",
    },
    {
      name: "pgraft_get_cluster_status_v1",
      returns: { rows: "node_count integer, is_leader boolean, leader_id integer, has_quorum boolean" },
      doc: "The same in the first form.",
    },
    {
      name: "pgraft_get_worker_state",
      returns: "text",
      doc: "`INITIALIZING` while the node bootstraps or joins, `RUNNING`, `STOPPING`, or `ERROR` once it was removed.",
    },
    {
      name: "pgraft_get_applied_index",
      returns: "bigint",
      doc: "The last entry of the Raft log that this node has applied.",
    },
    {
      name: "pgraft_get_queue_status",
      audit: "none",
      returns: {
        rows: "cmd_position integer, command_type integer, node_id integer, address text, port integer, log_data text",
      },
      access: "admin",
      doc: "Changes that came by SQL to this node and are under way. `command_type`: 1 add, 2 remove a member, 3 " +
        "log, 4 put, 5 delete a key, 6 other.",
    },
    {
      name: "pgraft_force_election",
      returns: "boolean",
      access: "admin",
      doc: "Has this node stand for leadership; true once it leads.",
    },
    { name: "pgraft_test", returns: "boolean", doc: "True when the agent answers." },
    { name: "pgraft_test_v1", returns: "integer", doc: "1 when the agent answers." },
  ]),
  ...defineSqlFunctions("Log", [
    {
      name: "pgraft_append_log",
      audit: "data",
      takes: "data text",
      returns: "boolean",
      access: "admin",
      doc: "Appends an entry; true once it is committed.",
    },
    {
      name: "pgraft_read_log",
      takes: "index integer",
      returns: "text",
      doc: "JSON of an entry: `index`, `term`, `data`. Sees everything that was acknowledged before, on any node.",
    },
    {
      name: "pgraft_commit_log",
      takes: "index integer",
      returns: "boolean",
      doc: "True once that entry is committed and applied here; waits up to 5 s for it.",
    },
    {
      name: "pgraft_get_log",
      returns: "text",
      doc: "JSON: `last_log_index`, `last_log_term`, `commit_index` and `entries` of your log, as this node has " +
        "it. `entries` has the newest 100, or as many as fit into 1 MB, oldest first: `index`, `term`, `data` " +
        "(null unless it is text).",
    },
    {
      name: "pgraft_replicate_entry",
      takes: "entry_data text",
      returns: "boolean",
      access: "admin",
      operation: "pgraft_append_log",
      audit: "data",
      doc: "The same as `pgraft_append_log`.",
    },
    {
      name: "pgraft_log_append",
      takes: "term bigint, data text",
      returns: "boolean",
      access: "admin",
      doc: "Appends an entry, and refuses when the term is another than the present one.",
    },
    {
      name: "pgraft_log_commit",
      takes: "index bigint",
      returns: "boolean",
      operation: "pgraft_commit_log",
      doc: "The same as `pgraft_commit_log`.",
    },
    {
      name: "pgraft_log_apply",
      takes: "index bigint",
      returns: "boolean",
      operation: "pgraft_commit_log",
      doc: "The same: what is committed here is applied.",
    },
    {
      name: "pgraft_log_get_entry",
      takes: "index bigint",
      returns: "text",
      doc: "An entry in words: index, term, timestamp (the log keeps none), data, committed, applied.",
    },
    {
      name: "pgraft_log_get_stats",
      returns: { rows: LOG_STATS_COLUMNS },
      doc: "The log of entries as this node has it. `replicated`, `committed` and `applied` count entries; " +
        "`errors` counts appends by SQL that failed here.",
    },
    {
      name: "pgraft_log_get_replication_status",
      returns: { rows: LOG_STATS_COLUMNS },
      operation: "pgraft_log_get_stats",
      doc: "The same.",
    },
    {
      name: "pgraft_log_sync_with_leader",
      returns: "boolean",
      doc: "True once this node has applied everything that was committed before the call.",
    },
  ]),
  ...defineSqlFunctions("Health and measurements", [
    {
      name: "pgraft_get_cluster_health",
      returns: "text",
      doc: "JSON: `overall_status` (`ok`, `warning`, `error`, `critical`), `healthy_nodes`, `total_nodes`, " +
        "`failed_checks`, `warnings_count`, `errors_count`, `last_check`, `last_healthy`, `uptime_seconds`.",
    },
    {
      name: "pgraft_is_cluster_healthy",
      returns: "boolean",
      doc: "Whether no finding is a problem, as in `pgraft ctl health`: the status is `ok` or `warning`.",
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
      doc: "Has the two functions above count from now on. `/metrics` counts on.",
    },
    {
      name: "pgraft_is_healthy",
      returns: "boolean",
      doc: "Whether this node runs, knows a leader and has no trouble.",
    },
    {
      name: "pgraft_get_metrics",
      returns: { rows: "name text, labels text, value double precision" },
      doc: "What `/metrics` says; labels as JSON.",
    },
    {
      name: "pgraft_set_debug",
      takes: "enabled boolean",
      returns: "boolean",
      access: "admin",
      doc:
        "Has this node's agent log debug events, or go back to its log level; true once it does. Ends with the agent.",
    },
    {
      name: "pgraft_get_logs",
      audit: "none",
      returns: { rows: "logged_at timestamptz, level text, source text, message text" },
      access: "admin",
      doc: "The last 1000 lines that this node's agent has logged.",
    },
  ]),
  ...defineSqlFunctions("Key-value store", [
    {
      name: "pgraft_kv_put",
      audit: "data",
      takes: "key text, value text",
      returns: "boolean",
      access: "admin",
      doc:
        "Sets a key; true once it is committed. False for a key that is NULL or empty, and for a value that is NULL.",
    },
    {
      name: "pgraft_kv_get",
      takes: "key text",
      returns: "text",
      doc: "The value, NULL when there is none. Sees everything that was acknowledged before, on any node.",
    },
    {
      name: "pgraft_kv_delete",
      audit: "data",
      takes: "key text",
      returns: "boolean",
      access: "admin",
      doc: "Deletes a key; true when there was one and that is committed.",
    },
    { name: "pgraft_kv_exists", takes: "key text", returns: "boolean", doc: "Whether there is such a key." },
    { name: "pgraft_kv_list_keys", returns: "text", doc: "JSON: the keys in order, 10 000 at most." },
    {
      name: "pgraft_kv_get_stats",
      returns: {
        rows: "num_entries integer, total_operations bigint, last_applied_index bigint, puts bigint, " +
          "deletes bigint, gets bigint, active_entries integer, deleted_entries integer",
      },
      doc: "The store as this node has it; operations are those by SQL on this node since its start. No deleted " +
        "entry is kept.",
    },
    {
      name: "pgraft_kv_compact",
      returns: "boolean",
      access: "admin",
      doc: "Takes a snapshot, which lets the log go before it; true once it has begun. Old values are never kept.",
    },
    {
      name: "pgraft_kv_reset",
      returns: "boolean",
      access: "admin",
      doc: "Deletes all keys; true once that is committed.",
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
    instead: "pgraft_get_applied_index(), which every node keeps itself",
  }),
  ...defineSqlFunctions("PostgreSQL's failover", [
    {
      name: "pgraft_switchover",
      takes: "target integer = NULL",
      returns: { rows: "primary_id integer, epoch bigint" },
      access: "admin",
      waitMs: SWITCHOVER_WAIT_MS,
      doc: "Changes the primary, to a node or to the best one; answers once it is open. The sessions of both end, " +
        "the caller's too if it is on either.",
    },
    {
      name: "pgraft_explain",
      returns: { rows: "member integer, code text, explanation text" },
      doc: "Why things are as they are; `member` is NULL for what is about the cluster.",
    },
    {
      name: "pgraft_failover_history",
      returns: {
        rows: "epoch bigint, kind text, reason text, detail text, from_id integer, to_id integer, timeline bigint, " +
          "start_lsn text, why text, lost_at timestamptz, detected_at timestamptz, granted_at timestamptz, " +
          "promoted_at timestamptz, opened_at timestamptz, gap_ms bigint",
      },
      doc: "The last 100 changes of primary, newest first; times by the clock of whoever proposed the step.",
    },
  ]),
  removedFunction("pgraft_execute", "sql text, kind text = 'custom'"),
  removedFunction("pgraft_execute_result", "operation bigint"),
];

/** A function that no longer exists, and raises an error that names the alternative. */
function removedFunction(name: string, takes: string): SqlFunction {
  const instead = "Run the statements on the primary; PostgreSQL replicates them.";
  return {
    ...declareSqlFunction("Removed", { name, takes, returns: "bigint", access: "admin", doc: instead }),
    implementation: { kind: "refuse", why: `${name} was removed`, instead },
  };
}

interface UnsupportedFunction {
  readonly name: string;
  readonly takes: string;
  readonly returns: "boolean" | "nothing";
  /** The alternative, which completes the sentence "Use ...". */
  readonly instead: string;
}

/** A function of the original extension that would bypass Raft. It raises an error that names the alternative. */
function unsupportedFunction({ name, takes, returns, instead }: UnsupportedFunction): SqlFunction {
  const doc = `Refused (0A000): use \`${instead}\`.`;
  return {
    ...declareSqlFunction("Key-value store", { name, takes, returns, access: "admin", doc }),
    implementation: {
      kind: "refuse",
      why: `${name} would change one node without the others, and is not done`,
      instead: `Use ${instead}.`,
    },
  };
}
