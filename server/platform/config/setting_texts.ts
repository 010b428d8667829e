/**
 * Generates configuration files. A command such as `pgraft init` collects unparsed settings from its flags, adds its
 * own, validates the result, and then formats it as a file.
 *
 * @module
 */
import { readFlagLayer } from "./flags.ts";
import { formatSections, quoteIniValue, type SectionLine } from "./ini.ts";
import { type LoadConfigResult, loadConfiguration } from "./load.ts";
import { KNOWN_SETTINGS, lookUpSettingName } from "./setting_names.ts";
import { formatConfigProblem } from "./sources.ts";

/** The texts of settings, by `section.key`. */
export type SettingTexts = Readonly<Record<string, string>>;

/**
 * Reads settings from flags, to write them into a file.
 *
 * @throws {Error} If a flag is unknown, or sets only the host or port of an address.
 */
export function settingsOfFlags(args: readonly string[]): SettingTexts {
  const { assignments, errors, configFile } = readFlagLayer(args);
  if (errors.length > 0) throw new Error(errors.map(formatConfigProblem).join("; "));
  if (configFile !== null) throw new Error("--config cannot be used here: use --dir to specify the output directory");
  return Object.fromEntries(assignments.map(({ name, key, text }) => {
    const target = lookUpSettingName(name, key);
    if (/[\r\n]/.test(text)) throw new Error(`${name} must not contain a line break`);
    if (target?.kind === "free") return [`${target.section.name}.${target.key}`, text];
    if (target?.kind === "setting" && target.part === "whole") return [target.setting.name, target.rewrite(text)];
    throw new Error(`${name} cannot be written to the configuration file: use a setting listed by pgraft serve --help`);
  }));
}

/** Validates settings before they are written to a file. It reads no file. */
export function loadSettingTexts(settings: SettingTexts): Promise<LoadConfigResult> {
  return loadConfiguration({
    args: Object.entries(settings).map(([name, text]) => `--set=${name}=${text}`),
    hidesFlags: true,
    env: {},
    readFile: () => Promise.resolve(null),
  });
}

/** Formats a configuration file, with the help of each setting as its comment. */
export function formatConfigFile(settings: SettingTexts): string {
  const lines: SectionLine[] = [];
  for (const { name, section, definition } of KNOWN_SETTINGS) {
    const text = settings[name];
    if (text === undefined) continue;
    lines.push({ section, line: `# ${definition.help}\n${definition.key} = ${quoteIniValue(text)}\n` });
  }

  // PostgreSQL parameters and pg_hba rules follow in the caller's order, because the first matching rule wins.
  for (const [name, text] of Object.entries(settings)) {
    const target = lookUpSettingName(name, name);
    if (target?.kind !== "free") continue;
    lines.push({ section: target.section.name, line: `${target.key} = ${quoteIniValue(text)}\n` });
  }
  return formatSections(lines).join("\n");
}
