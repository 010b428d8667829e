import { FREE_SECTIONS } from "./free_sections.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import { freeEntries } from "./report.ts";
import { KNOWN_SETTINGS } from "./setting_names.ts";

/**
 * Lists the settings that differ between two configurations. Returns names only, because values may be secret.
 *
 * @param before One configuration.
 * @param after The other.
 * @returns Names such as `log.level` and `postgresql.parameters.work_mem`.
 */
export function changedSettings(
  before: NodeConfig,
  after: NodeConfig,
): string[] {
  const settings = KNOWN_SETTINGS.filter(({ section, property, row }) =>
    row.type.format(configValue(before, section, property)) !==
      row.type.format(configValue(after, section, property))
  ).map(({ name }) => name);
  return [
    ...settings,
    ...FREE_SECTIONS.flatMap(({ name }) => {
      const [old, now] = [before, after].map((one) =>
        new Map(freeEntries(one, name))
      );
      const keys = new Set([...old?.keys() ?? [], ...now?.keys() ?? []]);
      return [...keys].filter((key) => old?.get(key) !== now?.get(key))
        .map((key) => `${name}.${key}`);
    }),
  ];
}
