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
    derived: "port 7432 where PostgreSQL listens, postgresql.listen",
    help: "The port that leads to the primary",
  }),
  readOnly: defineSetting({
    key: "read_only",
    type: optionalType(ADDRESS_TYPE, "off"),
    derived: "port 7433 where PostgreSQL listens, postgresql.listen",
    help: "The port that leads to standbys in turn",
  }),
  threads: defineSetting({
    key: "threads",
    type: integerType({ min: 0, max: 64 }),
    default: "0",
    help: "How many threads pass bytes at most; 0 is one for each processor, up to 8",
  }),
  maxConnections: defineSetting({
    key: "max_connections",
    isShared: true,
    type: integerType({ min: 1, max: 1_000_000 }),
    default: "10000",
    help: "How many sessions the router accepts at most, including waiting ones",
  }),
  maxWaiting: defineSetting({
    key: "max_waiting",
    isShared: true,
    type: integerType({ min: 0, max: 1_000_000 }),
    default: "2000",
    help: "How many sessions may wait for a node, half of them from one address",
  }),
  maxLogins: defineSetting({
    key: "max_logins",
    isShared: true,
    type: integerType({ min: 0, max: 1_000_000 }),
    default: "0",
    help:
      "How many sessions may be logging in at once, half of them from one address; 0 is this node's share of half of PostgreSQL's max_connections",
  }),
  waitTimeoutMs: defineSetting({
    key: "wait_timeout",
    isShared: true,
    type: optionalType(durationType({ min: 0, max: HOUR_MS }, "ms"), "failover_timeout plus 20 s"),
    default: "",
    help: "How long a new session waits for a primary before it is refused",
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
    help: "After how long without a byte a session is ended; 0 is never",
  }),
  stallTimeoutMs: defineSetting({
    key: "stall_timeout",
    isShared: true,
    type: durationType({ min: 0, max: DAY_MS }, "ms"),
    default: "15min",
    help: "How long one side may leave the other's data unread; 0 is no limit",
  }),
  maxLagBytes: defineSetting({
    key: "max_lag",
    isShared: true,
    type: byteSizeType({ min: 0, max: TB }),
    default: "16MB",
    help: "A standby that is further behind takes no new sessions, and loses existing ones after failover_timeout",
  }),
  readOnlyFallback: defineSetting({
    key: "read_only_fallback",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "true",
    help: "Whether read_only leads to the primary while no standby can be read",
  }),
  readOnlyWithoutLeader: defineSetting({
    key: "read_only_without_leader",
    isShared: true,
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether read_only leads to this node's own standby while the node knows no leader",
  }),
  proxyProtocol: defineSetting({
    key: "proxy_protocol",
    type: BOOLEAN_TYPE,
    default: "false",
    help: "Whether every client comes through a balancer that speaks the PROXY protocol, version 2",
  }),
  tls: defineSetting({
    key: "tls",
    isShared: true,
    type: enumSettingType(["terminate", "passthrough"]),
    default: "terminate",
    help: "Whether the router ends clients' TLS, so that their sessions can move",
  }),
  passthroughName: defineSetting({
    key: "passthrough_name",
    isShared: true,
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help: "A client's TLS passes through to PostgreSQL if the host name that it gives begins with this label",
  }),
  quietTimeoutMs: defineSetting({
    key: "quiet_timeout",
    isShared: true,
    type: durationType({ min: 0, max: 20_000 }, "ms"),
    default: "3s",
    help: "How long a switchover or restart waits for a moment without long transactions",
  }),
  holdTimeoutMs: defineSetting({
    key: "hold_timeout",
    isShared: true,
    type: durationType({ min: 0, max: 10_000 }, "ms"),
    default: "2s",
    help: "How long new statements are then held, while open transactions end",
  }),
  sessionSettings: defineSetting({
    key: "session_settings",
    isShared: true,
    type: CUSTOM_SETTINGS_TYPE,
    default: "",
    help: "Custom settings that move with a session although nothing names them, besides pgraft.session_settings",
  }),
};
