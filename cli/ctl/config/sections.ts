/**
 * Converts the cluster-wide configuration to and from the sections of pgraft.conf, for exporting and editing it.
 *
 * @module
 */
import type { ConfigJson } from "../../../server/cluster_config/schemas.ts";
import { type IniEntry, parseIni, quoteIniValue } from "../../../server/platform/config/ini.ts";
import { hbaAsSettings } from "../../../server/platform/config/sections/hba.ts";
import { keyOfSetting } from "../../../server/platform/config/setting_names.ts";
import { isClusterSetting, SHARED_SETTINGS } from "../../../server/platform/config/shared_settings.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";

const CLUSTER = "cluster";
const PARAMETERS = "postgresql.parameters";
const HBA = "postgresql.hba";

/** Formats one section. Throws for a null value, which the API hides from this caller: an export must be complete. */
function formatSection(name: string, entries: readonly (readonly [string, string | null])[]): string[] {
  const lines = [`[${name}]`];
  for (const [key, value] of entries) {
    if (value === null) {
      throw commandFailure(
        "Only an administrator can export the configuration: use the node's socket or an administrator token",
      );
    }
    lines.push(`${key} = ${quoteIniValue(value)}`);
  }
  return lines;
}

/** Formats the cluster's configuration as sections of pgraft.conf. */
export function formatConfigSections(config: ConfigJson): string {
  const bySection = Map.groupBy(
    Object.entries(config.cluster),
    ([name]) => SHARED_SETTINGS.get(name)?.section ?? CLUSTER,
  );
  const lines: string[] = [];
  for (const [section, entries] of bySection) {
    lines.push(...formatSection(section, entries.map(([name, text]) => [keyOfSetting(name), text])));
  }
  lines.push(...formatSection(PARAMETERS, Object.entries(config.parameters)));
  lines.push(...formatSection(HBA, config.hba.map(({ name, rule }) => [name, rule])));
  return lines.join("\n");
}

/** Returns the API's name for an entry, such as `work_mem` or `backup.repository`. */
function nameOf({ section, key }: IniEntry): string {
  const isUnqualified = section === CLUSTER || section === PARAMETERS;
  return (isUnqualified ? key : `${section}.${key}`).toLowerCase();
}

function isClusterWide(entry: IniEntry): boolean {
  return entry.section === PARAMETERS || entry.section === HBA || isClusterSetting(nameOf(entry));
}

/**
 * Parses the format of {@linkcode formatConfigSections} into settings by name.
 *
 * @throws {CommandFailure} With every line that is wrong.
 */
export function parseConfigSections(text: string): Map<string, string> {
  const { entries, errors } = parseIni(text);
  const problems = errors.map(({ line, message }) => `Line ${line}: ${message}`);
  for (const entry of entries) {
    if (isClusterWide(entry)) continue;
    problems.push(
      `Line ${entry.line}: ${entry.key} belongs in [${PARAMETERS}], [${HBA}], or a node's configuration file`,
    );
  }
  // An empty file is more likely an accident than the wish to remove every rule.
  if (entries.length === 0) problems.push("The file contains no settings");
  if (problems.length > 0) {
    throw usageFailure("The new configuration is invalid, so nothing was changed", ...problems);
  }

  const rules = entries.filter(({ section }) => section === HBA).map(({ key, value }) => ({ name: key, rule: value }));
  return new Map([
    ...entries.filter(({ section }) => section !== HBA).map((entry) => [nameOf(entry), entry.value] as const),
    ...Object.entries(hbaAsSettings(rules)),
  ]);
}
