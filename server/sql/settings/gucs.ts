/**
 * The `pgraft.*` parameters (GUCs) that the original extension defined. None has a value of its own: each is an alias
 * of a pgraft setting, a read-only view of the cluster's state, or ignored.
 *
 * @module
 */
import { formatHostPort, type HostPort, invariant } from "../../../base/mod.ts";
import { ownOpenEpoch } from "../../ha/state.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { type KnownSetting, lookUpSettingName } from "../../platform/config/setting_names.ts";
import type { LocalNode } from "../../platform/local_node.ts";

const PREFIX = "pgraft.";

/** One `pgraft.*` name. */
export type Guc =
  & { readonly name: string; readonly description: string; readonly value: (node: LocalNode) => unknown }
  & (
    /** A change is applied to the whole cluster, without a restart. */
    | { readonly kind: "live"; readonly setting: KnownSetting }
    /**
     * A change is refused, and `why` tells the user the reason. A "restart" parameter must be set in pgraft.conf, a
     * "shown" one is a read-only view of the cluster's state, and an "inert" one has no effect.
     */
    | { readonly kind: "restart" | "shown" | "inert"; readonly why: string }
  );

/** A name that stands for a setting. `derive` computes its value from the setting's, where the two differ. */
function alias(key: string, derive?: (config: NodeConfig) => unknown): Guc {
  const name = PREFIX + key;
  const target = lookUpSettingName(name, name);
  invariant(target?.kind === "setting", `${name} stands for a setting`);
  const { setting } = target;
  const { section, property, definition } = setting;
  const value = ({ config }: LocalNode): unknown => derive ? derive(config) : configValue(config, section, property);
  if (definition.isShared) return { name, kind: "live", setting, description: definition.help, value };
  const why = `changing it requires a restart: set ${definition.key} in [${section}] of ` +
    "pgraft.conf, and restart pgraft serve";
  return { name, kind: "restart", why, description: definition.help, value };
}

/** A name that shows the cluster's state. `why` tells a user who sets it what to do instead. */
function readOnly(key: string, why: string, value: Guc["value"], description: string): Guc {
  return { name: PREFIX + key, kind: "shown", why, description, value };
}

/** A legacy name without effect, which always shows `value`. */
function ignored(key: string, value: unknown): Guc {
  const name = PREFIX + key;
  const target = lookUpSettingName(name, name);
  invariant(target?.kind === "inert", `${name} is ignored in a file too`);
  return {
    name,
    kind: "inert",
    why: target.reason,
    description: "Legacy setting that has no effect",
    value: () => value,
  };
}

function urlOf({ tlsCert }: { readonly tlsCert: string | null }, address: HostPort): string {
  return `${tlsCert === null ? "http" : "https"}://${formatHostPort(address)}`;
}

function peersOf(node: LocalNode): string[] {
  return node.hasJoined ? node.raft.status().members.map(({ id, address }) => `${id}:${address}`) : [];
}

const MEMBERS_WHY = "membership is managed by Raft: use pgraft_add_node and pgraft_remove_node, or pgraft ctl node";

/** Every name, in the order of `pgraft.settings`. */
export const GUCS: readonly Guc[] = [
  ...[
    "heartbeat_interval",
    "election_timeout",
    "snapshot_count",
    "batch_size",
    "log_level",
    "health_period_ms",
    "health_verbose",
    "metrics_enabled",
    "trace_enabled",
    "node_id",
    "node_name",
    "name",
    "data_dir",
    "cluster_name",
    "initial_cluster_token",
  ].map((key) => alias(key)),
  ...["address", "node_ip"].map((key) => alias(key, ({ raft }) => raft.advertise.host)),
  alias("port", ({ raft }) => raft.advertise.port),
  alias("listen_peer_urls", ({ raft }) => urlOf(raft, raft.listen)),
  alias("initial_advertise_peer_urls", ({ raft }) => urlOf(raft, raft.advertise)),
  alias("listen_client_urls", ({ api }) => urlOf(api, api.listen)),
  alias("advertise_client_urls", ({ api }) => urlOf(api, api.advertise)),

  readOnly("cluster_size", MEMBERS_WHY, (node) => peersOf(node).length, "Number of nodes in the cluster"),
  ...["peers", "cluster_addresses", "initial_cluster"].map((key) =>
    readOnly(key, MEMBERS_WHY, (node) => peersOf(node).join(","), "IDs and addresses of the nodes")
  ),
  readOnly(
    "is_primary",
    "the cluster selects the primary: use pgraft_switchover",
    (node) => ownOpenEpoch(node) !== 0,
    "Whether this node is the primary; updated shortly after a primary change",
  ),
  readOnly(
    "enabled",
    "to disable pgraft, use pgraft ctl failover pause or stop its service",
    () => true,
    "Always on",
  ),

  ignored("worker_enabled", true),
  ignored("worker_interval", 1000),
  ignored("go_library_path", ""),
  ignored("enable_auto_cluster_formation", true),
  ignored("initial_cluster_state", "new"),
  ignored("max_log_entries", 10_000),
  ignored("max_batch_delay", 1),
];

/** A value as PostgreSQL would show it. */
export function showGuc({ value }: Guc, node: LocalNode): string {
  const current = value(node);
  if (typeof current === "boolean") return current ? "on" : "off";
  return String(current);
}

/** Whether a text from PostgreSQL's files equals the node's current value. */
export function isApplied(guc: Guc, text: string, node: LocalNode): boolean {
  if (guc.kind !== "live") return text === showGuc(guc, node);
  const parsed = guc.setting.definition.type.parse(text);
  return parsed.ok && parsed.value === guc.value(node);
}

/** Validates a new value locally. Returns why it is refused, or null if it may be submitted to the cluster. */
export function whyRefused(guc: Guc, text: string): string | null {
  if (guc.kind !== "live") return guc.why;
  const { type } = guc.setting.definition;
  return type.parse(text).ok ? null : `allowed: ${type.allowed}`;
}
