import { FREE_SECTIONS } from "./free_sections.ts";
import { quoteIniValue } from "./ini.ts";
import type { LoadConfigResult } from "./load.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import {
  formatConfigProblem,
  formatOrigin,
  type SettingOrigin,
} from "./origin.ts";
import { KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";
import { CONFIG_SECTIONS } from "./settings.ts";

const ASSIGNMENT_WIDTH = 48;
const HELP_INDENT = "        ";

const SECRET_NAME = /passphrase|secret|token|(^|[_.])password$/i;
const SECRET_VALUE = /passw(or)?d\s*=/i;

interface ReportLine {
  readonly key: string;
  readonly value: string;
  readonly origin: SettingOrigin | undefined;
}

function reportLine({ key, value, origin }: ReportLine): string {
  const assignment = `${key} = ${quoteIniValue(value)}`.trimEnd();
  const source = origin === undefined ? "default" : formatOrigin(origin);
  return `${assignment.padEnd(ASSIGNMENT_WIDTH)} ; ${source}`;
}

/** A parameter (`primary_conninfo`) or a pg_hba line (`ldapbindpasswd`) may contain a password. */
function freeLine(line: ReportLine): string {
  if (!SECRET_NAME.test(line.key) && !SECRET_VALUE.test(line.value)) {
    return reportLine(line);
  }
  const source = line.origin === undefined
    ? "default"
    : formatOrigin(line.origin);
  return `${
    `; ${line.key} is set and not shown`.padEnd(ASSIGNMENT_WIDTH)
  } ; ${source}`;
}

/** The entries of a section with arbitrary keys, verbatim. */
export function freeEntries(
  config: NodeConfig,
  section: typeof FREE_SECTIONS[number]["name"],
): readonly (readonly [string, string])[] {
  return section === "postgresql.parameters"
    ? [...config.postgresql.parameters]
    : config.postgresql.hba.map(({ name, rule }) => [name, rule] as const);
}

function settingsOf(section: string): readonly KnownSetting[] {
  return KNOWN_SETTINGS.filter((setting) => setting.section === section);
}

function sectionReport(
  result: LoadConfigResult & { readonly ok: true },
  section: string,
): string[] {
  const lines = settingsOf(section).map(({ name, property, row, section }) => {
    const value = row.type.format(
      configValue(result.config, section, property),
    );
    return reportLine({
      key: row.key,
      value,
      origin: result.sources.get(name),
    });
  });
  return [`[${section}]`, ...lines];
}

function freeReport(
  result: LoadConfigResult & { readonly ok: true },
): string[] {
  return FREE_SECTIONS.flatMap(({ name }) => {
    const entries = freeEntries(result.config, name);
    if (entries.length === 0) return [];
    const lines = entries.map(([key, value]) =>
      freeLine({ key, value, origin: result.sources.get(`${name}.${key}`) })
    );
    return [`[${name}]`, ...lines];
  });
}

/**
 * Formats the output of `pgraft serve --check`: every value with its source, as a valid configuration file, or all
 * errors. For secrets only the paths are shown.
 *
 * @param result The result of loading the configuration.
 * @returns The text, with a line feed at its end.
 */
export function formatCheckReport(result: LoadConfigResult): string {
  const warnings = result.warnings.map((warning) =>
    `; warning: ${formatConfigProblem(warning)}`
  );
  if (!result.ok) {
    const errors = result.errors.map((error) =>
      `error: ${formatConfigProblem(error)}`
    );
    const count = errors.length === 1 ? "1 error" : `${errors.length} errors`;
    return [...errors, ...warnings, `; ${count} in the configuration`, ""].join(
      "\n",
    );
  }
  const sections = Object.keys(CONFIG_SECTIONS).flatMap((section) => [
    ...sectionReport(result, section),
    ...(section === "postgresql" ? freeReport(result) : []),
  ]);
  return [...sections, ...warnings, ""].join("\n");
}

/** Says what a setting's default is, or that it is required. */
export function describeDefault({ row }: KnownSetting): string {
  if (row.derived !== undefined) return `default: ${row.derived}`;
  if (row.default === undefined) return "required";
  if (row.default === "") return "default: empty";
  return `default: ${row.default}${
    row.defaultIfThere === true ? " when it is there" : ""
  }`;
}

function settingHelp(setting: KnownSetting): string[] {
  const { row, flag, variable } = setting;
  return [
    `  ${flag} ${row.type.placeholder}`,
    `${HELP_INDENT}${row.help}`,
    `${HELP_INDENT}${describeDefault(setting)}; allowed: ${row.type.allowed}`,
    `${HELP_INDENT}${row.key} in [${setting.section}], ${variable}`,
  ];
}

/**
 * Writes the settings for the help of `pgraft serve`.
 *
 * @returns The text, with a line feed at its end.
 */
export function settingsHelp(): string {
  const sections = Object.keys(CONFIG_SECTIONS).flatMap((section) => [
    `[${section}]`,
    ...settingsOf(section).flatMap(settingHelp),
    "",
  ]);
  const free = FREE_SECTIONS.flatMap(({ name, help }) => [
    `[${name}]`,
    `  --set ${name}.KEY=VALUE`,
    `${HELP_INDENT}${help}`,
    "",
  ]);
  return [...sections, ...free].join("\n");
}
