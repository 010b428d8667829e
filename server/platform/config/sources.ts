import {
  findNearestWord,
  parseHostPort,
  splitFlag,
  takeFlagValue,
  type WrittenFlag,
} from "../../../base/mod.ts";
import {
  type ConfigLayer,
  type ConfigProblem,
  formatOrigin,
  type SettingAssignment,
  type SettingOrigin,
} from "./origin.ts";
import {
  type FreeSection,
  KNOWN_SETTINGS,
  type KnownSetting,
  lookUpSettingName,
  nameOfVariable,
  type NameTarget,
  suggestSettingName,
  type ValuePart,
  VARIABLE_PREFIX,
} from "./setting_names.ts";
import {
  BOOLEAN_TYPE,
  hasControlCharacter,
  type SettingDefinition,
} from "./value_types.ts";

/** Names the configuration file, as the flag `--config` does. */
export const CONFIG_FILE_VARIABLE = "PGRAFT_CONFIG";
const MAX_SHOWN = 80;

/** The unparsed value of a setting. */
interface RawValue {
  /** The name or alias that the user wrote. */
  readonly name: string;
  readonly text: string;
  readonly origin: SettingOrigin;
  /** The precedence of the source; the higher wins. */
  readonly rank: number;
}

/** The raw input for one setting: the whole value, or host and port under legacy names. */
type RawValueParts = Partial<Record<ValuePart, RawValue>>;

/** All raw settings, after precedence is applied and before parsing. */
export interface RawSettings {
  /** By the setting's name. */
  readonly settings: ReadonlyMap<string, RawValueParts>;
  /** By `section.key`, in the order of the sources. */
  readonly free: ReadonlyMap<
    FreeSection["name"],
    ReadonlyMap<string, RawValue>
  >;
  readonly errors: readonly ConfigProblem[];
  readonly warnings: readonly ConfigProblem[];
}

interface Collector {
  readonly settings: Map<string, RawValueParts>;
  readonly free: Map<FreeSection["name"], Map<string, RawValue>>;
  readonly errors: ConfigProblem[];
  readonly warnings: ConfigProblem[];
}

function conflict(
  given: RawValue,
  other: RawValue,
  name: string,
): ConfigProblem {
  const one = given.name === name ? name : `${given.name} (${name})`;
  const two = other.name === name ? "" : ` as ${other.name}`;
  return {
    origin: given.origin,
    message: `${one} is already set${two} at ${
      formatOrigin(other.origin)
    }; keep one of them`,
  };
}

/** Within one source, a whole value conflicts with its parts. */
function conflictingParts(part: ValuePart): readonly ValuePart[] {
  return part === "whole" ? ["whole", "host", "port"] : [part, "whole"];
}

function addSetting(
  collector: Collector,
  setting: KnownSetting,
  part: ValuePart,
  given: RawValue,
): void {
  const parts = collector.settings.get(setting.name) ?? {};
  for (const rival of conflictingParts(part)) {
    const other = parts[rival];
    if (other === undefined || other.rank < given.rank) continue;
    if (rival === part && other.text === given.text) continue;
    collector.errors.push(conflict(given, other, setting.name));
    return;
  }
  const kept = part === "whole" ? {} : parts;
  collector.settings.set(setting.name, { ...kept, [part]: given });
}

function addFreeEntry(
  collector: Collector,
  section: FreeSection,
  key: string,
  given: RawValue,
): void {
  const { origin } = given;
  const refused = hasControlCharacter(given.text)
    ? "has a control character; allowed: text of one line"
    : section.validate(key, given.text);
  if (refused !== null) {
    const message = `${section.name}.${key} ${refused}`;
    collector.errors.push({ origin, message });
    return;
  }
  const entries = collector.free.get(section.name) ??
    new Map<string, RawValue>();
  const other = entries.get(key);
  if (other?.rank === given.rank && other.text !== given.text) {
    collector.errors.push(conflict(given, other, `${section.name}.${key}`));
    return;
  }
  collector.free.set(section.name, entries.set(key, given));
}

function unknown(assignment: SettingAssignment): ConfigProblem {
  const meant = suggestSettingName(assignment.name);
  const hint = meant === null
    ? "; pgraft serve --help lists all settings"
    : `; did you mean ${meant}`;
  return {
    origin: assignment.origin,
    message: `${assignment.name} is no setting${hint}`,
  };
}

function warnOnce(collector: Collector, warning: ConfigProblem): void {
  const isKnown = collector.warnings.some(({ message }) =>
    message === warning.message
  );
  if (!isKnown) collector.warnings.push(warning);
}

function addAssignment(
  collector: Collector,
  target: NameTarget,
  assignment: SettingAssignment,
  rank: number,
): void {
  const { name, text, origin } = assignment;
  switch (target.kind) {
    case "setting": {
      const given = { name, text: target.rewrite(text), origin, rank };
      return addSetting(collector, target.setting, target.part, given);
    }
    case "free":
      return addFreeEntry(collector, target.section, target.key, {
        name,
        text,
        origin,
        rank,
      });
    case "inert":
      warnOnce(collector, {
        origin,
        message: `${name} has no meaning here: ${target.reason}`,
      });
  }
}

/**
 * Maps the assignments of all sources to their settings.
 *
 * @param layers The sources, lowest precedence first.
 * @returns The winning values, and a problem for each unknown, ignored or duplicate name.
 */
export function collectRawSettings(
  layers: readonly ConfigLayer[],
): RawSettings {
  const collector: Collector = {
    settings: new Map(),
    free: new Map(),
    errors: layers.flatMap((layer) => layer.errors),
    warnings: layers.flatMap((layer) => layer.warnings),
  };
  for (const [rank, layer] of layers.entries()) {
    for (const assignment of layer.assignments) {
      const target = lookUpSettingName(assignment.name, assignment.key);
      if (target === null) collector.errors.push(unknown(assignment));
      else addAssignment(collector, target, assignment, rank);
    }
  }
  return collector;
}

/** The settings from the command line. */
interface ArgumentsLayer extends ConfigLayer {
  /** The file of `--config`, or null. */
  readonly configFile: string | null;
}

const SHORT_FLAGS: ReadonlyMap<string, string> = new Map([
  ["-c", "--config"],
  ["-l", "--log-level"],
  ["-L", "--log-file"],
  ["-p", "--pid-file"],
  ["-D", "--daemonize"],
]);

interface ArgumentParser {
  readonly rest: string[];
  readonly assignments: SettingAssignment[];
  readonly errors: ConfigProblem[];
  configFile: string | null;
}

function nameOfFlag(flag: string): string {
  const setting = KNOWN_SETTINGS.find((known) => known.flag === flag);
  return setting?.name ?? flag.slice(2).replaceAll("-", "_");
}

function isBoolean(target: NameTarget): boolean {
  return target.kind === "setting" && target.setting.row.type === BOOLEAN_TYPE;
}

function isBooleanText(text: string): boolean {
  return BOOLEAN_TYPE.parse(text).ok;
}

function refuse(parser: ArgumentParser, flag: string, message: string): void {
  parser.errors.push({ origin: { kind: "flag", flag }, message });
}

function readConfigFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const path = takeFlagValue(flag.inline, parser.rest);
  if (path === null || path === "") {
    return refuse(parser, flag.name, "A file is missing after it");
  }
  if (parser.configFile !== null && parser.configFile !== path) {
    return refuse(
      parser,
      flag.name,
      `Both ${parser.configFile} and ${path} are given`,
    );
  }
  parser.configFile = path;
}

function readSetFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const pair = takeFlagValue(flag.inline, parser.rest) ?? "";
  const equals = pair.indexOf("=");
  if (equals <= 0) {
    return refuse(parser, flag.name, "The flag needs section.key=value");
  }
  const name = pair.slice(0, equals).trim();
  const origin = { kind: "flag", flag: `${flag.name} ${name}` } as const;
  const key = name.slice(name.lastIndexOf(".") + 1);
  parser.assignments.push({
    name,
    key,
    text: pair.slice(equals + 1).trim(),
    origin,
  });
}

function unknownFlag(flag: string): string {
  const known = [
    "--config",
    "--set",
    ...KNOWN_SETTINGS.map((setting) => setting.flag),
  ];
  const meant = findNearestWord(flag, known);
  return `There is no such flag${
    meant === null ? "" : `; did you mean ${meant}`
  }`;
}

function readSettingFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const name = nameOfFlag(flag.name);
  const target = lookUpSettingName(name, name);
  if (target === null || target.kind === "free") {
    // Skip the next argument: it is most likely the flag's value, not a second mistake.
    takeFlagValue(flag.inline, parser.rest);
    return refuse(parser, flag.name, unknownFlag(flag.name));
  }
  // A boolean flag alone means true; it takes the next argument only when that is a boolean.
  const text = isBoolean(target)
    ? takeFlagValue(flag.inline, parser.rest, isBooleanText) ?? "true"
    : takeFlagValue(flag.inline, parser.rest);
  if (text === null && target.kind === "setting") {
    const { allowed } = target.setting.row.type;
    return refuse(
      parser,
      flag.name,
      `A value is missing after it; allowed: ${allowed}`,
    );
  }
  const origin = { kind: "flag", flag: flag.name } as const;
  parser.assignments.push({
    name,
    key: name,
    text: (text ?? "").trim(),
    origin,
  });
}

function readArgument(argument: string, parser: ArgumentParser): void {
  const { name, inline } = splitFlag(argument);
  const flag = { name: SHORT_FLAGS.get(name) ?? name, inline };
  if (!flag.name.startsWith("--") || flag.name === "--") {
    return refuse(parser, argument, "No such argument is expected here");
  }
  if (flag.name === "--config") return readConfigFlag(flag, parser);
  if (flag.name === "--set") return readSetFlag(flag, parser);
  readSettingFlag(flag, parser);
}

/**
 * Reads the settings on the command line: `--section-key VALUE`, `--section-key=VALUE`,
 * `--set section.key=value` and `--config FILE`. Other names of a setting work as flags too.
 *
 * @param args The arguments after the command, without the command's own flags.
 * @returns The settings and errors found.
 */
export function readArguments(args: readonly string[]): ArgumentsLayer {
  const parser: ArgumentParser = {
    rest: [...args],
    assignments: [],
    errors: [],
    configFile: null,
  };
  for (;;) {
    const argument = parser.rest.shift();
    if (argument === undefined) break;
    readArgument(argument, parser);
  }
  const { assignments, errors, configFile } = parser;
  return { assignments, errors, warnings: [], configFile };
}

/** Environment variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>;

function unknownVariable(variable: string): ConfigProblem {
  const known = [
    CONFIG_FILE_VARIABLE,
    ...KNOWN_SETTINGS.map((setting) => setting.variable),
  ];
  const meant = findNearestWord(variable, known);
  const hint = meant === null ? "" : `; did you mean ${meant}`;
  return {
    origin: { kind: "environment", variable },
    message: `Nothing reads this environment variable${hint}`,
  };
}

/**
 * Reads settings from the environment. An empty variable counts as unset, because compose files pass missing
 * variables on as empty.
 *
 * @param environment The variables.
 * @returns The settings. Other programs may use the `PGRAFT_` prefix, so an unknown variable is only a warning.
 */
export function readEnvironment(environment: Environment): ConfigLayer {
  const assignments: SettingAssignment[] = [];
  const warnings: ConfigProblem[] = [];
  for (const variable of Object.keys(environment).sort()) {
    const text = environment[variable] ?? "";
    const isOurs = variable.startsWith(VARIABLE_PREFIX) &&
      variable !== CONFIG_FILE_VARIABLE;
    if (!isOurs || text === "") continue;
    const name = nameOfVariable(variable);
    if (name === null) {
      warnings.push(unknownVariable(variable));
      continue;
    }
    const origin = { kind: "environment", variable } as const;
    assignments.push({ name, key: name, text: text.trim(), origin });
  }
  return { assignments, errors: [], warnings };
}

/** A parsed value and its origin. */
interface ResolvedValue {
  readonly value: unknown;
  readonly origin: SettingOrigin;
}

/** The values that are known so far, by their rows in the table. */
export type ResolvedValues = Map<SettingDefinition<unknown>, ResolvedValue>;

/** The raw settings, and the values and errors resolved so far. */
export interface ResolveContext {
  readonly given: ReadonlyMap<string, RawValueParts>;
  readonly values: ResolvedValues;
  readonly errors: ConfigProblem[];
}

/**
 * Returns the resolved value of a setting.
 *
 * @param values The values.
 * @param row The setting's row.
 * @returns The value, or undefined when it could not be read.
 */
export function resolvedValueOf<T>(
  values: ResolvedValues,
  row: SettingDefinition<T>,
): T | undefined {
  // The cast is safe: a row only stores values that its own type parsed.
  return values.get(row)?.value as T | undefined;
}

/** Overrides the host and port of an address with those that were set separately. */
function withParts(whole: string | null, parts: RawValueParts): string | null {
  if (parts.host === undefined && parts.port === undefined) return whole;
  const base = whole === null ? null : parseHostPort(whole);
  if (whole !== null && base === null) return whole;
  const host = parts.host?.text ?? base?.host;
  const port = parts.port?.text ?? base?.port;
  if (host === undefined || port === undefined) return null;
  const bare = host.replace(/^\[(.*)\]$/, "$1");
  return `${bare.includes(":") ? `[${bare}]` : bare}:${port}`;
}

function highestRanked(
  texts: readonly (RawValue | undefined)[],
): RawValue | null {
  return texts.reduce<RawValue | null>((best, text) => {
    if (text === undefined) return best;
    return best === null || text.rank > best.rank ? text : best;
  }, null);
}

function quoteTruncated(text: string): string {
  return JSON.stringify(
    text.length > MAX_SHOWN ? `${text.slice(0, MAX_SHOWN)}…` : text,
  );
}

/** The default for a setting that is unset or only partly set. */
export interface SettingFallback {
  /** The value as it would be written. */
  readonly text: string;
  /** The settings that the default was derived from; null for a plain default. */
  readonly from: string | null;
}

/**
 * Parses one setting and adds its value or error to the context.
 *
 * @param context The context.
 * @param setting The setting.
 * @param fallback The default, or null if there is none.
 * @returns Whether there was a value, valid or not.
 */
export function resolveValue(
  context: ResolveContext,
  setting: KnownSetting,
  fallback: SettingFallback | null,
): boolean {
  const parts = context.given.get(setting.name) ?? {};
  const { derived, type } = setting.row;
  // An empty derived setting counts as unset, unless empty means "off".
  const mayBeEmpty = derived === undefined || type.parse("").ok;
  const written = !mayBeEmpty && parts.whole?.text === ""
    ? undefined
    : parts.whole;
  const text = withParts(written?.text ?? fallback?.text ?? null, parts);
  if (text === null) return false;
  const source = highestRanked([written, parts.host, parts.port]);
  const origin: SettingOrigin = source?.origin ??
    { kind: "default", from: fallback?.from ?? null };
  const parsed = type.parse(text);
  if (parsed.ok) {
    context.values.set(setting.row, { value: parsed.value, origin });
    return true;
  }
  const label = source === null || source.name === setting.name
    ? setting.name
    : `${source.name} (${setting.name})`;
  const what = setting.row.leadsToSecret === true
    ? "a text that is not shown"
    : quoteTruncated(text);
  const reason = parsed.reason === undefined ? "" : `: ${parsed.reason}`;
  const message = `${label} is ${what}${reason}; allowed: ${type.allowed}`;
  context.errors.push({ origin, message });
  return true;
}

function howToSet(setting: KnownSetting): string {
  return `set ${setting.row.key} in [${setting.section}], ${setting.flag} or ${setting.variable}`;
}

/**
 * Resolves all settings except the derived ones.
 *
 * @param context The context; values and errors are added to it.
 * @param defaultOf Returns the text of a setting's default.
 */
export function resolveAllSettings(
  context: ResolveContext,
  defaultOf: (setting: KnownSetting) => string | undefined,
): void {
  for (const setting of KNOWN_SETTINGS) {
    if (setting.row.derived !== undefined) continue;
    const text = defaultOf(setting);
    const fallback = text === undefined ? null : { text, from: null };
    if (resolveValue(context, setting, fallback)) continue;
    context.errors.push({
      origin: null,
      message: `${setting.name} is not set and has no default; ${
        howToSet(setting)
      }; allowed: ${setting.row.type.allowed}`,
    });
  }
}
