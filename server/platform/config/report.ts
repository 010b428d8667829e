/**
 * Settings as text: the report of `pgraft serve --check`, the help, and the files that `pgraft init` generates.
 *
 * @module
 */
import { quoteIniValue } from "./ini.ts";
import { type LoadConfigResult, loadConfiguration } from "./load.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import {
  FREE_SECTIONS,
  type FreeSection,
  KNOWN_SETTINGS,
  type KnownSetting,
  lookUpSettingName,
} from "./setting_names.ts";
import { formatConfigProblem, formatOrigin, readFlagLayer } from "./sources.ts";

const ASSIGNMENT_WIDTH = 48;
const HELP_INDENT = "        ";

const SECTIONS = Map.groupBy(KNOWN_SETTINGS, ({ section }) => section);
const SECRET_NAME = /passphrase|secret|token|(^|[_.])password$/i;
const SECRET_VALUE = /passw(or)?d\s*=/i;

/** The texts of settings, by `section.key`. */
export type SettingTexts = Readonly<Record<string, string>>;

/** One setting of a configuration, formatted as it would be written in a file. */
interface SettingText {
  readonly section: string;
  readonly key: string;
  readonly text: string;
  /** Whether its section has arbitrary keys. */
  readonly isFree: boolean;
}

/** Output that belongs below a section's header. */
interface SectionLine {
  readonly section: string;
  readonly line: string;
}

/** The entries of a section with arbitrary keys, verbatim. */
function freeEntries({ postgresql }: NodeConfig, section: FreeSection["name"]): ReadonlyMap<string, string> {
  return section === "postgresql.parameters"
    ? postgresql.parameters
    : new Map(postgresql.hba.map(({ name, rule }) => [name, rule]));
}

/** The texts of a configuration by section and key, in the order of the file. */
function* textsOf(config: NodeConfig): Generator<SettingText> {
  for (const [section, settings] of SECTIONS) {
    for (const { property, row } of settings) {
      yield { section, key: row.key, text: row.type.format(configValue(config, section, property)), isFree: false };
    }
    if (section !== "postgresql") continue;
    for (const { name } of FREE_SECTIONS) {
      for (const [key, text] of freeEntries(config, name)) yield { section: name, key, text, isFree: true };
    }
  }
}

/** Groups lines by section. Returns one block of text for each, with its `[header]`. */
function formatSections(rows: readonly SectionLine[]): string[] {
  const sections = Map.groupBy(rows, ({ section }) => section);
  return [...sections].map(([section, lines]) => `[${section}]\n${lines.map(({ line }) => line).join("")}`);
}

/**
 * Formats the output of `pgraft serve --check`: every value with its source, as a valid configuration file, or all
 * errors. For secrets only the paths are shown.
 */
export function formatCheckReport(result: LoadConfigResult): string {
  const warnings = result.warnings.map((warning) => `; warning: ${formatConfigProblem(warning)}\n`).join("");
  if (!result.ok) {
    const errors = result.errors.map((error) => `error: ${formatConfigProblem(error)}\n`);
    const count = errors.length === 1 ? "1 error" : `${errors.length} errors`;
    return `${errors.join("")}${warnings}; ${count} in the configuration\n`;
  }

  const rows = [...textsOf(result.config)].map(({ section, key, text, isFree }) => {
    // A parameter (`primary_conninfo`) or a pg_hba line (`ldapbindpasswd`) may contain a password.
    const isSecret = isFree && (SECRET_NAME.test(key) || SECRET_VALUE.test(text));
    const shown = isSecret ? `; ${key} is set and not shown` : `${key} = ${quoteIniValue(text)}`.trimEnd();
    const origin = result.sources.get(`${section}.${key}`);
    return { section, line: `${shown.padEnd(ASSIGNMENT_WIDTH)} ; ${origin ? formatOrigin(origin) : "default"}\n` };
  });
  return formatSections(rows).join("") + warnings;
}

/** Says what a setting's default is, or that it is required. */
export function describeDefault({ row }: KnownSetting): string {
  if (row.derived !== undefined) return `default: ${row.derived}`;
  if (row.default === undefined) return "required";
  if (row.default === "") return "default: empty";
  return `default: ${row.default}${row.defaultIfExists === true ? " when it is there" : ""}`;
}

/** Writes the settings for the help of `pgraft serve`. */
export function settingsHelp(): string {
  const entry = (section: string, ...lines: string[]): SectionLine => ({
    section,
    line: `  ${lines.join(`\n${HELP_INDENT}`)}\n`,
  });
  return formatSections([
    ...KNOWN_SETTINGS.map((setting) => {
      const { section, row, flag, variable } = setting;
      return entry(
        section,
        `${flag} ${row.type.placeholder}`,
        row.help,
        `${describeDefault(setting)}; allowed: ${row.type.allowed}`,
        `${row.key} in [${section}], ${variable}`,
      );
    }),
    ...FREE_SECTIONS.map(({ name, help }) => entry(name, `--set ${name}.KEY=VALUE`, help)),
  ]).join("\n");
}

/** Lists the settings that differ between two configurations. Returns names only, because values may be secret. */
export function changedSettings(before: NodeConfig, after: NodeConfig): string[] {
  const byName = (config: NodeConfig): Map<string, string> =>
    new Map(textsOf(config).map(({ section, key, text }) => [`${section}.${key}`, text]));
  const oldTexts = byName(before);
  const newTexts = byName(after);
  const names = new Set([...oldTexts.keys(), ...newTexts.keys()]);
  return [...names].filter((name) => oldTexts.get(name) !== newTexts.get(name));
}

/**
 * Reads settings from flags, to write them into a file.
 *
 * @throws {Error} If a flag is not a whole setting.
 */
export function settingsOfFlags(args: readonly string[]): SettingTexts {
  const { assignments, errors, configFile } = readFlagLayer(args);
  if (errors.length > 0) throw new Error(errors.map(formatConfigProblem).join("; "));
  if (configFile !== null) throw new Error("--config names a file to read: give --dir for the directory to write");
  return Object.fromEntries(assignments.map(({ name, key, text }) => {
    const target = lookUpSettingName(name, key);
    if (/[\r\n]/.test(text)) throw new Error(`${name} has a line break: remove it`);
    if (target?.kind === "free") return [`${target.section.name}.${target.key}`, text];
    if (target?.kind === "setting" && target.part === "whole") return [target.setting.name, target.rewrite(text)];
    throw new Error(`${name} cannot be written: use a name of pgraft serve --help`);
  }));
}

/** Formats a configuration file, with the help of each setting as its comment. */
export function formatConfigFile(settings: SettingTexts): string {
  const known = KNOWN_SETTINGS.flatMap(({ name, section, row }) => {
    const text = settings[name];
    if (text === undefined) return [];
    return { section, line: `# ${row.help}\n${row.key} = ${quoteIniValue(text)}\n` };
  });
  const free = Object.entries(settings).flatMap(([name, text]) => {
    const target = lookUpSettingName(name, name);
    if (target?.kind !== "free") return [];
    return { section: target.section.name, line: `${target.key} = ${quoteIniValue(text)}\n` };
  });
  return formatSections([...known, ...free]).join("\n");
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
