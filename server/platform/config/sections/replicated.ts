/**
 * The settings of `[cluster]` that the replicated state stores as typed values, because the agent, the failover policy
 * or a state machine reads them. A node's file only sets their initial values.
 *
 * This is their only list. Bootstrap, restore, `ctl config`, the API and the reference derive from it, and the type
 * check fails unless it has exactly the properties of `ClusterSettings`.
 *
 * @module
 */
import type { ClusterSettings } from "../../../../pg/cluster/mod.ts";
import { modeFromBoolean } from "./alias_rewrites.ts";
import {
  byteSizeType,
  durationType,
  enumSettingType,
  NAME_TYPE,
  optionalType,
  type SettingDefinition,
} from "./value_types.ts";

const MB = 1024 * 1024;

/** A value for each replicated setting. */
export type ReplicatedValues = Required<Omit<ClusterSettings, "shared">>;
type ReplicatedProperty = keyof ReplicatedValues;

function defineReplicatedSetting<T>(definition: SettingDefinition<T>): SettingDefinition<T> {
  return {
    ...definition,
    help: `${definition.help}; used only at bootstrap, then stored in the cluster configuration`,
  };
}

/** The definitions, by property. One whose default is empty can be unset. */
export const REPLICATED_SETTINGS: { readonly [P in ReplicatedProperty]: SettingDefinition<ReplicatedValues[P]> } = {
  synchronousMode: defineReplicatedSetting({
    key: "synchronous_mode",
    type: enumSettingType(["quorum", "strict", "off"]),
    default: "quorum",
    help: "Synchronous replication mode",
    aliases: [{ name: "synchronous_replication", rewrite: modeFromBoolean }],
  }),
  maximumLagBytes: defineReplicatedSetting({
    key: "maximum_lag_on_failover",
    type: byteSizeType({ min: 0, max: 1024 * 1024 * MB }),
    default: "1MB",
    help: "Maximum amount of WAL that failover --allow-data-loss may lose with synchronous_mode = off",
  }),
  failoverTimeoutMs: defineReplicatedSetting({
    key: "failover_timeout",
    type: durationType({ min: 1000, max: 600_000 }, "s"),
    default: "10s",
    help: "How long the primary must be continuously unreachable, hung or failing before a failover starts",
    aliases: [{ name: "failover_timeout_ms", rewrite: (text) => /^\d+$/.test(text) ? `${text}ms` : text }],
  }),
  kvQuotaBytes: defineReplicatedSetting({
    key: "kv_quota",
    type: byteSizeType({ min: MB, max: 1024 * MB }),
    default: "64MB",
    help: "Size limit of the key-value store, and of the retained replicated log",
  }),
  survive: defineReplicatedSetting({
    key: "survive",
    type: enumSettingType(["node", "zone"]),
    default: "node",
    help: "Failure domain that commits must survive; with zone, every commit waits for a second zone",
  }),
  preferredZone: defineReplicatedSetting({
    key: "preferred_zone",
    type: optionalType(NAME_TYPE, "none"),
    default: "",
    help: "Preferred zone for the primary, restored by automatic switchover",
  }),
};

export const REPLICATED_PROPERTIES = Object.keys(REPLICATED_SETTINGS) as readonly ReplicatedProperty[];

/** Their keys, as `ctl config set` accepts them. */
export const REPLICATED_SETTING_NAMES: readonly string[] = Object.values(REPLICATED_SETTINGS).map(({ key }) => key);

/** The keys of those that can be unset. */
export const OPTIONAL_REPLICATED_NAMES: readonly string[] = Object.values(REPLICATED_SETTINGS)
  .filter((definition) => definition.default === "")
  .map(({ key }) => key);

/** Picks the replicated settings from a node's `[cluster]` section. */
export function replicatedValuesOf(section: ReplicatedValues): ReplicatedValues {
  return Object.fromEntries(REPLICATED_PROPERTIES.map((property) => [property, section[property]])) as ReplicatedValues;
}
