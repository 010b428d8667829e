import { didYouMean, findNearestWord, whyUnreadable } from "../../../base/mod.ts";
import { splitArguments } from "./arguments.ts";
import { parseIni } from "./ini.ts";
import {
  keyOfSetting,
  KNOWN_SETTINGS,
  lookUpSettingName,
  nameOfFlag,
  nameOfVariable,
  type NameTarget,
  VARIABLE_PREFIX,
} from "./setting_names.ts";
import { BOOLEAN_TYPE } from "./sections/value_types.ts";

/** Names the configuration file, as the flag `--config` does. */
export const CONFIG_FILE_VARIABLE = "PGRAFT_CONFIG";
/** The configuration file to use, if it exists, when no other is named. */
export const DEFAULT_CONFIG_FILE = "/etc/pgraft/pgraft.conf";
/** A configuration is about a page long. A larger file was named by mistake. */
const MAX_FILE_LENGTH = 1024 * 1024;

/** Every flag of the configuration, by its own name. */
export const SETTING_FLAG_NAMES: readonly string[] = ["--config", "--set", ...KNOWN_SETTINGS.map(({ flag }) => flag)];

const SHORT_FLAGS: ReadonlyMap<string, string> = new Map([
  ["-c", "--config"],
  ["-l", "--log-level"],
  ["-L", "--log-file"],
  ["-p", "--pid-file"],
  ["-D", "--daemonize"],
]);

/** Environment variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>;

/** Reads a text file; null if there is none. Rejects if it cannot be read. */
export type ConfigFileReader = (path: string) => Promise<string | null>;

/** Where a value comes from. */
export type SettingOrigin =
  | {
    readonly kind: "default";
    /** The settings that the default was derived from; null for a plain default. */
    readonly from: string | null;
  }
  | {
    readonly kind: "file";
    readonly path: string;
    /** Counted from 1; 0 stands for the whole file. */
    readonly line: number;
  }
  | { readonly kind: "environment"; readonly variable: string }
  | { readonly kind: "flag"; readonly flag: string };

/** A configuration error or warning, with its location. */
export interface ConfigProblem {
  /** Null if the problem is about a missing setting. */
  readonly origin: SettingOrigin | null;
  readonly message: string;
  /** Whether this user may not read the file. */
  readonly isDenied?: boolean;
}

/** Formats the origin of a value. */
export function formatOrigin(origin: SettingOrigin): string {
  switch (origin.kind) {
    case "default":
      return origin.from === null ? "default" : `default, from ${origin.from}`;
    case "file":
      return origin.line === 0 ? origin.path : `${origin.path}:${origin.line}`;
    case "environment":
      return `env ${origin.variable}`;
    case "flag":
      return origin.flag;
  }
}

/** Writes a problem as one line. */
export function formatConfigProblem(problem: ConfigProblem): string {
  const { origin, message } = problem;
  if (origin === null || origin.kind === "default") return message;
  return `${formatOrigin(origin)}: ${message}`;
}

/** A value as it was written. */
export interface Assignment {
  /** `section.key`, or `key` where there is no section. */
  readonly name: string;
  readonly key: string;
  readonly text: string;
  readonly origin: SettingOrigin;
}

/** The assignments of one source: the file, the environment or the flags. */
export interface ConfigLayer {
  readonly assignments: readonly Assignment[];
  readonly errors?: readonly ConfigProblem[];
  readonly warnings?: readonly ConfigProblem[];
}

/** Reads the file that the user named, or else the default file if it exists. A translated one has no line numbers. */
export async function readFileLayer(
  named: string | null,
  readFile: ConfigFileReader,
  defaultFile = DEFAULT_CONFIG_FILE,
  isTranslated = false,
): Promise<ConfigLayer> {
  const path = named ?? defaultFile;
  const at = (line: number): SettingOrigin => ({ kind: "file", path, line: isTranslated ? 0 : line });
  const failed = (message: string): ConfigLayer => ({ assignments: [], errors: [{ origin: at(0), message }] });
  let text: string | null;
  try {
    text = await readFile(path);
  } catch (error) {
    const message = `The configuration cannot be read: ${whyUnreadable(path, error)}`;
    const isDenied = error instanceof Deno.errors.PermissionDenied;
    return { assignments: [], errors: [{ origin: at(0), message, ...isDenied && { isDenied } }] };
  }
  if (text === null) return named === null ? { assignments: [] } : failed("There is no such file");
  if (text.length > MAX_FILE_LENGTH) return failed("The file is over 1 MB, too large for a configuration");
  const { entries, errors } = parseIni(text);
  return {
    assignments: entries.map(({ section, key, value, line }) => ({
      name: section === "" ? key : `${section}.${key}`,
      key,
      text: value,
      origin: at(line),
    })),
    errors: errors.map(({ line, message }) => ({ origin: at(line), message })),
  };
}

/**
 * An empty variable counts as unset, because compose files pass missing variables on as empty. An unknown one is only a
 * warning, because other programs may use the prefix.
 */
export function readEnvironmentLayer(env: Environment): ConfigLayer {
  const assignments: Assignment[] = [];
  const warnings: ConfigProblem[] = [];
  for (const variable of Object.keys(env).sort()) {
    const text = env[variable];
    if (!text || !variable.startsWith(VARIABLE_PREFIX) || variable === CONFIG_FILE_VARIABLE) continue;
    const origin = { kind: "environment", variable } as const;
    const name = nameOfVariable(variable);
    if (name !== null) {
      assignments.push({ name, key: name, text: text.trim(), origin });
      continue;
    }
    const meant = findNearestWord(variable, [CONFIG_FILE_VARIABLE, ...KNOWN_SETTINGS.map((one) => one.variable)]);
    warnings.push({ origin, message: `Nothing reads this environment variable${didYouMean(meant)}` });
  }
  return { assignments, warnings };
}

/** The setting or ignored key that a flag stands for. */
function lookUpFlag(written: string): { flag: string; name: string; target: NameTarget | null } {
  const flag = SHORT_FLAGS.get(written) ?? written;
  const name = nameOfFlag(flag) ?? flag.slice(2).replaceAll("-", "_");
  return { flag, name, target: lookUpSettingName(name, name) };
}

/**
 * A boolean flag takes only a boolean. An unknown flag consumes the next word, so that its value is not reported as a
 * second mistake.
 */
function takesValue(flag: string, next?: string): boolean {
  const { target } = lookUpFlag(flag);
  return target?.kind !== "setting" || target.setting.row.type !== BOOLEAN_TYPE || BOOLEAN_TYPE.parse(next ?? "").ok;
}

/** Reads `--section-key VALUE`, `--set section.key=value` and `--config FILE`. A setting's aliases are flags too. */
export function readFlagLayer(
  args: readonly string[],
): ConfigLayer & { readonly errors: readonly ConfigProblem[]; readonly configFile: string | null } {
  const assignments: Assignment[] = [];
  const errors: ConfigProblem[] = [];
  let configFile: string | null = null;
  const refuse = (flag: string, message: string): number => errors.push({ origin: { kind: "flag", flag }, message });
  const assign = (flag: string, name: string, text: string, key = name): number =>
    assignments.push({ name, key, text: text.trim(), origin: { kind: "flag", flag } });
  for (const one of splitArguments(args, takesValue)) {
    const { flag, name, target } = lookUpFlag(one.flag ?? "");
    if (one.flag === null || !flag.startsWith("--")) {
      refuse(one.flag === null ? one.word : flag + (one.value ?? ""), "No such argument is expected here");
    } else if (flag === "--config") {
      if (!one.value) refuse(flag, "A file is missing after it");
      else if ((configFile ??= one.value) !== one.value) refuse(flag, `Both ${configFile} and ${one.value} are given`);
    } else if (flag === "--set") {
      const [, name, text = ""] = /^([^=]+)=(.*)$/s.exec(one.value ?? "")?.map((part) => part.trim()) ?? [];
      if (name === undefined) refuse(flag, "The flag needs section.key=value");
      else assign(`${flag} ${name}`, name, text, keyOfSetting(name));
    } else if (target === null || target.kind === "free") {
      refuse(flag, `There is no such flag${didYouMean(findNearestWord(flag, SETTING_FLAG_NAMES))}`);
    } else if (one.value !== null || target.kind !== "setting") {
      assign(flag, name, one.value ?? "");
    } else if (target.setting.row.type === BOOLEAN_TYPE) {
      assign(flag, name, "true");
    } else refuse(flag, `A value is missing after it; allowed: ${target.setting.row.type.allowed}`);
  }
  return { assignments, errors, configFile };
}
