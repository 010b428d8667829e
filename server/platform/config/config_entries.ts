/**
 * Flattens a typed configuration to a list of `key = value` entries, so that it can be printed or compared.
 *
 * @module
 */
import { configValue, type NodeConfig } from "./node_config.ts";
import { FREE_SECTIONS, type FreeSection, KNOWN_SETTINGS } from "./setting_names.ts";

const SECTIONS = Map.groupBy(KNOWN_SETTINGS, ({ section }) => section);

/** One setting of a configuration, formatted as it would be written in a file. */
export interface ConfigEntry {
  readonly section: string;
  readonly key: string;
  readonly text: string;
  /** Whether it is a PostgreSQL parameter or a pg_hba rule, whose sections have arbitrary keys. */
  readonly isFree: boolean;
}

/** The entries of a section with arbitrary keys, verbatim. */
function freeEntries({ postgresql }: NodeConfig, section: FreeSection["name"]): ReadonlyMap<string, string> {
  return section === "postgresql.parameters"
    ? postgresql.parameters
    : new Map(postgresql.hba.map(({ name, rule }) => [name, rule]));
}

/** Lists all entries of a configuration, in the order of the file. */
export function* configEntries(config: NodeConfig): Generator<ConfigEntry> {
  for (const [section, settings] of SECTIONS) {
    for (const { property, definition } of settings) {
      yield {
        section,
        key: definition.key,
        text: definition.type.format(configValue(config, section, property)),
        isFree: false,
      };
    }

    // The sections with arbitrary keys are subsections of `[postgresql]`, and follow it.
    if (section !== "postgresql") continue;
    for (const { name } of FREE_SECTIONS) {
      for (const [key, text] of freeEntries(config, name)) yield { section: name, key, text, isFree: true };
    }
  }
}

/** Lists the settings that differ between two configurations. Returns names only, because values may be secret. */
export function changedSettings(before: NodeConfig, after: NodeConfig): string[] {
  const byName = (config: NodeConfig): Map<string, string> =>
    new Map(configEntries(config).map(({ section, key, text }) => [`${section}.${key}`, text]));
  const oldTexts = byName(before);
  const newTexts = byName(after);
  const names = new Set([...oldTexts.keys(), ...newTexts.keys()]);
  return [...names].filter((name) => oldTexts.get(name) !== newTexts.get(name));
}
