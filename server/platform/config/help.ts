/**
 * Generates the list of settings in `pgraft serve --help` from their definitions.
 *
 * @module
 */
import { formatSections, type SectionLine } from "./ini.ts";
import { FREE_SECTIONS, KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";

const HELP_INDENT = "        ";

/** Says what a setting's default is, or that it is required. */
export function describeDefault({ definition }: KnownSetting): string {
  if (definition.derived !== undefined) return `default: ${definition.derived}`;
  if (definition.default === undefined) return "required";
  if (definition.default === "") return "default: empty";
  if (definition.defaultIfExists) return `default: ${definition.default} if it exists`;
  return `default: ${definition.default}`;
}

/** Formats the help of all settings, grouped by section. */
export function settingsHelp(): string {
  const fixed = KNOWN_SETTINGS.map(describeSetting);
  const free = FREE_SECTIONS.map(({ name, help }) => helpEntry(name, `--set ${name}.KEY=VALUE`, [help]));
  return formatSections([...fixed, ...free]).join("\n");
}

function describeSetting(setting: KnownSetting): SectionLine {
  const { section, definition, flag, variable } = setting;
  return helpEntry(section, `${flag} ${definition.type.placeholder}`, [
    definition.help,
    `${describeDefault(setting)}; allowed: ${definition.type.allowed}`,
    `${definition.key} in [${section}], ${variable}`,
  ]);
}

function helpEntry(section: string, usage: string, details: readonly string[]): SectionLine {
  const indented = details.map((detail) => `${HELP_INDENT}${detail}\n`);
  return { section, line: `  ${usage}\n${indented.join("")}` };
}
