import { formatHostPort, type HostPort } from "../../base/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { LOG_SETTINGS, RAFT_SETTINGS } from "../platform/config/settings.ts";
import {
  BOOLEAN_TYPE,
  integerType,
  type SettingType,
} from "../platform/config/value_types.ts";
import type { LogLevel } from "../platform/observe/logger.ts";

const MAX_PERIOD_MS = 60_000;
const NO_WORKER = "pgraft is no library in PostgreSQL and has no worker there";

/** The inputs from which the `pgraft.*` values are computed. */
export interface GucSource {
  readonly config: NodeConfig;
  readonly live: LiveSettings;
  /** How many members there are. */
  readonly members: number;
  /** The members, as `id:host:port`, with commas. */
  readonly peers: string;
  /** Whether PostgreSQL is the primary here. */
  readonly isPrimary: boolean;
}

/** How a setting changes. */
type GucChange =
  /** At a reload, on this node. */
  | {
    readonly kind: "live";
    /** Parses a value into `live`. Returns an error text, or null on success. */
    readonly take: (text: string, live: LiveSettings) => string | null;
  }
  /** At a reload, on all nodes, by an entry of the Raft log. */
  | {
    readonly kind: "cluster";
    readonly take: (text: string, live: LiveSettings) => string | null;
  }
  /** In pgraft.conf, with a restart of the agent. */
  | { readonly kind: "restart"; readonly where: string }
  /** Read-only: the setting shows the current state. */
  | { readonly kind: "shown"; readonly why: string }
  /** The setting is ignored. */
  | { readonly kind: "inert"; readonly why: string };

/** One `pgraft.*` setting, without the prefix. */
export interface GucDefinition {
  readonly name: string;
  readonly unit?: "ms";
  readonly change: GucChange;
  readonly value: (source: GucSource) => string | number | boolean;
  readonly description: string;
}

function setterFor<T, K extends keyof LiveSettings>(
  type: SettingType<T>,
  key: K & (T extends LiveSettings[K] ? K : never),
): (text: string, live: LiveSettings) => string | null {
  return (text, live) => {
    const parsed = type.parse(text.trim());
    if (!parsed.ok) return `allowed: ${type.allowed}`;
    Object.assign(live, { [key]: parsed.value });
    return null;
  };
}

const LIVE_ROWS: readonly GucDefinition[] = [
  {
    name: "heartbeat_interval",
    unit: "ms",
    change: {
      kind: "cluster",
      take: setterFor(
        RAFT_SETTINGS.heartbeatIntervalMs.type,
        "heartbeatIntervalMs",
      ),
    },
    value: ({ live }) => live.heartbeatIntervalMs,
    description: "The interval between the leader's heartbeats",
  },
  {
    name: "election_timeout",
    unit: "ms",
    change: {
      kind: "cluster",
      take: setterFor(
        RAFT_SETTINGS.electionTimeoutMs.type,
        "electionTimeoutMs",
      ),
    },
    value: ({ live }) => live.electionTimeoutMs,
    description:
      "How long a leader may be silent before another is elected, at least 3 heartbeats",
  },
  {
    name: "snapshot_count",
    change: {
      kind: "live",
      take: setterFor(RAFT_SETTINGS.snapshotDistance.type, "snapshotDistance"),
    },
    value: ({ live }) => live.snapshotDistance,
    description:
      "The fewest entries between two snapshots of the replicated state",
  },
  {
    name: "batch_size",
    change: {
      kind: "live",
      take: setterFor(integerType({ min: 1, max: 10_000 }), "batchSize"),
    },
    value: ({ live }) => live.batchSize,
    description: "The most entries that a leader sends in one message",
  },
  {
    name: "log_level",
    change: {
      kind: "live",
      take: setterFor(LOG_SETTINGS.level.type, "logLevel"),
    },
    value: ({ live }) => live.logLevel,
    description: "The least severe events that the agent logs",
  },
  {
    name: "health_period_ms",
    unit: "ms",
    change: {
      kind: "live",
      take: setterFor(
        integerType({ min: 1000, max: MAX_PERIOD_MS }),
        "healthPeriodMs",
      ),
    },
    value: ({ live }) => live.healthPeriodMs,
    description: "How often the agent checks the cluster's health",
  },
  {
    name: "health_verbose",
    change: { kind: "live", take: setterFor(BOOLEAN_TYPE, "healthVerbose") },
    value: ({ live }) => live.healthVerbose,
    description: "Whether every health check is logged, not only changes",
  },
  {
    name: "metrics_enabled",
    change: { kind: "live", take: setterFor(BOOLEAN_TYPE, "metricsEnabled") },
    value: ({ live }) => live.metricsEnabled,
    description: "Whether /metrics answers",
  },
  {
    name: "trace_enabled",
    change: { kind: "live", take: setterFor(BOOLEAN_TYPE, "traceEnabled") },
    value: ({ live }) => live.traceEnabled,
    description: "Whether each SQL call is logged with how long it took",
  },
  {
    name: "forward_writes",
    change: { kind: "live", take: setterFor(BOOLEAN_TYPE, "forwardWrites") },
    value: ({ live }) => live.forwardWrites,
    description:
      "Whether a follower forwards writes to the leader instead of returning an error",
  },
];

function fromFile(
  name: string,
  where: string,
  value: GucDefinition["value"],
  description: string,
): GucDefinition {
  return { name, change: { kind: "restart", where }, value, description };
}

const FILE_ROWS: readonly GucDefinition[] = [
  fromFile(
    "node_id",
    "id in [node]",
    ({ config }) => config.node.id,
    "The number of this node",
  ),
  fromFile(
    "node_name",
    "name in [node]",
    ({ config }) => config.node.name,
    "The name of this node",
  ),
  fromFile(
    "name",
    "name in [node]",
    ({ config }) => config.node.name,
    "The same",
  ),
  fromFile(
    "data_dir",
    "data_dir in [node]",
    ({ config }) => config.node.dataDir,
    "Where the agent keeps the Raft log and all else",
  ),
  fromFile(
    "address",
    "advertise in [raft]",
    ({ config }) => config.raft.advertise.host,
    "The host by which peers reach this node",
  ),
  fromFile(
    "node_ip",
    "advertise in [raft]",
    ({ config }) => config.raft.advertise.host,
    "The same",
  ),
  fromFile(
    "port",
    "advertise in [raft]",
    ({ config }) => config.raft.advertise.port,
    "The port by which peers reach this node",
  ),
  fromFile(
    "cluster_name",
    "name in [cluster]",
    ({ config }) => config.cluster.name,
    "The name of the cluster",
  ),
  fromFile(
    "initial_cluster_token",
    "name in [cluster]",
    ({ config }) => config.cluster.name,
    "The same",
  ),
  fromFile(
    "listen_peer_urls",
    "listen in [raft]",
    ({ config: { raft } }) => urlOf(raft, raft.listen),
    "Where this node listens for its peers",
  ),
  fromFile(
    "initial_advertise_peer_urls",
    "advertise in [raft]",
    ({ config: { raft } }) => urlOf(raft, raft.advertise),
    "Where peers reach this node",
  ),
  fromFile(
    "listen_client_urls",
    "listen in [api]",
    ({ config: { api } }) => urlOf(api, api.listen),
    "Where this node answers HTTP",
  ),
  fromFile(
    "advertise_client_urls",
    "advertise in [api]",
    ({ config: { api } }) => urlOf(api, api.advertise),
    "Where others reach this node's HTTP",
  ),
];

function urlOf(
  { tlsCert }: { readonly tlsCert: string | null },
  address: HostPort,
): string {
  return `${tlsCert === null ? "http" : "https"}://${formatHostPort(address)}`;
}

function readOnlyRow(
  name: string,
  why: string,
  value: GucDefinition["value"],
  description: string,
): GucDefinition {
  return { name, change: { kind: "shown", why }, value, description };
}

const MEMBERS_WHY =
  "the members are those of the Raft group: use pgraft_add_node and pgraft_remove_node, or pgraft ctl nodes";

const READ_ONLY_ROWS: readonly GucDefinition[] = [
  readOnlyRow(
    "cluster_size",
    MEMBERS_WHY,
    ({ members }) => members,
    "How many members there are",
  ),
  readOnlyRow("peers", MEMBERS_WHY, ({ peers }) => peers, "The members"),
  readOnlyRow(
    "cluster_addresses",
    MEMBERS_WHY,
    ({ peers }) => peers,
    "The same",
  ),
  readOnlyRow("initial_cluster", MEMBERS_WHY, ({ peers }) => peers, "The same"),
  readOnlyRow(
    "is_primary",
    "the group decides who is the primary: use pgraft_switchover",
    ({ isPrimary }) => isPrimary,
    "Whether this node is PostgreSQL's primary, soon after a change",
  ),
  readOnlyRow(
    "enabled",
    "to switch pgraft off, use pgraft ctl pause or stop its service",
    () => true,
    "Always on",
  ),
];

function ignoredRow(
  name: string,
  value: string | number | boolean,
  why: string,
): GucDefinition {
  return {
    name,
    change: { kind: "inert", why },
    value: () => value,
    description: "A legacy setting without effect",
  };
}

const IGNORED_ROWS: readonly GucDefinition[] = [
  ignoredRow("worker_enabled", true, NO_WORKER),
  ignoredRow("worker_interval", 1000, NO_WORKER),
  ignoredRow("go_library_path", "", NO_WORKER),
  ignoredRow(
    "enable_auto_cluster_formation",
    true,
    "the nodes of [cluster] members always found it together",
  ),
  ignoredRow(
    "initial_cluster_state",
    "new",
    "set members in [cluster] to bootstrap a cluster, or join to join one",
  ),
  ignoredRow("max_log_entries", 10_000, "the log is cut by snapshot_count"),
  ignoredRow(
    "max_batch_delay",
    1,
    "entries gather for 1 ms at most while an append is unanswered",
  ),
];

/** Every setting, in the order of `pgraft.settings`. */
export const GUC_DEFINITIONS: readonly GucDefinition[] = [
  ...LIVE_ROWS,
  ...FILE_ROWS,
  ...READ_ONLY_ROWS,
  ...IGNORED_ROWS,
];

/** A value as PostgreSQL would show it. */
export function formatGucValue(value: string | number | boolean): string {
  if (typeof value === "boolean") return value ? "on" : "off";
  return String(value);
}

/** Settings of a node that can change while it runs. */
export interface LiveSettings {
  heartbeatIntervalMs: number;
  electionTimeoutMs: number;
  snapshotDistance: number;
  /** How many entries one append carries. */
  batchSize: number;
  logLevel: LogLevel;
  healthPeriodMs: number;
  healthVerbose: boolean;
  metricsEnabled: boolean;
  traceEnabled: boolean;
  forwardWrites: boolean;
}

/** The defaults of the live settings that pgraft.conf does not have. */
export const LIVE_DEFAULTS: Omit<
  LiveSettings,
  "heartbeatIntervalMs" | "electionTimeoutMs" | "snapshotDistance" | "logLevel"
> = {
  batchSize: 4096,
  healthPeriodMs: 5000,
  healthVerbose: false,
  metricsEnabled: true,
  traceEnabled: false,
  forwardWrites: false,
};
