/**
 * The typed configuration that the rest of the server reads. Its shape is inferred from the table of settings, so a new
 * setting needs no change here.
 *
 * @module
 */
import type { ClusterSettings, NamedHbaRule } from "../../../pg/cluster/mod.ts";
import type { SettingDefinition } from "./sections/value_types.ts";
import type { SectionName } from "./setting_names.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import type { SettingValues } from "./values.ts";

type Sections = typeof CONFIG_SECTIONS;

/** The values of all settings, by section and property. */
type TableValues = {
  readonly [S in keyof Sections]: {
    readonly [K in keyof Sections[S]]: Sections[S][K] extends SettingDefinition<infer T> ? T : never;
  };
};

/** The entries of the sections with free keys, in their order. */
interface FreeValues {
  /** PostgreSQL's parameters by name. */
  readonly parameters: ReadonlyMap<string, string>;
  /** Rules of pg_hba.conf, to follow pgraft's own. */
  readonly hba: readonly NamedHbaRule[];
}

/** The configuration of a node. The router's ports are null if PostgreSQL is not managed. */
export interface NodeConfig extends TableValues {
  /** `shared` is set only after a restore. It holds the cluster-wide settings with which the new cluster starts. */
  readonly cluster: TableValues["cluster"] & Pick<ClusterSettings, "shared">;
  readonly postgresql: TableValues["postgresql"] & FreeValues;
}

/**
 * Builds the configuration from resolved values. An invalid or unresolved setting is undefined in the result, despite
 * its type, so the caller must check `values.errors` before it passes the configuration on.
 */
export function buildConfig(values: SettingValues): NodeConfig {
  const sections: Record<string, unknown> = {};
  for (const [section, definitions] of Object.entries(CONFIG_SECTIONS)) {
    const entries = Object.entries(definitions).map(([property, definition]) => [property, values.get(definition)]);
    sections[section] = Object.fromEntries(entries);
  }

  // The loop builds the shape that `TableValues` describes, which the compiler cannot verify.
  const config = sections as TableValues;
  const { postgresql, router } = config;
  const parameters = [...values.free["postgresql.parameters"]];
  const hbaRules = [...values.free["postgresql.hba"]];
  return {
    ...config,
    postgresql: {
      ...postgresql,
      parameters: new Map(parameters.map(([key, raw]) => [key, raw.text])),
      hba: hbaRules.map(([name, raw]) => ({ name, rule: raw.text })),
    },
    router: postgresql.managed ? router : { ...router, readWrite: null, readOnly: null },
  };
}

/** Returns a setting's value from a configuration. */
export function configValue(config: NodeConfig, section: SectionName, property: string): unknown {
  return Reflect.get(config[section], property);
}
