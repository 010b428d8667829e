import {
  CLUSTER_SETTING_NAMES,
  hbaAsSettings,
  parseIni,
  quoteIniValue,
} from "../../server/config/mod.ts";
import type { ConfigJson } from "../../server/schemas/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";

const [CLUSTER, PARAMETERS, HBA] = [
  "cluster",
  "postgresql.parameters",
  "postgresql.hba",
];

function formatSection(
  name: string,
  entries: readonly (readonly [string, string | null])[],
): string[] {
  return [
    `[${name}]`,
    ...entries.map(([key, value]) => {
      if (value !== null) return `${key} = ${quoteIniValue(value)}`;
      throw new CommandFailure(
        "Only an administrator can export the configuration: use the node's socket or another token",
        EXIT.failure,
      );
    }),
  ];
}

/** Formats the cluster's configuration as sections of pgraft.conf. */
export function formatConfigSections(config: ConfigJson): string {
  return [
    ...formatSection(CLUSTER, Object.entries(config.cluster)),
    ...formatSection(PARAMETERS, Object.entries(config.parameters)),
    ...formatSection(
      HBA,
      (config.hba ?? []).map(({ name, rule }) => [name, rule]),
    ),
  ].join("\n");
}

/**
 * Reads such sections.
 *
 * @returns The settings, by the names that `config set` takes.
 * @throws {CommandFailure} With every line that is wrong.
 */
export function parseConfigSections(text: string): Map<string, string> {
  const { entries, errors } = parseIni(text);
  const misplaced = entries.filter(({ section, key }) =>
    section === CLUSTER
      ? !CLUSTER_SETTING_NAMES.includes(key)
      : section !== PARAMETERS && section !== HBA
  ).map(({ line, key }) => ({
    line,
    message:
      `${key} belongs in [${PARAMETERS}], [${HBA}], or a node's own file`,
  }));
  const wrong = [...errors, ...misplaced].map(({ line, message }) =>
    `Line ${line}: ${message}`
  );
  // An empty file is more likely an accident than the wish to remove every rule.
  if (entries.length === 0) wrong.push("It holds no setting");
  if (wrong.length > 0) {
    throw new CommandFailure(
      "The new configuration can't be read, and nothing was changed",
      EXIT.usage,
      wrong,
    );
  }
  const rules = entries.filter(({ section }) => section === HBA).map((
    { key, value },
  ) => ({ name: key, rule: value }));
  return new Map([
    ...entries.filter(({ section }) => section !== HBA).map(({ key, value }) =>
      [key.toLowerCase(), value] as const
    ),
    ...Object.entries(hbaAsSettings(rules)),
  ]);
}
