import { quoteIniValue } from "./ini.ts";
import { type LoadConfigResult, loadConfiguration } from "./load.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import {
  formatConfigProblem,
  formatOrigin,
  type SettingOrigin,
} from "./origin.ts";
import {
  FREE_SECTIONS,
  KNOWN_SETTINGS,
  type KnownSetting,
  lookUpSettingName,
} from "./setting_names.ts";
import { CONFIG_SECTIONS } from "./settings.ts";
import { readArguments } from "./sources.ts";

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
function freeEntries(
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

/** The texts of settings, by `section.key`. */
export type SettingTexts = Readonly<Record<string, string>>;

/**
 * Reads settings from flags, to write them into a file.
 *
 * @throws {Error} If a flag is not a whole setting.
 */
export function settingsOfFlags(args: readonly string[]): SettingTexts {
  const { assignments, errors, configFile } = readArguments(args);
  if (errors.length > 0) {
    throw new Error(errors.map(formatConfigProblem).join("; "));
  }
  if (configFile !== null) {
    throw new Error(
      "--config names a file to read: give --dir for the directory to write",
    );
  }
  return Object.fromEntries(assignments.map(({ name, key, text }) => {
    const target = lookUpSettingName(name, key);
    if (/[\r\n]/.test(text)) {
      throw new Error(`${name} has a line break: remove it`);
    }
    if (target?.kind === "free") {
      return [`${target.section.name}.${target.key}`, text];
    }
    if (target?.kind === "setting" && target.part === "whole") {
      return [target.setting.name, target.rewrite(text)];
    }
    throw new Error(
      `${name} cannot be written: use a name of pgraft serve --help`,
    );
  }));
}

/** Formats a configuration file, with the help of each setting as its comment. */
export function formatConfigFile(settings: SettingTexts): string {
  const known = KNOWN_SETTINGS.flatMap(({ name, section, row }) => {
    const text = settings[name];
    if (text === undefined) return [];
    return {
      section,
      line: `# ${row.help}\n${row.key} = ${quoteIniValue(text)}\n`,
    };
  });
  const free = Object.entries(settings).flatMap(([name, text]) => {
    const target = lookUpSettingName(name, name);
    if (target?.kind !== "free") return [];
    return {
      section: target.section.name,
      line: `${target.key} = ${quoteIniValue(text)}\n`,
    };
  });
  return [...Map.groupBy([...known, ...free], ({ section }) => section)]
    .map(([section, rows]) =>
      `[${section}]\n${rows.map(({ line }) => line).join("")}`
    ).join("\n");
}

/** Checks settings that are in no file yet. Opens no file. */
export function loadSettingTexts(
  settings: SettingTexts,
): Promise<LoadConfigResult> {
  return loadConfiguration({
    args: Object.entries(settings).map(([name, text]) =>
      `--set=${name}=${text}`
    ),
    env: {},
    readFile: () => Promise.resolve(null),
  });
}
