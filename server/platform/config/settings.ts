/**
 * The table of settings, {@linkcode CONFIG_SECTIONS}. It is the only list of them: the type `NodeConfig`, the flags,
 * the environment variables, the help and the reference are all derived from it. The three largest sections are in
 * `sections/`.
 *
 * `SettingDefinition` documents the fields of an entry. Most aliases are the names that pgraft's predecessors used (the
 * daemon ramd and the legacy extension). A `derived` default is only described here: derived_defaults.ts computes it.
 * Constraints between settings belong in cross_checks.ts.
 *
 * @module
 */
import { addressFromUrl, membersFromPeers, modeFromBoolean } from "./sections/alias_rewrites.ts";
import { BACKUP_SETTINGS } from "./sections/backup.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import { ROUTER_SETTINGS } from "./sections/router.ts";
import {
  ADDRESS_TYPE,
  BOOLEAN_TYPE,
  byteSizeType,
  defineSetting,
  durationType,
  enumSettingType,
  HOSTS_TYPE,
  integerType,
  MEMBER_ID_RANGE,
  MEMBERS_TYPE,
  NAME_TYPE,
  NICE_RANGE,
  optionalType,
  PATH_TYPE,
  PEERS_TYPE,
  USER_TYPE,
  WEB_UI_URL_TYPE,
} from "./sections/value_types.ts";

const KB = 1024;
const MB = 1024 * KB;
const MINUTE_MS = 60_000;

/** `[node]`: this node's identity. */
export const NODE_SETTINGS = {
  id: defineSetting({
    key: "id",
    type: integerType(MEMBER_ID_RANGE),
    help: "The ID of this node, unique in the cluster and permanent",
    aliases: ["node_id", "raft_node_id", "pgraft.node_id"],
  }),
  name: defineSetting({
    key: "name",
    type: NAME_TYPE,
    derived: "node and node.id",
    help: "The name of this node in lists and logs",
    aliases: ["node_name", "pgraft.node_name", "pgraft.name"],
  }),
  zone: defineSetting({
    key: "zone",
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help: "The data centre or availability zone in which this node runs",
  }),
  site: defineSetting({
    key: "site",
    type: optionalType(NAME_TYPE, "main"),
    default: "",
    help: "The region in which this node runs, fixed when it joins; only the primary's site votes and confirms commits",
  }),
  dataDir: defineSetting({
    key: "data_dir",
    type: PATH_TYPE,
    default: "/var/lib/pgraft",
    help: "The directory of the Raft log and of everything else that pgraft keeps",
    aliases: ["cluster.data_dir", "raft_data_dir", "pgraft.data_dir"],
  }),
  nice: defineSetting({
    key: "nice",
    type: integerType(NICE_RANGE),
    default: "-19",
    help: "The nice(1) value of pgraft, if it is permitted to set it; PostgreSQL does not inherit it",
  }),
};

/** `[cluster]`: the cluster that this node bootstraps or joins. */
export const CLUSTER_SETTINGS = {
  name: defineSetting({
    key: "name",
    type: NAME_TYPE,
    default: "pgraft_cluster",
    help: "The name of the cluster, the same on all of its nodes",
    aliases: [
      "cluster_name",
      "cluster_id",
      "raft_cluster_id",
      "pgraft.cluster_name",
      "pgraft.cluster_id",
      "pgraft.initial_cluster_token",
    ],
  }),
  members: defineSetting({
    key: "members",
    type: MEMBERS_TYPE,
    default: "",
    help: "The members that found the cluster, this node among them, the same on all of them",
    aliases: [
      "raft_peer_addresses",
      "node_endpoints",
      "pgraft.peers",
      "pgraft.cluster_addresses",
      "pgraft.initial_cluster",
    ].map((name) => ({ name, rewrite: membersFromPeers })),
  }),
  join: defineSetting({
    key: "join",
    type: PEERS_TYPE,
    default: "",
    help: "Peers of a running cluster that this node joins, in place of members",
  }),
  adopt: defineSetting({
    key: "adopt",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether bootstrap adopts a member's existing database; the same on all initial members",
  }),
  bootstrapFile: defineSetting({
    key: "bootstrap_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    help: "A file without which this node does not bootstrap a cluster alone; it deletes the file afterwards",
  }),
  secretFile: defineSetting({
    key: "secret_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "/etc/pgraft/secret",
    defaultIfExists: true,
    isSecretPath: true,
    help:
      "The file with the secret that nodes need to join, the same on all of them; a node that bootstraps alone creates one in data_dir",
  }),
  synchronousMode: defineSetting({
    key: "synchronous_mode",
    type: enumSettingType(["quorum", "strict", "off"]),
    default: "quorum",
    help: "How standbys must confirm a commit; used at bootstrap only, after which the replicated value applies",
    aliases: [{ name: "synchronous_replication", rewrite: modeFromBoolean }],
  }),
  maximumLagBytes: defineSetting({
    key: "maximum_lag_on_failover",
    type: byteSizeType({ min: 0, max: 1024 * 1024 * MB }),
    default: "1MB",
    help:
      "How much WAL failover --allow-data-loss may lose with synchronous_mode = off; used at bootstrap only, after which the replicated value applies",
  }),
  failoverTimeoutMs: defineSetting({
    key: "failover_timeout",
    type: durationType({ min: 1000, max: 600_000 }, "s"),
    default: "10s",
    help:
      "How long the primary must be continuously unreachable, hung or failing before a failover starts; used at bootstrap only, after which the replicated value applies",
    aliases: [{ name: "failover_timeout_ms", rewrite: (text) => /^\d+$/.test(text) ? `${text}ms` : text }],
  }),
  survive: defineSetting({
    key: "survive",
    type: enumSettingType(["node", "zone"]),
    default: "node",
    help:
      "With zone, every commit waits for a second zone; used at bootstrap only, after which the replicated value applies",
  }),
  preferredZone: defineSetting({
    key: "preferred_zone",
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help:
      "The zone that gets the primary back by a switchover; used at bootstrap only, after which the replicated value applies",
  }),
  kvQuotaBytes: defineSetting({
    key: "kv_quota",
    type: byteSizeType({ min: MB, max: 1024 * MB }),
    default: "64MB",
    help:
      "How much memory keys may take, and how much of the replicated log is kept; used at bootstrap only, after which the replicated value applies",
  }),
};

/** The `[cluster]` settings that live in the replicated configuration. The file only sets their initial values. */
export const CLUSTER_PROPERTIES = [
  "synchronousMode",
  "maximumLagBytes",
  "failoverTimeoutMs",
  "kvQuotaBytes",
  "survive",
  "preferredZone",
] as const;

/** Their keys, as `ctl config set` accepts them. */
export const CLUSTER_SETTING_NAMES: readonly string[] = CLUSTER_PROPERTIES.map((property) =>
  CLUSTER_SETTINGS[property].key
);

/** `[raft]`: consensus between the nodes. */
export const RAFT_SETTINGS = {
  listen: defineSetting({
    key: "listen",
    type: ADDRESS_TYPE,
    default: "0.0.0.0:7400",
    help: "Where this node listens for its peers",
    aliases: ["raft.listen_addr", { name: "pgraft.listen_peer_urls", rewrite: addressFromUrl }],
    parts: { host: ["raft_bind_address", "pgraft.listen_address"], port: ["raft_port", "rale_port", "pgraft_port"] },
  }),
  advertise: defineSetting({
    key: "advertise",
    type: ADDRESS_TYPE,
    derived: "this node's address in cluster.members, else raft.listen",
    help: "Where peers reach this node",
    aliases: [{ name: "pgraft.initial_advertise_peer_urls", rewrite: addressFromUrl }],
    parts: { host: ["hostname", "pgraft.address", "pgraft.node_ip"], port: ["pgraft.port"] },
  }),
  heartbeatIntervalMs: defineSetting({
    key: "heartbeat_interval",
    isShared: true,
    type: durationType({ min: 10, max: MINUTE_MS }, "ms"),
    default: "100ms",
    help: "The interval between the leader's heartbeats",
    aliases: ["heartbeat_interval", "heartbeat_interval_ms", "raft_heartbeat_interval", "pgraft.heartbeat_interval"],
  }),
  electionTimeoutMs: defineSetting({
    key: "election_timeout",
    isShared: true,
    type: durationType({ min: 100, max: 5 * MINUTE_MS }, "ms"),
    default: "1s",
    help: "How long a leader may be silent before another is elected, at least 3 heartbeats",
    aliases: ["election_timeout", "election_timeout_ms", "raft_election_timeout", "pgraft.election_timeout"],
  }),
  snapshotDistance: defineSetting({
    key: "snapshot_distance",
    isShared: true,
    type: integerType({ min: 100, max: 100_000_000 }),
    default: "10000",
    help: "The fewest entries between two snapshots of the replicated state, unless they exceed 16 MB",
    aliases: [
      "snapshot_distance",
      "raft.snapshot_threshold",
      "pgraft.snapshot_threshold",
      "pgraft.snapshot_count",
      "snapshot_count",
    ],
  }),
  batchSize: defineSetting({
    key: "batch_size",
    isShared: true,
    type: integerType({ min: 1, max: 10_000 }),
    default: "4096",
    help: "The most entries that a leader sends in one message",
    aliases: ["pgraft.batch_size"],
  }),
  maxEntrySizeBytes: defineSetting({
    key: "max_entry_size",
    type: byteSizeType({ min: KB, max: 64 * MB }),
    default: "1MB",
    help: "The largest entry that the replicated log takes",
    aliases: ["max_entry_size", "max_request_bytes", "pgraft.max_request_bytes"],
  }),
  autoTls: defineSetting({
    key: "auto_tls",
    type: BOOLEAN_TYPE,
    derived: "true unless raft.advertise is on loopback",
    help: "Whether a node without tls_cert makes its own, with an authority that follows from the cluster's secret",
  }),
  tlsCert: defineSetting({
    key: "tls_cert",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    help: "The certificate chain for mutual TLS with peers, PEM; all peer traffic then uses TLS",
    aliases: ["peer_cert_file", "pgraft.peer_cert_file"],
  }),
  tlsKey: defineSetting({
    key: "tls_key",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    isSecretPath: true,
    help: "The private key of that certificate, PEM, without a passphrase",
    aliases: ["peer_key_file", "pgraft.peer_key_file"],
  }),
  tlsCa: defineSetting({
    key: "tls_ca",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    help: "The authorities that sign the certificates of all members, PEM",
    aliases: ["peer_trusted_ca_file", "pgraft.peer_trusted_ca_file"],
  }),
  tlsCaKey: defineSetting({
    key: "tls_ca_key",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "The P-256 key of an authority in tls_ca, PEM; the node then issues and renews tls_cert itself",
  }),
  tlsNames: defineSetting({
    key: "tls_names",
    type: HOSTS_TYPE,
    default: "",
    help:
      "Further names and addresses for the certificate that the node issues, such as one that clients use for all nodes",
  }),
};

/** `[api]`: the HTTP interface of this node. */
export const API_SETTINGS = {
  listen: defineSetting({
    key: "listen",
    type: ADDRESS_TYPE,
    default: "127.0.0.1:8008",
    help: "Where this node answers HTTP",
    aliases: [{ name: "pgraft.listen_client_urls", rewrite: addressFromUrl }],
    parts: { host: ["http_bind_address"], port: ["http_port", "api_port"] },
  }),
  advertise: defineSetting({
    key: "advertise",
    type: ADDRESS_TYPE,
    derived: "api.listen; the host of raft.advertise where that is every interface",
    help: "Where other nodes and pgraft ctl reach this node's HTTP interface",
    aliases: [{ name: "pgraft.advertise_client_urls", rewrite: addressFromUrl }],
  }),
  uiUrl: defineSetting({
    key: "ui_url",
    isShared: true,
    type: optionalType(WEB_UI_URL_TYPE, "the advertised address"),
    default: "",
    help: "Where browsers reach the page, as through a load balancer; links lead there",
    aliases: ["api.page_url"],
  }),
  socket: defineSetting({
    key: "socket",
    type: PATH_TYPE,
    derived: "api.sock in node.data_dir",
    help: "The unix socket of the same interface, whose owner may do everything without a token",
  }),
  socketGroup: defineSetting({
    key: "socket_group",
    type: optionalType(USER_TYPE, "the owner alone"),
    default: "",
    help: "The OS group whose members may use the socket as well",
  }),
  tokenFile: defineSetting({
    key: "token_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "The file of a token that allows everything, over TCP",
  }),
  routeTokenFile: defineSetting({
    key: "route_token_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "The file of a token for pgraft router",
  }),
  metricsEnabled: defineSetting({
    key: "metrics_enabled",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether /metrics answers",
    aliases: ["pgraft.metrics_enabled"],
  }),
  metricsNeedToken: defineSetting({
    key: "metrics_need_token",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether /metrics is for callers with a token only",
  }),
  // These two are for tools that were written for Patroni or ramd.
  metricsAliases: defineSetting({
    key: "metrics_aliases",
    isShared: true,
    type: enumSettingType(["none", "patroni", "ramd", "all"]),
    default: "none",
    help: "Whose metric names /metrics has besides pgraft's",
  }),
  openPatroniStatus: defineSetting({
    key: "open_patroni_status",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether anybody may read /patroni, /cluster and /history without a token",
  }),
  autoTls: defineSetting({
    key: "auto_tls",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether the HTTP interface, without tls_cert, uses the certificate of [raft]",
  }),
  tlsCert: defineSetting({
    key: "tls_cert",
    type: optionalType(PATH_TYPE, "plain HTTP"),
    default: "",
    help: "The certificate chain of the HTTP interface, PEM; it answers HTTPS only then",
    aliases: ["cert_file", "tls_cert_file", "pgraft.cert_file"],
  }),
  tlsKey: defineSetting({
    key: "tls_key",
    type: optionalType(PATH_TYPE, "plain HTTP"),
    default: "",
    isSecretPath: true,
    help: "The private key of tls_cert, PEM",
    aliases: ["key_file", "tls_key_file", "pgraft.key_file"],
  }),
  tlsCa: defineSetting({
    key: "tls_ca",
    type: optionalType(PATH_TYPE, "not checked"),
    default: "",
    help: "The authorities that sign the certificates of HTTP interfaces and of their callers, PEM",
    aliases: ["trusted_ca_file", "tls_ca_file", "pgraft.trusted_ca_file"],
  }),
  tlsVerifyClients: defineSetting({
    key: "tls_verify_clients",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether callers must show a certificate that an authority of tls_ca has signed",
    aliases: ["client_cert_auth", "pgraft.client_cert_auth"],
  }),
};

/** `[bridge]`: the extension that holds the SQL functions. */
export const BRIDGE_SETTINGS = {
  createExtension: defineSetting({
    key: "create_extension",
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether the extension pgraft is created and upgraded automatically in the database postgres",
  }),
  trace: defineSetting({
    key: "trace",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether each call of an SQL function is logged with how long it took",
    aliases: ["pgraft.trace_enabled"],
  }),
  healthPeriodMs: defineSetting({
    key: "health_period",
    isShared: true,
    type: durationType({ min: 1000, max: MINUTE_MS }, "ms"),
    default: "5s",
    help: "How often the cluster's health is checked for pgraft.health_status",
    aliases: ["pgraft.health_period_ms"],
  }),
  healthVerbose: defineSetting({
    key: "health_verbose",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether each of those checks is logged, not only changes",
    aliases: ["pgraft.health_verbose"],
  }),
};

/** `[log]`: what this node writes about itself. */
export const LOG_SETTINGS = {
  level: defineSetting({
    key: "level",
    isShared: true,
    type: enumSettingType(["debug", "info", "warning", "error", "fatal"], {
      "0": "debug",
      "1": "info",
      "2": "warning",
      "3": "error",
      notice: "info",
      warn: "warning",
    }),
    default: "info",
    help: "The least severe messages that are logged",
    aliases: ["log_level", "raft_log_level", "pgraft.log_level"],
  }),
  format: defineSetting({
    key: "format",
    type: enumSettingType(["text", "json"]),
    default: "text",
    help: "The form of log lines",
    aliases: ["log_format"],
  }),
  file: defineSetting({
    key: "file",
    type: optionalType(PATH_TYPE, "standard error"),
    default: "",
    help: "The file to append the log to; SIGHUP opens it again after a rotation",
    aliases: ["log_file"],
  }),
  audit: defineSetting({
    key: "audit",
    type: enumSettingType(["control", "all", "off"]),
    default: "control",
    help:
      "Which changing calls are logged: of cluster, nodes and configuration, those of keys and entries as well, or none",
  }),
};

/** The table of settings: every section with its rows, in the order of the file. */
export const CONFIG_SECTIONS = {
  node: NODE_SETTINGS,
  cluster: CLUSTER_SETTINGS,
  raft: RAFT_SETTINGS,
  api: API_SETTINGS,
  postgresql: POSTGRESQL_SETTINGS,
  router: ROUTER_SETTINGS,
  bridge: BRIDGE_SETTINGS,
  backup: BACKUP_SETTINGS,
  log: LOG_SETTINGS,
};
