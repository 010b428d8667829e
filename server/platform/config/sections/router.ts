/**
 * The settings of `[router]`: the client ports, their limits and timeouts, and how sessions move during a switchover.
 *
 * @module
 */
import {
  ADDRESS_TYPE,
  BOOLEAN_TYPE,
  byteSizeType,
  CUSTOM_SETTINGS_TYPE,
  defineSetting,
  durationType,
  enumSettingType,
  HOST_TYPE,
  integerType,
  NAME_TYPE,
  optionalType,
} from "./value_types.ts";

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const TB = 1024 ** 4;

/** `[router]`: the ports that route clients to the right node. */
export const ROUTER_SETTINGS = {
  readWrite: defineSetting({
    key: "read_write",
    type: optionalType(ADDRESS_TYPE, "off"),
    derived: "port 7432 on the host of postgresql.listen",
    help: "Listen address for connections routed to the primary",
  }),
  readOnly: defineSetting({
    key: "read_only",
    type: optionalType(ADDRESS_TYPE, "off"),
    derived: "port 7433 on the host of postgresql.listen",
    help: "Listen address for connections routed to standbys, round-robin",
  }),
  publicHost: defineSetting({
    key: "public_host",
    isShared: true,
    type: optionalType(HOST_TYPE, "none"),
    default: "",
    help: "The virtual IP address, load balancer or DNS name of the routers, for certificates and connection strings",
  }),
  threads: defineSetting({
    key: "threads",
    type: integerType({ min: 0, max: 64 }),
    default: "0",
    help: "Maximum number of forwarding threads; 0 means one per CPU, up to 8",
  }),
  maxConnections: defineSetting({
    key: "max_connections",
    isShared: true,
    type: integerType({ min: 1, max: 1_000_000 }),
    default: "10000",
    help: "Maximum number of sessions, including waiting sessions",
  }),
  maxWaiting: defineSetting({
    key: "max_waiting",
    isShared: true,
    type: integerType({ min: 0, max: 1_000_000 }),
    default: "2000",
    help: "Maximum number of sessions waiting for a node; one client address can use half",
  }),
  maxLogins: defineSetting({
    key: "max_logins",
    isShared: true,
    type: integerType({ min: 0, max: 1_000_000 }),
    default: "0",
    help:
      "Maximum number of concurrent logins; one client address can use half; 0 means this node's share of half of PostgreSQL's max_connections",
  }),
  waitTimeoutMs: defineSetting({
    key: "wait_timeout",
    isShared: true,
    type: optionalType(durationType({ min: 0, max: HOUR_MS }, "ms"), "failover_timeout plus 20 s"),
    default: "",
    help: "How long a new session waits for a primary before it is rejected",
  }),
  startupTimeoutMs: defineSetting({
    key: "startup_timeout",
    isShared: true,
    type: durationType({ min: 100, max: HOUR_MS }, "ms"),
    default: "10s",
    help: "How long a client may take to send its startup message",
  }),
  connectTimeoutMs: defineSetting({
    key: "connect_timeout",
    isShared: true,
    type: durationType({ min: 10, max: 5 * MINUTE_MS }, "ms"),
    default: "2s",
    help: "How long a node may take to accept a session before another is tried",
  }),
  idleTimeoutMs: defineSetting({
    key: "idle_timeout",
    isShared: true,
    type: durationType({ min: 0, max: 30 * DAY_MS }, "ms"),
    default: "0ms",
    help: "Time without traffic after which a session is terminated; 0 disables the timeout",
  }),
  stallTimeoutMs: defineSetting({
    key: "stall_timeout",
    isShared: true,
    type: durationType({ min: 0, max: DAY_MS }, "ms"),
    default: "15min",
    help: "Maximum time that a client or server can leave pending data unread; 0 disables the timeout",
  }),
  maxLagBytes: defineSetting({
    key: "max_lag",
    isShared: true,
    type: byteSizeType({ min: 0, max: TB }),
    default: "16MB",
    help:
      "Replication lag above which a standby receives no new sessions, and loses existing ones after failover_timeout",
  }),
  readOnlyFallback: defineSetting({
    key: "read_only_fallback",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether read_only routes to the primary when no standby is available",
  }),
  readOnlyWithoutLeader: defineSetting({
    key: "read_only_without_leader",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether read_only routes to the local standby when this node has no Raft leader",
  }),
  proxyProtocol: defineSetting({
    key: "proxy_protocol",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether every client connects through a load balancer that uses PROXY protocol version 2",
  }),
  tls: defineSetting({
    key: "tls",
    isShared: true,
    type: enumSettingType(["terminate", "passthrough"]),
    default: "terminate",
    help: "Whether the router terminates client TLS, which session migration requires, or passes it through",
  }),
  passthroughName: defineSetting({
    key: "passthrough_name",
    isShared: true,
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help: "TLS is passed through to PostgreSQL if the client's server name (SNI) begins with this label",
  }),
  quietTimeoutMs: defineSetting({
    key: "quiet_timeout",
    isShared: true,
    type: durationType({ min: 0, max: 20_000 }, "ms"),
    default: "3s",
    help: "How long a switchover or restart waits for long-running transactions to finish",
  }),
  holdTimeoutMs: defineSetting({
    key: "hold_timeout",
    isShared: true,
    type: durationType({ min: 0, max: 10_000 }, "ms"),
    default: "2s",
    help: "How long a switchover or restart holds new statements while open transactions finish",
  }),
  sessionSettings: defineSetting({
    key: "session_settings",
    isShared: true,
    type: CUSTOM_SETTINGS_TYPE,
    default: "",
    help:
      "Custom parameters to migrate with a session even if they are not detected, in addition to pgraft.session_settings",
  }),
};
