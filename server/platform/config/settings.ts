/**
 * The table of settings, {@linkcode CONFIG_SECTIONS}. It is the only list of them: the type `NodeConfig`, the flags,
 * the environment variables, the help and the reference are all derived from it. The largest sections, and the
 * replicated part of `[cluster]`, are in `sections/`.
 *
 * `SettingDefinition` documents the fields of an entry. Most aliases are the names that pgraft's predecessors used (the
 * daemon ramd and the legacy extension). A `derived` default is only described here: derived_defaults.ts computes it.
 * Constraints between settings belong in cross_checks.ts.
 *
 * @module
 */
import { addressFromUrl, membersFromPeers } from "./sections/alias_rewrites.ts";
import { BACKUP_SETTINGS } from "./sections/backup.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import { REPLICATED_SETTINGS } from "./sections/replicated.ts";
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
    derived: "node<ID>",
    help: "The name of this node in lists and logs",
    aliases: ["node_name", "pgraft.node_name", "pgraft.name"],
  }),
  zone: defineSetting({
    key: "zone",
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help: "The data center or availability zone in which this node runs",
  }),
  site: defineSetting({
    key: "site",
    type: optionalType(NAME_TYPE, "main"),
    default: "",
    help:
      "The site (region) of this node, fixed when it joins; only nodes in the primary's site vote and confirm commits",
  }),
  replica: defineSetting({
    key: "replica",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether this node joins as a read replica, which never votes, confirms commits or becomes the primary",
  }),
  dataDir: defineSetting({
    key: "data_dir",
    type: PATH_TYPE,
    default: "/var/lib/pgraft",
    help: "Directory for the Raft log and all other pgraft state",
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
    help: "Nodes that bootstrap the cluster, including this node; must be the same on all of them",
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
    help: "Raft addresses of an existing cluster to join; use instead of members",
  }),
  adopt: defineSetting({
    key: "adopt",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether bootstrap adopts a node's existing database; must be the same on all initial nodes",
  }),
  bootstrapFile: defineSetting({
    key: "bootstrap_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    help: "File that must exist for this node to bootstrap a single-node cluster; deleted after bootstrap",
  }),
  secretFile: defineSetting({
    key: "secret_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "/etc/pgraft/secret",
    defaultIfExists: true,
    isSecretPath: true,
    help:
      "File containing the shared secret required to join the cluster; a node that bootstraps alone creates one in data_dir",
  }),
  ...REPLICATED_SETTINGS,
};

/** `[raft]`: consensus between the nodes. */
export const RAFT_SETTINGS = {
  listen: defineSetting({
    key: "listen",
    type: ADDRESS_TYPE,
    default: "0.0.0.0:7400",
    help: "Listen address for connections from other nodes",
    aliases: ["raft.listen_addr", { name: "pgraft.listen_peer_urls", rewrite: addressFromUrl }],
    parts: { host: ["raft_bind_address", "pgraft.listen_address"], port: ["raft_port", "rale_port", "pgraft_port"] },
  }),
  advertise: defineSetting({
    key: "advertise",
    type: ADDRESS_TYPE,
    derived: "this node's address in cluster.members, otherwise raft.listen",
    help: "Address that other nodes use to connect to this node",
    aliases: [{ name: "pgraft.initial_advertise_peer_urls", rewrite: addressFromUrl }],
    parts: { host: ["hostname", "pgraft.address", "pgraft.node_ip"], port: ["pgraft.port"] },
  }),
  heartbeatIntervalMs: defineSetting({
    key: "heartbeat_interval",
    isShared: true,
    type: durationType({ min: 10, max: MINUTE_MS }, "ms"),
    derived: "250ms, or a quarter of this node's configured raft.election_timeout if that is less",
    help: "The interval between the Raft leader's heartbeats",
    aliases: ["heartbeat_interval", "heartbeat_interval_ms", "raft_heartbeat_interval", "pgraft.heartbeat_interval"],
  }),
  electionTimeoutMs: defineSetting({
    key: "election_timeout",
    isShared: true,
    type: durationType({ min: 100, max: 5 * MINUTE_MS }, "ms"),
    default: "1s",
    help: "Time without contact from the Raft leader before an election starts; at least 3 heartbeat intervals",
    aliases: ["election_timeout", "election_timeout_ms", "raft_election_timeout", "pgraft.election_timeout"],
  }),
  snapshotDistance: defineSetting({
    key: "snapshot_distance",
    isShared: true,
    type: integerType({ min: 100, max: 100_000_000 }),
    default: "10000",
    help: "Minimum number of Raft log entries between snapshots, unless they exceed 16 MB",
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
    help: "Maximum number of entries that the Raft leader sends in one message",
    aliases: ["pgraft.batch_size"],
  }),
  maxEntrySizeBytes: defineSetting({
    key: "max_entry_size",
    type: byteSizeType({ min: KB, max: 64 * MB }),
    default: "1MB",
    help: "Maximum size of a replicated log entry",
    aliases: ["max_entry_size", "max_request_bytes", "pgraft.max_request_bytes"],
  }),
  autoTls: defineSetting({
    key: "auto_tls",
    type: BOOLEAN_TYPE,
    derived: "true unless raft.advertise is on loopback",
    help: "Whether to generate a certificate when tls_cert is not set, using a CA derived from the cluster secret",
  }),
  tlsCert: defineSetting({
    key: "tls_cert",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    help: "Certificate chain for mutual TLS between nodes (PEM); enables TLS for all peer traffic",
    aliases: ["peer_cert_file", "pgraft.peer_cert_file"],
  }),
  tlsKey: defineSetting({
    key: "tls_key",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    isSecretPath: true,
    help: "Private key for tls_cert (PEM, no passphrase)",
    aliases: ["peer_key_file", "pgraft.peer_key_file"],
  }),
  tlsCa: defineSetting({
    key: "tls_ca",
    type: optionalType(PATH_TYPE, "no TLS"),
    default: "",
    help: "CA certificates used to verify all nodes (PEM)",
    aliases: ["peer_trusted_ca_file", "pgraft.peer_trusted_ca_file"],
  }),
  tlsCaKey: defineSetting({
    key: "tls_ca_key",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "P-256 private key of a CA in tls_ca (PEM); if set, the node issues and renews tls_cert automatically",
  }),
  tlsNames: defineSetting({
    key: "tls_names",
    type: HOSTS_TYPE,
    default: "",
    help:
      "Additional host names and IP addresses for the generated certificate, such as a name that clients use for all nodes",
  }),
};

/** `[api]`: the HTTP interface of this node. */
export const API_SETTINGS = {
  listen: defineSetting({
    key: "listen",
    type: ADDRESS_TYPE,
    default: "127.0.0.1:8008",
    help: "Listen address of the HTTP API",
    aliases: [{ name: "pgraft.listen_client_urls", rewrite: addressFromUrl }],
    parts: { host: ["http_bind_address"], port: ["http_port", "api_port"] },
  }),
  advertise: defineSetting({
    key: "advertise",
    type: ADDRESS_TYPE,
    derived: "api.listen, with a wildcard host replaced by the host of raft.advertise",
    help: "Address that other nodes and pgraft ctl use to connect to this node's HTTP API",
    aliases: [{ name: "pgraft.advertise_client_urls", rewrite: addressFromUrl }],
  }),
  uiUrl: defineSetting({
    key: "ui_url",
    isShared: true,
    type: optionalType(WEB_UI_URL_TYPE, "the advertised address"),
    default: "",
    help: "External URL of the web UI, for example behind a load balancer; used in links",
  }),
  socket: defineSetting({
    key: "socket",
    type: PATH_TYPE,
    derived: "api.sock in node.data_dir",
    help: "Unix socket of the HTTP API; its owner has full access without a token",
  }),
  socketGroup: defineSetting({
    key: "socket_group",
    type: optionalType(USER_TYPE, "the owner only"),
    default: "",
    help: "The OS group whose members may use the socket as well",
  }),
  tokenFile: defineSetting({
    key: "token_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "File containing a token with full API access over TCP",
  }),
  routeTokenFile: defineSetting({
    key: "route_token_file",
    type: optionalType(PATH_TYPE, "none"),
    default: "",
    isSecretPath: true,
    help: "File containing a token for pgraft router",
  }),
  metricsEnabled: defineSetting({
    key: "metrics_enabled",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether /metrics is enabled",
    aliases: ["pgraft.metrics_enabled"],
  }),
  metricsNeedToken: defineSetting({
    key: "metrics_need_token",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether /metrics requires a token",
  }),
  // These two are for tools that were written for Patroni or ramd.
  metricsAliases: defineSetting({
    key: "metrics_aliases",
    isShared: true,
    type: enumSettingType(["none", "patroni", "ramd", "all"]),
    default: "none",
    help: "Other tools whose metric names /metrics exposes in addition to pgraft's",
  }),
  openPatroniStatus: defineSetting({
    key: "open_patroni_status",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether /patroni, /cluster and /history can be read without a token",
  }),
  autoTls: defineSetting({
    key: "auto_tls",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether the HTTP API uses the [raft] certificate when tls_cert is not set",
  }),
  tlsCert: defineSetting({
    key: "tls_cert",
    type: optionalType(PATH_TYPE, "plain HTTP"),
    default: "",
    help: "Certificate chain of the HTTP API (PEM); if set, the API accepts only HTTPS",
    aliases: ["cert_file", "tls_cert_file", "pgraft.cert_file"],
  }),
  tlsKey: defineSetting({
    key: "tls_key",
    type: optionalType(PATH_TYPE, "plain HTTP"),
    default: "",
    isSecretPath: true,
    help: "Private key for tls_cert (PEM)",
    aliases: ["key_file", "tls_key_file", "pgraft.key_file"],
  }),
  tlsCa: defineSetting({
    key: "tls_ca",
    type: optionalType(PATH_TYPE, "no verification"),
    default: "",
    help: "CA certificates used to verify HTTP API servers and clients (PEM)",
    aliases: ["trusted_ca_file", "tls_ca_file", "pgraft.trusted_ca_file"],
  }),
  tlsVerifyClients: defineSetting({
    key: "tls_verify_clients",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether clients must present a certificate signed by a CA in tls_ca",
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
    help: "Whether each call of an SQL function is logged with its duration",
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
    help: "Whether every health check is logged, not only status changes",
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
    help: "Minimum severity of logged messages",
    aliases: ["log_level", "raft_log_level", "pgraft.log_level"],
  }),
  format: defineSetting({
    key: "format",
    type: enumSettingType(["text", "json"]),
    default: "text",
    help: "Log output format",
    aliases: ["log_format"],
  }),
  file: defineSetting({
    key: "file",
    type: optionalType(PATH_TYPE, "standard error"),
    default: "",
    help: "The file to append the log to; SIGHUP reopens it after rotation",
    aliases: ["log_file"],
  }),
  audit: defineSetting({
    key: "audit",
    type: enumSettingType(["control", "all", "off"]),
    default: "control",
    help:
      "Which requests are logged: cluster, node and configuration changes (control), those plus key-value and replicated log writes (all), or none (off)",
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
