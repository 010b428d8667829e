/**
 * The table of the extension's views. Each gets its rows from one operation of the agent, which server/sql implements.
 * The camel-case columns imitate the output of etcdctl.
 *
 * Each `doc` is user-visible. Some refer to the preceding row ("The same..."), so the order of rows matters.
 *
 * @module
 */
import { parseSqlFields } from "./shorthand.ts";
import type { SqlView } from "./definitions.ts";

/** The short definition of a view. */
interface ViewShorthand {
  /** `pgraft` by default. */
  readonly schema?: "public";
  readonly name: string;
  /** `name type`, separated by commas. Double quotes around a name are dropped: script.ts quotes names itself. */
  readonly columns: string;
  /** The agent's operation; by default the view's name. */
  readonly operation?: string;
  /** `monitor` by default. */
  readonly access?: "admin";
  /** The view's comment and its entry in the reference, as Markdown. */
  readonly doc: string;
}

const VIEWS: readonly ViewShorthand[] = [
  {
    name: "cluster_overview",
    columns: "node_id integer, name text, kind text, role text, state text, raft text, is_leader boolean, " +
      "is_primary boolean, host text, port integer, timeline bigint, lsn text, lag_bytes bigint, " +
      "sync boolean, last_contact_ms bigint, status_message text",
    doc: "One row per node, as in `/v1/cluster`.",
  },
  {
    name: "replication",
    columns:
      "node_id integer, name text, role text, state text, epoch bigint, upstream integer, lsn text, replay_lsn text, " +
      "lag_bytes bigint, sync boolean, streaming boolean",
    doc: "Last reported replication status of each database node.",
  },
  {
    name: "failover_history",
    columns: "epoch bigint, kind text, reason text, detail text, from_id integer, to_id integer, timeline bigint, " +
      "start_lsn text, selection_reason text, writes_stopped_at timestamptz, detected_at timestamptz, " +
      "selected_at timestamptz, promoted_at timestamptz, writable_at timestamptz, downtime_ms bigint",
    operation: "pgraft_failover_history",
    doc: "The same as `pgraft_failover_history()`.",
  },
  {
    name: "settings",
    columns: "name text, setting text, unit text, scope text, change text, file_setting text, state text, " +
      "reason text, description text",
    doc: "Effective value of each `pgraft.*` setting. `SHOW` reports only the value in " +
      "PostgreSQL's configuration files.",
  },
  {
    name: "cluster_formation",
    columns: "cluster_name text, cluster_id text, state text, waiting_for text, num_nodes integer, voters integer, " +
      "reachable_nodes integer, has_quorum boolean",
    doc: "This node's membership state (`bootstrapping`, `joining`, `running`, `removed`), what it is waiting " +
      "for, and the quorum status.",
  },
  {
    name: "election_activity",
    columns: "node_id integer, state text, leader_id bigint, current_term bigint, elections_triggered bigint, " +
      "heartbeats_sent bigint, heartbeat_interval_ms integer, election_timeout_ms integer",
    doc: "Raft election statistics of this node since pgraft started.",
  },
  {
    name: "network_status",
    columns: "node_id integer, name text, address text, is_reachable boolean, sending boolean, receiving boolean, " +
      "rtt_ms double precision, messages_received bigint, messages_queued bigint, messages_dropped bigint",
    doc: "Connections to the other nodes: stream status in each direction, last round-trip time, and message " +
      "counts since pgraft started.",
  },
  {
    name: "health_status",
    columns: "overall_status text, healthy_nodes integer, total_nodes integer, failed_checks bigint, warnings text, " +
      "errors text, last_check timestamptz, last_healthy timestamptz",
    doc: "`pgraft_get_cluster_health()` as a row, with warning and error messages.",
  },
  {
    name: "cluster_events",
    columns: "id bigint, event_type text, node_id integer, details text, timestamp timestamptz",
    doc: "The last 100 primary changes, newest first. `id` is the epoch, and `node_id` is the new primary.",
  },
  {
    name: "kv",
    columns: "key text, value text, version bigint, created_at timestamptz, updated_at timestamptz",
    doc: "Up to 10,000 keys from this node's key-value store, in sorted order. Timestamps come from the node that " +
      "received the write, and are NULL if not recorded.",
  },
  {
    name: "log_index_mapping",
    access: "admin",
    columns: "raft_index bigint, operation_type text, target_table text, operation_data jsonb, applied_at timestamptz",
    doc: "Exists for compatibility. Always empty, because SQL changes are replicated through WAL, not Raft.",
  },
  {
    name: "applied_entries",
    columns: "raft_index bigint, raft_term bigint, entry_type integer, applied_at timestamptz",
    doc: "Always empty, like `log_index_mapping`.",
  },
  {
    name: "member_list",
    columns: '"memberID" text, "peerURLs" text, "clientURLs" text, status text',
    doc: "`status` is `leader`, `follower` or `unavailable`.",
  },
  {
    name: "member_list_legacy",
    columns: '"memberID" text, "peerURLs" text, "clientURLs" text, status text',
    operation: "member_list",
    doc: "Alias for `member_list`.",
  },
  {
    name: "member_details",
    columns: '"ID" text, "Name" text, "PeerURLs" text, "ClientURLs" text, "IsLeader" boolean, "IsLearner" boolean',
    doc: "Raft members, with etcd's column names.",
  },
  {
    name: "cluster_info",
    columns: '"clusterID" text, "memberCount" integer, leader bigint, "raftTerm" bigint, "raftIndex" bigint, ' +
      '"raftAppliedIndex" bigint',
    doc: "Cluster summary. `raftIndex` is the commit index.",
  },
  {
    name: "cluster_health",
    columns: 'member text, "isLeader" boolean, "isLearner" boolean, health boolean',
    doc: "Whether each node is reachable.",
  },
  {
    name: "endpoint_status",
    columns: 'endpoint text, "isLeader" boolean, "raftTerm" bigint, "raftIndex" bigint, ' +
      '"raftAppliedIndex" bigint, "dbSize" bigint, leader bigint, "leaderIndex" bigint, uptime bigint',
    doc: "Raft status of this node. `dbSize` is the Raft log size in bytes, `uptime` is in seconds, and " +
      "`leaderIndex` is the commit index.",
  },
  {
    name: "endpoint_health",
    columns: "endpoint text, health boolean, took text",
    doc: "Whether this node can commit, tested with a linearizable read.",
  },
  {
    name: "endpoint_hashkv",
    columns: "endpoint text, hash bigint, hash_revision bigint",
    doc: "Checksum of this node's key-value store, computed by a full scan. Nodes at the same " +
      "revision must have the same hash.",
  },
  {
    name: "kv_status",
    columns: "key text, value text, version bigint, create_revision bigint, mod_revision bigint",
    doc: "Up to 10,000 keys from this node's key-value store, in sorted order.",
  },
  {
    name: "watch_status",
    columns: "watcher_id bigint, is_active boolean, watch_count bigint, watch_pending bigint",
    doc: "HTTP key watchers on this node, with the number of revisions delivered and pending.",
  },
  {
    name: "auth_status",
    columns: "enabled boolean, revision bigint",
    doc: "Whether this node's HTTP API has an admin token.",
  },
  {
    name: "alarm_list",
    columns: 'alarm text, "memberID" text',
    doc: "`NOSPACE` while this node's disk is full.",
  },
  {
    name: "snapshot_status",
    columns: "hash bigint, revision bigint, total_key bigint, total_size bigint, version text",
    doc: "Checksum, revision, key count and size in bytes of this node's key-value store, and the pgraft version.",
  },
  {
    schema: "public",
    name: "pgraft_cluster_state",
    columns: "leader_id bigint, current_term bigint, state text, num_nodes integer, messages_processed bigint, " +
      "heartbeats_sent bigint, elections_triggered bigint, node_id integer, address text, port integer, " +
      "worker_status text, initialized boolean, is_leader boolean",
    doc: "Raft status of this node.",
  },
  {
    schema: "public",
    name: "pgraft_cluster_overview",
    columns: "worker_state text, leader_id bigint, current_term bigint, state text, is_leader boolean, " +
      "num_nodes integer, messages_processed bigint",
    doc: "Short form of `pgraft_cluster_state`.",
  },
  {
    schema: "public",
    name: "pgraft_nodes",
    columns: "node_id integer, address text, port integer, is_leader boolean, current_term bigint, state text",
    doc: "One row per node. `state` is `leader`, `follower`, `learner` or `unavailable`.",
  },
  {
    schema: "public",
    name: "pgraft_worker_status",
    columns: "worker_state text, is_running boolean",
    doc: "State of the pgraft process on this node.",
  },
  {
    schema: "public",
    name: "pgraft_log_status",
    columns: "node_id integer, log_size integer, last_index integer, commit_index integer, last_applied integer, " +
      "replicated boolean, committed boolean, applied boolean, errors integer",
    doc: "Status of the log that `pgraft_append_log` writes. `replicated` and `committed` are true if this node's " +
      "entire Raft log is committed, and `applied` if it is applied.",
  },
  {
    schema: "public",
    name: "pgraft_kv_status",
    columns: "num_entries integer, active_entries integer, deleted_entries integer, total_operations bigint, " +
      "puts bigint, gets bigint, deletes bigint, last_applied_index bigint, status text",
    doc: "Key-value store statistics. `status` is `EMPTY` or `HEALTHY`; compaction is never required.",
  },
];

/** All views, in the order of the reference. */
export const SQL_VIEWS: readonly SqlView[] = VIEWS.map((row) => ({
  schema: row.schema ?? "pgraft",
  name: row.name,
  columns: parseSqlFields(row.columns).map((field) => ({ ...field, name: field.name.replaceAll('"', "") })),
  operation: row.operation ?? row.name,
  access: row.access ?? "monitor",
  doc: row.doc,
}));
