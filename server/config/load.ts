import { invariant } from "../../base/mod.ts";
import { readArguments } from "./arguments.ts";
import { type ConfigFileReader, readFileLayer } from "./config_file.ts";
import { crossCheckSettings } from "./cross_checks.ts";
import { resolveDerivedValues } from "./derive.ts";
import {
  CONFIG_FILE_VARIABLE,
  type Environment,
  readEnvironment,
} from "./environment.ts";
import {
  buildConfig,
  type FreeValues,
  type NodeConfig,
} from "./node_config.ts";
import {
  compareConfigProblems,
  type ConfigProblem,
  formatOrigin,
  type SettingOrigin,
} from "./origin.ts";
import { collectRawSettings, type RawSettings } from "./raw_settings.ts";
import {
  resolveAllSettings,
  type ResolveContext,
  resolvedValueOf,
  type ResolvedValues,
} from "./resolve_values.ts";
import { KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";
import { POSTGRESQL_SETTINGS } from "./settings.ts";

/** The configuration file to use, if it exists, when no other is named. */
export const DEFAULT_CONFIG_FILE = "/etc/pgraft/pgraft.conf";

/** Options of {@linkcode loadConfiguration}. */
export interface LoadConfigOptions {
  /** The arguments after the command, without flags of the command itself (`--check`, `--help`). */
  readonly args: readonly string[];
  /** The environment variables. */
  readonly env: Environment;
  /** How files are read. */
  readonly readFile: ConfigFileReader;
  /**
   * The file to use, if it exists, when no other is named.
   *
   * @default {DEFAULT_CONFIG_FILE}
   */
  readonly defaultFile?: string;
}

/** A configuration, or all of its errors. */
export type LoadConfigResult =
  | {
    readonly ok: true;
    readonly config: NodeConfig;
    /** Where each value comes from, by `section.key`. */
    readonly sources: ReadonlyMap<string, SettingOrigin>;
    readonly warnings: readonly ConfigProblem[];
  }
  | {
    readonly ok: false;
    readonly errors: readonly ConfigProblem[];
    readonly warnings: readonly ConfigProblem[];
  };

async function fileExists(
  path: string,
  readFile: ConfigFileReader,
): Promise<boolean> {
  try {
    return await readFile(path) !== null;
  } catch {
    // The file exists but is unreadable. The code that needs it gives a better error.
    return true;
  }
}

/** Finds the settings whose default names an optional file that is missing. */
async function absentDefaults(
  readFile: ConfigFileReader,
): Promise<ReadonlySet<KnownSetting>> {
  const absent = new Set<KnownSetting>();
  for (const setting of KNOWN_SETTINGS) {
    const { defaultIfThere, default: path } = setting.row;
    if (defaultIfThere !== true || path === undefined) continue;
    if (!await fileExists(path, readFile)) absent.add(setting);
  }
  return absent;
}

function freeValues(given: RawSettings): FreeValues {
  const parameters = [...given.free.get("postgresql.parameters") ?? []];
  const hba = [...given.free.get("postgresql.hba") ?? []];
  return {
    parameters: new Map(parameters.map(([key, { text }]) => [key, text])),
    hba: hba.map(([name, { text }]) => ({ name, rule: text })),
  };
}

/** The `[postgresql]` settings that also apply to a witness. */
const WITNESS_SETTINGS = ["postgresql.managed", "postgresql.os_user"];

/** One warning for all settings that are ignored because PostgreSQL is not managed. */
function ignoredSettingsWarning(
  values: ResolvedValues,
  sources: ReadonlyMap<string, SettingOrigin>,
): ConfigProblem[] {
  if (resolvedValueOf(values, POSTGRESQL_SETTINGS.managed) !== false) return [];
  const ignored = [...sources].flatMap(([name, origin]) => {
    const isIgnored = /^(postgresql|router)\./.test(name) &&
      !WITNESS_SETTINGS.includes(name);
    return isIgnored && origin.kind !== "default"
      ? [`${name} (${formatOrigin(origin)})`]
      : [];
  });
  if (ignored.length === 0) return [];
  return [{
    origin: values.get(POSTGRESQL_SETTINGS.managed)?.origin ?? null,
    message:
      `postgresql.managed is false, so PostgreSQL, router and SQL bridge are off; ignored: ${
        ignored.join(", ")
      }`,
  }];
}

function sourcesOf(
  given: RawSettings,
  values: ResolvedValues,
): Map<string, SettingOrigin> {
  const sources = new Map<string, SettingOrigin>();
  for (const { name, row } of KNOWN_SETTINGS) {
    const origin = values.get(row)?.origin;
    if (origin !== undefined) sources.set(name, origin);
  }
  for (const [section, entries] of given.free) {
    for (const [key, { origin }] of entries) {
      sources.set(`${section}.${key}`, origin);
    }
  }
  return sources;
}

/**
 * Reads the configuration of a node: flags over environment over file over defaults.
 *
 * @param options The sources.
 * @returns The configuration with the source of every value, or all errors at once.
 *
 * @example Usage
 * ```ts
 * import { loadConfiguration } from "./load.ts";
 *
 * const result = await loadConfiguration({
 *   args: ["--node-id", "1", "--raft-listen", "127.0.0.1:7400"],
 *   env: { PGRAFT_CLUSTER_MEMBERS: "1@127.0.0.1:7400" },
 *   readFile: () => Promise.resolve(null),
 * });
 * if (!result.ok) throw new Error("This is all that a node alone needs");
 * if (result.config.raft.electionTimeoutMs !== 1000) throw new Error("The default is 1 s");
 * ```
 */
export async function loadConfiguration(
  options: LoadConfigOptions,
): Promise<LoadConfigResult> {
  const { args, env, readFile, defaultFile = DEFAULT_CONFIG_FILE } = options;
  const flags = readArguments(args);
  const path = flags.configFile ?? (env[CONFIG_FILE_VARIABLE] || null);
  const file = await readFileLayer({
    path,
    defaultPath: defaultFile,
    readFile,
  });
  const given = collectRawSettings([file, readEnvironment(env), flags]);
  const context: ResolveContext = {
    given: given.settings,
    values: new Map(),
    errors: [...given.errors],
  };
  const absent = await absentDefaults(readFile);
  resolveAllSettings(
    context,
    (setting) => absent.has(setting) ? "" : setting.row.default,
  );
  resolveDerivedValues(
    context,
    given.free.get("postgresql.parameters")?.has("ssl") ?? false,
  );
  const errors = [...context.errors, ...crossCheckSettings(context.values)];
  const sources = sourcesOf(given, context.values);
  const warnings = [
    ...given.warnings,
    ...ignoredSettingsWarning(context.values, sources),
  ];
  warnings.sort(compareConfigProblems);
  if (errors.length > 0) {
    return { ok: false, errors: errors.sort(compareConfigProblems), warnings };
  }
  for (const { name, row } of KNOWN_SETTINGS) {
    invariant(context.values.has(row), `${name} has a value`);
  }
  const config = buildConfig(context.values, freeValues(given));
  return { ok: true, config, sources, warnings };
}
