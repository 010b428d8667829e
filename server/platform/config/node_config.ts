import type { NamedHbaRule } from "../../../pg/cluster/mod.ts";
import type { BACKUP_SETTINGS } from "../../backup/settings.ts";
import type { POSTGRESQL_SETTINGS } from "../../ha/settings.ts";
import type { ROUTER_SETTINGS } from "../../router/settings.ts";
import type { SectionName } from "./setting_names.ts";
import {
  type API_SETTINGS,
  type BRIDGE_SETTINGS,
  type CLUSTER_SETTINGS,
  CONFIG_SECTIONS,
  type LOG_SETTINGS,
  type NODE_SETTINGS,
  type RAFT_SETTINGS,
} from "./settings.ts";
import type { ResolvedValues } from "./sources.ts";
import type { SectionTable, SectionValues } from "./value_types.ts";

/** The entries of the sections with free keys, in their order. */
export interface FreeValues {
  /** PostgreSQL's parameters by name. */
  readonly parameters: ReadonlyMap<string, string>;
  /** Rules of pg_hba.conf, to follow pgraft's own. */
  readonly hba: readonly NamedHbaRule[];
}

/** The configuration of a node. The settings table documents each value. */
export interface NodeConfig {
  readonly node: SectionValues<typeof NODE_SETTINGS>;
  readonly cluster: SectionValues<typeof CLUSTER_SETTINGS>;
  readonly raft: SectionValues<typeof RAFT_SETTINGS>;
  readonly api: SectionValues<typeof API_SETTINGS>;
  readonly postgresql: SectionValues<typeof POSTGRESQL_SETTINGS> & FreeValues;
  /** The router's and the bridge's ports are null if PostgreSQL is not managed. */
  readonly router: SectionValues<typeof ROUTER_SETTINGS>;
  readonly bridge: SectionValues<typeof BRIDGE_SETTINGS>;
  readonly backup: SectionValues<typeof BACKUP_SETTINGS>;
  readonly log: SectionValues<typeof LOG_SETTINGS>;
}

function sectionOf<S extends SectionTable>(
  rows: S,
  values: ResolvedValues,
): SectionValues<S> {
  const entries = Object.entries(rows).map((
    [property, row],
  ) => [property, values.get(row)?.value]);
  // Every row has a value of its type by now, but `fromEntries` loses the types.
  return Object.fromEntries(entries) as SectionValues<S>;
}

/**
 * Builds the configuration once all values are resolved.
 *
 * @param values The value of every setting.
 * @param free The entries of the sections with free keys.
 * @returns The configuration.
 */
export function buildConfig(
  values: ResolvedValues,
  free: FreeValues,
): NodeConfig {
  const postgresql = sectionOf(CONFIG_SECTIONS.postgresql, values);
  const router = sectionOf(CONFIG_SECTIONS.router, values);
  const bridge = sectionOf(CONFIG_SECTIONS.bridge, values);
  return {
    node: sectionOf(CONFIG_SECTIONS.node, values),
    cluster: sectionOf(CONFIG_SECTIONS.cluster, values),
    raft: sectionOf(CONFIG_SECTIONS.raft, values),
    api: sectionOf(CONFIG_SECTIONS.api, values),
    postgresql: { ...postgresql, ...free },
    bridge: postgresql.managed ? bridge : { ...bridge, listen: null },
    router: postgresql.managed
      ? router
      : { ...router, readWrite: null, readOnly: null },
    backup: sectionOf(CONFIG_SECTIONS.backup, values),
    log: sectionOf(CONFIG_SECTIONS.log, values),
  };
}

/**
 * Returns a setting's value from a configuration.
 *
 * @param config The configuration.
 * @param section The setting's section.
 * @param property The setting's name in it.
 * @returns The value, which the row's type can format.
 */
export function configValue(
  config: NodeConfig,
  section: SectionName,
  property: string,
): unknown {
  const values: Readonly<Record<string, unknown>> = { ...config[section] };
  return values[property];
}
