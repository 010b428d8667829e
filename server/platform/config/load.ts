/**
 * Loads and validates a node's configuration. Flags override the environment, which overrides the file, which overrides
 * the defaults. All errors are collected, so that the operator can fix them in one pass.
 *
 * @module
 */
import { invariant, nullIf, present } from "../../../base/mod.ts";
import { withBackupSetup } from "./backup_setup.ts";
import { crossCheckSettings } from "./cross_checks.ts";
import { API_SOCKET_FILE, deriveDefaults, deriveInDataDir } from "./derived_defaults.ts";
import { readFlagLayer } from "./flags.ts";
import { buildConfig, type NodeConfig } from "./node_config.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import type { SettingDefinition } from "./sections/value_types.ts";
import { KNOWN_SETTINGS, settingName } from "./setting_names.ts";
import { API_SETTINGS, NODE_SETTINGS } from "./settings.ts";
import {
  CONFIG_FILE_VARIABLE,
  type ConfigFileReader,
  type ConfigProblem,
  DEFAULT_CONFIG_FILE,
  type Environment,
  type FileLayerOptions,
  formatConfigProblem,
  formatOrigin,
  readEnvironmentLayer,
  readFileLayer,
  type SettingOrigin,
} from "./sources.ts";
import { SettingValues } from "./values.ts";

/** The `[postgresql]` settings that also apply to a witness, which is a node that runs no PostgreSQL. */
const WITNESS_SETTINGS = [POSTGRESQL_SETTINGS.managed, POSTGRESQL_SETTINGS.osUser].map(settingName);

/** Problems are listed by origin, and those of the file by line. */
const ORIGIN_ORDER: readonly SettingOrigin["kind"][] = ["file", "environment", "flag", "default"];

/** A valid configuration, or the errors that prevent one. Both may come with warnings. */
export type LoadConfigResult =
  | {
    readonly ok: true;
    readonly config: NodeConfig;
    /** Where each value comes from, by `section.key`. */
    readonly sources: ReadonlyMap<string, SettingOrigin>;
    readonly warnings: readonly ConfigProblem[];
  }
  | { readonly ok: false; readonly errors: readonly ConfigProblem[]; readonly warnings: readonly ConfigProblem[] };

/** A configuration without errors. */
export type ValidConfig = Extract<LoadConfigResult, { readonly ok: true }>;

interface LoadOptions extends FileLayerOptions {
  /** The arguments after the command, without flags of the command itself. */
  readonly args: readonly string[];
  readonly env: Environment;
  readonly readFile: ConfigFileReader;
  /** Whether `args` were generated rather than typed. Errors then do not name the flags. */
  readonly hidesFlags?: boolean;
}

/** Sorts by `ORIGIN_ORDER`. A missing setting has no origin, and comes last with the defaults. */
function compareProblems(first: ConfigProblem, second: ConfigProblem): number {
  const a = first.origin;
  const b = second.origin;
  if (a?.kind === "file" && b?.kind === "file") return a.line - b.line;
  return ORIGIN_ORDER.indexOf(a?.kind ?? "default") - ORIGIN_ORDER.indexOf(b?.kind ?? "default");
}

/** Reads the complete configuration of a node. */
export async function loadConfiguration(options: LoadOptions): Promise<LoadConfigResult> {
  const { args, env, readFile, hidesFlags = false } = options;
  const flags = readFlagLayer(args);
  const explicitFile = flags.configFile ?? (env[CONFIG_FILE_VARIABLE] || null);
  const file = await readFileLayer(explicitFile, readFile, options);
  const values = new SettingValues([file, readEnvironmentLayer(env), flags], { hidesFlags });

  await resolveIndependentSettings(values, readFile);
  deriveDefaults(values);

  // These must be built before `dropPostgresSettings()`, because even a witness needs a value for every setting.
  const config = buildConfig(values);
  const sources = sourcesOf(values);
  if (config.postgresql.managed === false) {
    warnOfPostgresSettings(values, sources);
    dropPostgresSettings(values);
  }
  crossCheckSettings(values);

  const warnings = values.warnings.sort(compareProblems);
  if (values.errors.length > 0) return { ok: false, errors: values.errors.sort(compareProblems), warnings };

  for (const { name } of KNOWN_SETTINGS) invariant(sources.has(name), `${name} has a value`);
  return { ok: true, config, sources, warnings };
}

/** Resolves the settings whose defaults do not depend on other settings, and reports missing required ones. */
async function resolveIndependentSettings(values: SettingValues, readFile: ConfigFileReader): Promise<void> {
  for (const { name, section, definition, flag, variable } of KNOWN_SETTINGS) {
    if (definition.derived !== undefined) continue;
    const isSet = values.resolve(definition, await defaultOf(definition, readFile));
    if (isSet) continue;
    values.refuse(
      null,
      `${name} is required; set ${definition.key} in [${section}], ${flag} or ${variable}; allowed: ${definition.type.allowed}`,
    );
  }
}

/** Returns a setting's default. A default that names an optional file is empty if that file does not exist. */
async function defaultOf(
  definition: SettingDefinition<unknown>,
  readFile: ConfigFileReader,
): Promise<string | undefined> {
  if (!definition.defaultIfExists || !definition.default) return definition.default;
  // A file that fails to read, for any reason, still exists. The code that needs it reports the failure.
  const [read] = await Promise.allSettled([readFile(definition.default)]);
  const isMissing = read.status === "fulfilled" && read.value === null;
  return isMissing ? "" : definition.default;
}

/** Maps each `section.key` to the origin of its value. */
function sourcesOf(values: SettingValues): Map<string, SettingOrigin> {
  const sources = new Map<string, SettingOrigin>();
  for (const { name, definition } of KNOWN_SETTINGS) {
    const origin = values.origin(definition);
    if (origin) sources.set(name, origin);
  }
  for (const [section, entries] of Object.entries(values.free)) {
    for (const [key, { origin }] of entries) sources.set(`${section}.${key}`, origin);
  }
  return sources;
}

/** On a witness, warns about settings that need PostgreSQL. */
function warnOfPostgresSettings(values: SettingValues, sources: ReadonlyMap<string, SettingOrigin>): void {
  const ignored: string[] = [];
  for (const [name, origin] of sources) {
    const needsPostgres = /^(postgresql|router)\./.test(name) && !WITNESS_SETTINGS.includes(name);
    if (needsPostgres && origin.kind !== "default") ignored.push(`${name} (${formatOrigin(origin)})`);
  }

  if (ignored.length > 0) {
    const list = ignored.join(", ");
    values.warnings.push({
      origin: values.origin(POSTGRESQL_SETTINGS.managed),
      message:
        `postgresql.managed is false, so PostgreSQL, the router and the SQL functions are disabled; ignored: ${list}`,
    });
  }
}

/** Hides the settings that a witness does not use from the cross-checks, so that unused ports cannot conflict. */
function dropPostgresSettings(values: SettingValues): void {
  for (const { section, definition } of KNOWN_SETTINGS) {
    if (["postgresql", "router", "bridge"].includes(section)) values.forget(definition);
  }
}

/**
 * Finds the path of a node's API socket. Other settings are not validated, because the node may get them from flags.
 *
 * @param file The node's configuration file; null for the default one.
 */
export async function findApiSocket(
  file: string | null,
  env: Environment,
  readFile: ConfigFileReader,
): Promise<string> {
  const layer = await readFileLayer(file, readFile);
  const values = new SettingValues([layer, readEnvironmentLayer(env)]);

  // Errors are appended, so those after this index concern the two settings below.
  const unrelatedErrorCount = values.errors.length;
  values.resolve(NODE_SETTINGS.dataDir, NODE_SETTINGS.dataDir.default);
  deriveInDataDir(values, API_SETTINGS.socket, API_SOCKET_FILE);
  const problem = layer.errors?.[0] ?? values.errors[unrelatedErrorCount];
  if (problem) throw new Error(formatConfigProblem(problem));
  return present(values.get(API_SETTINGS.socket), "api.socket");
}

/** Reads `[backup]` and `data_dir` as a node would, on a machine that may have no node. No other setting is needed. */
export async function loadBackupSettings(
  args: readonly string[],
  env: Environment,
  readFile: ConfigFileReader,
): Promise<{ readonly backup: NodeConfig["backup"]; readonly dataDir: string }> {
  const flags = readFlagLayer(args);
  // The container image sets the variable, but only a container that runs a node has that file.
  const defaultFile = env[CONFIG_FILE_VARIABLE] || DEFAULT_CONFIG_FILE;
  const file = await readFileLayer(flags.configFile, readFile, { defaultFile });
  const values = new SettingValues([file, readEnvironmentLayer(env), flags]);
  for (const { section, definition } of KNOWN_SETTINGS) {
    if (section === "backup" || definition === NODE_SETTINGS.dataDir) values.resolve(definition, definition.default);
  }

  const [problem] = values.errors;
  if (problem) throw new Error(formatConfigProblem(problem));

  const config = buildConfig(values);
  // Overlay the cluster's backup settings that a local node has cached. They are optional: a user with their own key
  // may read an archive without access to that node's directory.
  const merged = await withBackupSetup(config, sourcesOf(values)).catch(nullIf(Deno.errors.PermissionDenied));
  const { backup, node } = merged ?? config;
  return { backup, dataDir: node.dataDir };
}
