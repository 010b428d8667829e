/**
 * The sources of a configuration. Each becomes a {@linkcode ConfigLayer} of unparsed assignments that remember their
 * origin. This module reads the file and the environment, flags.ts reads the command line, and values.ts merges them.
 *
 * @module
 */
import { didYouMean, findNearestWord, whyUnreadable } from "../../../base/mod.ts";
import { parseIni } from "./ini.ts";
import { KNOWN_SETTINGS, nameOfVariable, VARIABLE_PREFIX } from "./setting_names.ts";

/** Names the configuration file, as the flag `--config` does. */
export const CONFIG_FILE_VARIABLE = "PGRAFT_CONFIG";
/** The configuration file to use, if it exists, when no other is named. */
export const DEFAULT_CONFIG_FILE = "/etc/pgraft/pgraft.conf";
/** A configuration is about a page long. A larger file was named by mistake. */
const MAX_FILE_LENGTH = 1024 * 1024;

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
  /** The key without its section, for the aliases that are valid in any section. */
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

export interface FileLayerOptions {
  /** The file to read, if it exists, when the user names none. */
  readonly defaultFile?: string;
  /** Whether the reader translates another program's file. Errors then omit line numbers, which would not match. */
  readonly isTranslated?: boolean;
}

/** Reads the file that the user named, or else the default file if it exists. */
export async function readFileLayer(
  explicitPath: string | null,
  readFile: ConfigFileReader,
  { defaultFile = DEFAULT_CONFIG_FILE, isTranslated = false }: FileLayerOptions = {},
): Promise<ConfigLayer> {
  const path = explicitPath ?? defaultFile;
  const originAt = (line: number): SettingOrigin => ({ kind: "file", path, line: isTranslated ? 0 : line });
  const failed = (message: string): ConfigLayer => ({ assignments: [], errors: [{ origin: originAt(0), message }] });
  let text: string | null;
  try {
    text = await readFile(path);
  } catch (error) {
    const message = `Could not read the configuration file: ${whyUnreadable(path, error)}`;
    const isDenied = error instanceof Deno.errors.PermissionDenied;
    if (!isDenied) return failed(message);
    return { assignments: [], errors: [{ origin: originAt(0), message, isDenied }] };
  }

  if (text === null) {
    // The default file is optional, because flags and the environment can configure a node completely.
    return explicitPath === null
      ? { assignments: [] }
      : failed("File does not exist; to set up a new node, run pgraft init");
  }
  if (text.length > MAX_FILE_LENGTH) return failed("The configuration file is larger than 1 MB");

  const { entries, errors } = parseIni(text);
  return {
    assignments: entries.map(({ section, key, value, line }) => ({
      name: section === "" ? key : `${section}.${key}`,
      key,
      text: value,
      origin: originAt(line),
    })),
    errors: errors.map(({ line, message }) => ({ origin: originAt(line), message })),
  };
}

/**
 * Reads the `PGRAFT_*` variables. An empty one counts as unset, because compose files pass missing variables on as
 * empty. An unknown one is only a warning, because other programs may use the prefix.
 */
export function readEnvironmentLayer(env: Environment): ConfigLayer {
  const assignments: Assignment[] = [];
  const warnings: ConfigProblem[] = [];
  for (const variable of Object.keys(env).sort()) {
    const text = env[variable];
    const isSettingVariable = variable.startsWith(VARIABLE_PREFIX) && variable !== CONFIG_FILE_VARIABLE;
    if (!text || !isSettingVariable) continue;

    const origin = { kind: "environment", variable } as const;
    const name = nameOfVariable(variable);
    if (name !== null) {
      assignments.push({ name, key: name, text: text.trim(), origin });
      continue;
    }
    const suggestion = findNearestWord(variable, [
      CONFIG_FILE_VARIABLE,
      ...KNOWN_SETTINGS.map((setting) => setting.variable),
    ]);
    warnings.push({ origin, message: `Unknown environment variable${didYouMean(suggestion)}` });
  }
  return { assignments, warnings };
}
