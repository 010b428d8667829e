import { invariant, present } from "../../../base/mod.ts";
import { withBackupSetup } from "./backup_setup.ts";
import { crossCheckSettings } from "./cross_checks.ts";
import { deriveDefaults, deriveInDataDir, deriveTls } from "./derived_defaults.ts";
import { buildConfig, type NodeConfig } from "./node_config.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import { KNOWN_SETTINGS } from "./setting_names.ts";
import { API_SETTINGS, NODE_SETTINGS } from "./settings.ts";
import {
  CONFIG_FILE_VARIABLE,
  type ConfigFileReader,
  type ConfigProblem,
  DEFAULT_CONFIG_FILE,
  type Environment,
  formatConfigProblem,
  formatOrigin,
  readEnvironmentLayer,
  readFileLayer,
  readFlagLayer,
  type SettingOrigin,
} from "./sources.ts";
import { SettingValues } from "./values.ts";

/** The `[postgresql]` settings that also apply to a witness. */
const WITNESS_SETTINGS = ["postgresql.managed", "postgresql.os_user"];

/** Problems are listed by origin, and those of the file by line. */
const ORIGIN_ORDER = ["file", "environment", "flag", "default"];

export type LoadConfigResult =
  | {
    readonly ok: true;
    readonly config: NodeConfig;
    /** Where each value comes from, by `section.key`. */
    readonly sources: ReadonlyMap<string, SettingOrigin>;
    readonly warnings: readonly ConfigProblem[];
  }
  | { readonly ok: false; readonly errors: readonly ConfigProblem[]; readonly warnings: readonly ConfigProblem[] };

function compareProblems({ origin: a }: ConfigProblem, { origin: b }: ConfigProblem): number {
  if (a?.kind === "file" && b?.kind === "file") return a.line - b.line;
  return ORIGIN_ORDER.indexOf(a?.kind ?? "default") - ORIGIN_ORDER.indexOf(b?.kind ?? "default");
}

/** Reads the configuration of a node: flags over environment over file over defaults. */
export async function loadConfiguration({ args, env, readFile, defaultFile, isTranslated, hidesFlags }: {
  /** The arguments after the command, without flags of the command itself. */
  readonly args: readonly string[];
  readonly env: Environment;
  readonly readFile: ConfigFileReader;
  readonly defaultFile?: string;
  /** Whether `readFile` translates another program's file, whose lines are not those of the result. */
  readonly isTranslated?: boolean;
  /** Whether nobody has typed `args`, so that no message names them. */
  readonly hidesFlags?: boolean;
}): Promise<LoadConfigResult> {
  const flags = readFlagLayer(args);
  const named = flags.configFile ?? (env[CONFIG_FILE_VARIABLE] || null);
  const file = await readFileLayer(named, readFile, defaultFile, isTranslated);
  const values = new SettingValues([file, readEnvironmentLayer(env), flags], hidesFlags);
  for (const { name, section, row, flag, variable } of KNOWN_SETTINGS) {
    if (row.derived !== undefined) continue;
    // An unreadable file counts as present. The code that needs it gives a better error.
    const isAbsent = row.defaultIfThere && row.default && await readFile(row.default).catch(() => "") === null;
    if (values.resolve(row, isAbsent ? "" : row.default)) continue;
    values.refuse(
      null,
      `${name} is not set and has no default; set ${row.key} in [${section}], ${flag} or ${variable}; allowed: ${row.type.allowed}`,
    );
  }
  deriveDefaults(values);
  deriveTls(values);
  const config = buildConfig(values);
  const sources = sourcesOf(values);
  if (config.postgresql.managed === false) ignorePostgres(values, sources);
  crossCheckSettings(values);
  const warnings = values.warnings.sort(compareProblems);
  if (values.errors.length > 0) return { ok: false, errors: values.errors.sort(compareProblems), warnings };
  for (const { name } of KNOWN_SETTINGS) invariant(sources.has(name), `${name} has a value`);
  return { ok: true, config, sources, warnings };
}

function sourcesOf(values: SettingValues): Map<string, SettingOrigin> {
  const sources = new Map<string, SettingOrigin>();
  for (const { name, row } of KNOWN_SETTINGS) {
    const origin = values.origin(row);
    if (origin) sources.set(name, origin);
  }
  for (const [section, entries] of Object.entries(values.free)) {
    for (const [key, { origin }] of entries) sources.set(`${section}.${key}`, origin);
  }
  return sources;
}

/** Without PostgreSQL, its settings and those of router and bridge get one warning, and are not cross-checked. */
function ignorePostgres(values: SettingValues, sources: ReadonlyMap<string, SettingOrigin>): void {
  const ignored = [...sources].filter(([name, { kind }]) =>
    /^(postgresql|router)\./.test(name) && !WITNESS_SETTINGS.includes(name) && kind !== "default"
  ).map(([name, origin]) => `${name} (${formatOrigin(origin)})`).join(", ");
  if (ignored) {
    values.warnings.push({
      origin: values.origin(POSTGRESQL_SETTINGS.managed),
      message: `postgresql.managed is false, so PostgreSQL, router and SQL bridge are off; ignored: ${ignored}`,
    });
  }
  for (const { section, row } of KNOWN_SETTINGS) {
    if (["postgresql", "router", "bridge"].includes(section)) values.forget(row);
  }
}

/**
 * Finds the API's Unix socket in a node's file; null for the default file. Other settings are not validated, because
 * the node may get them from flags.
 */
export async function findApiSocket(
  file: string | null,
  env: Environment,
  readFile: ConfigFileReader,
): Promise<string> {
  const layer = await readFileLayer(file, readFile);
  const values = new SettingValues([layer, readEnvironmentLayer(env)]);
  const others = values.errors.length;
  values.resolve(NODE_SETTINGS.dataDir, NODE_SETTINGS.dataDir.default);
  deriveInDataDir(values, API_SETTINGS.socket, "api.sock");
  const wrong = layer.errors?.[0] ?? values.errors[others];
  if (wrong) throw new Error(formatConfigProblem(wrong));
  return present(values.get(API_SETTINGS.socket), "api.socket");
}

/** Reads `[backup]` and `data_dir` as a node would, on a machine that may have no node. No other setting is needed. */
export async function loadBackupSettings(
  args: readonly string[],
  env: Environment,
  readFile: ConfigFileReader,
): Promise<{ readonly backup: NodeConfig["backup"]; readonly dataDir: string }> {
  const flags = readFlagLayer(args);
  // The image sets the variable, but only a container that runs a node has that file.
  const file = await readFileLayer(flags.configFile, readFile, env[CONFIG_FILE_VARIABLE] || DEFAULT_CONFIG_FILE);
  const values = new SettingValues([file, readEnvironmentLayer(env), flags]);
  for (const { section, row } of KNOWN_SETTINGS) {
    if (section === "backup" || row === NODE_SETTINGS.dataDir) values.resolve(row, row.default);
  }
  const [wrong] = values.errors;
  if (wrong) throw new Error(formatConfigProblem(wrong));
  const config = buildConfig(values);
  // Any user may read an archive with a key of their own, also beside a node whose directory is closed to them.
  const { backup, node } = await withBackupSetup(config, sourcesOf(values)).catch((error) =>
    error instanceof Deno.errors.PermissionDenied ? config : Promise.reject(error)
  );
  return { backup, dataDir: node.dataDir };
}

/** A configuration without errors. */
export type ValidConfig = Extract<LoadConfigResult, { readonly ok: true }>;
