import {
  formatHostPort,
  type HostPort,
  invariant,
  isLoopback,
  isUnspecified,
} from "../../../base/mod.ts";
import { POSTGRESQL_SETTINGS } from "../../ha/settings.ts";
import { ROUTER_SETTINGS } from "../../router/settings.ts";
import { crossCheckSettings } from "./cross_checks.ts";
import { type ConfigFileReader, readFileLayer } from "./ini.ts";
import {
  buildConfig,
  type FreeValues,
  type NodeConfig,
} from "./node_config.ts";
import {
  compareConfigProblems,
  type ConfigProblem,
  formatConfigProblem,
  formatOrigin,
  type SettingOrigin,
} from "./origin.ts";
import {
  KNOWN_SETTINGS,
  type KnownSetting,
  settingOf,
} from "./setting_names.ts";
import {
  API_SETTINGS,
  CLUSTER_SETTINGS,
  NODE_SETTINGS,
  RAFT_SETTINGS,
} from "./settings.ts";
import {
  collectRawSettings,
  CONFIG_FILE_VARIABLE,
  type Environment,
  type RawSettings,
  readArguments,
  readEnvironment,
  resolveAllSettings,
  type ResolveContext,
  resolvedValueOf,
  type ResolvedValues,
  resolveValue,
  type SettingFallback,
} from "./sources.ts";
import type { SettingDefinition } from "./value_types.ts";

/** The configuration file to use, if it exists, when no other is named. */
export const DEFAULT_CONFIG_FILE = "/etc/pgraft/pgraft.conf";
/** The `[postgresql]` settings that also apply to a witness. */
const WITNESS_SETTINGS = ["postgresql.managed", "postgresql.os_user"];
const READ_WRITE_PORT = 7432;
const READ_ONLY_PORT = 7433;

/** The directory in `data_dir` that holds the files of `auto_tls`. */
export const AUTO_TLS_DIRECTORY = "tls";
const SHARED_TLS = ["tlsCert", "tlsKey", "tlsCa"] as const;

/** Options of {@linkcode loadConfiguration}. */
interface LoadConfigOptions {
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

/** The files in it, by their settings. */
export const AUTO_TLS_FILES = {
  tlsCert: "node.crt",
  tlsKey: "node.key",
  tlsCa: "ca.crt",
  tlsCaKey: "ca.key",
} as const;

function derive(
  context: ResolveContext,
  row: SettingDefinition<unknown>,
  fallback: SettingFallback | null,
): void {
  resolveValue(context, settingOf(row), fallback);
}

function nameOfNode(context: ResolveContext): SettingFallback | null {
  const id = resolvedValueOf(context.values, NODE_SETTINGS.id);
  return id === undefined ? null : { text: `node${id}`, from: "node.id" };
}

function inDataDir(
  context: ResolveContext,
  name: string,
): SettingFallback | null {
  const directory = resolvedValueOf(context.values, NODE_SETTINGS.dataDir);
  if (directory === undefined) return null;
  const parent = directory === "/" ? "" : directory;
  return { text: `${parent}/${name}`, from: "node.data_dir" };
}

function raftAddress(context: ResolveContext): SettingFallback | null {
  const id = resolvedValueOf(context.values, NODE_SETTINGS.id);
  const members = resolvedValueOf(context.values, CLUSTER_SETTINGS.members) ??
    [];
  const own = members.find((member) => member.id === id);
  if (own !== undefined) {
    return { text: formatHostPort(own.address), from: "cluster.members" };
  }
  const listen = resolvedValueOf(context.values, RAFT_SETTINGS.listen);
  return listen === undefined
    ? null
    : { text: formatHostPort(listen), from: "raft.listen" };
}

/** Peers cannot connect to a wildcard address, so the node's Raft host replaces it. */
function advertisedAddress(
  context: ResolveContext,
  listenRow: SettingDefinition<HostPort>,
): SettingFallback | null {
  const listen = resolvedValueOf(context.values, listenRow);
  if (listen === undefined) return null;
  const { name } = settingOf(listenRow);
  const raft = resolvedValueOf(context.values, RAFT_SETTINGS.advertise);
  if (!isUnspecified(listen.host) || raft === undefined) {
    return { text: formatHostPort(listen), from: name };
  }
  const address = { host: raft.host, port: listen.port };
  return { text: formatHostPort(address), from: `raft.advertise and ${name}` };
}

/** The router uses PostgreSQL's listen host, so restricting PostgreSQL restricts the router too. */
function routerAddress(
  context: ResolveContext,
  port: number,
): SettingFallback | null {
  const listen = resolvedValueOf(context.values, POSTGRESQL_SETTINGS.listen);
  if (listen === undefined) return null;
  const text = formatHostPort({ host: listen.host, port });
  return { text, from: "postgresql.listen" };
}

function isUnset(
  { values }: ResolveContext,
  row: SettingDefinition<unknown>,
): boolean {
  return values.get(row)?.origin.kind === "default";
}

function wantsAutoTls(
  context: ResolveContext,
  { autoTls, tlsCert }: Pick<typeof RAFT_SETTINGS, "autoTls" | "tlsCert">,
): boolean {
  return resolvedValueOf(context.values, autoTls) === true &&
    isUnset(context, tlsCert);
}

function resolveTls(context: ResolveContext, hasOwnSsl: boolean): void {
  const { values } = context;
  const host = resolvedValueOf(values, RAFT_SETTINGS.advertise)?.host;
  const isReached = host !== undefined && !isLoopback(host);
  derive(context, RAFT_SETTINGS.autoTls, {
    text: String(isReached),
    from: "raft.advertise",
  });
  if (wantsAutoTls(context, RAFT_SETTINGS)) {
    for (const name of [...SHARED_TLS, "tlsCaKey"] as const) {
      if (!isUnset(context, RAFT_SETTINGS[name])) continue;
      const file = `${AUTO_TLS_DIRECTORY}/${AUTO_TLS_FILES[name]}`;
      derive(context, RAFT_SETTINGS[name], inDataDir(context, file));
    }
  }
  const isOn = !hasOwnSsl &&
    resolvedValueOf(values, RAFT_SETTINGS.autoTls) === true &&
    resolvedValueOf(values, RAFT_SETTINGS.tlsCert) !== null;
  derive(context, POSTGRESQL_SETTINGS.autoTls, {
    text: String(isOn),
    from: "raft.auto_tls",
  });
  for (const section of [API_SETTINGS, POSTGRESQL_SETTINGS]) {
    if (!wantsAutoTls(context, section)) continue;
    for (const name of SHARED_TLS) {
      if (!isUnset(context, section[name])) continue;
      const text = resolvedValueOf(values, RAFT_SETTINGS[name]) ?? "";
      derive(context, section[name], {
        text,
        from: settingOf(RAFT_SETTINGS[name]).name,
      });
    }
  }
}

/**
 * Resolves the path of the API socket, which defaults to the data directory.
 *
 * @param context The context; the value is added to it.
 */
function resolveApiSocket(context: ResolveContext): void {
  derive(context, API_SETTINGS.socket, inDataDir(context, "api.sock"));
}

/**
 * Resolves the settings whose defaults depend on other settings.
 *
 * @param context The context; values and errors are added to it.
 * @param hasOwnSsl Whether the operator sets PostgreSQL's parameter `ssl`.
 */
function resolveDerivedValues(
  context: ResolveContext,
  hasOwnSsl: boolean,
): void {
  derive(context, NODE_SETTINGS.name, nameOfNode(context));
  derive(
    context,
    POSTGRESQL_SETTINGS.dataDir,
    inDataDir(context, "pg"),
  );
  resolveApiSocket(context);
  derive(context, RAFT_SETTINGS.advertise, raftAddress(context));
  derive(
    context,
    API_SETTINGS.advertise,
    advertisedAddress(context, API_SETTINGS.listen),
  );
  derive(
    context,
    POSTGRESQL_SETTINGS.advertise,
    advertisedAddress(context, POSTGRESQL_SETTINGS.listen),
  );
  derive(
    context,
    ROUTER_SETTINGS.readWrite,
    routerAddress(context, READ_WRITE_PORT),
  );
  derive(
    context,
    ROUTER_SETTINGS.readOnly,
    routerAddress(context, READ_ONLY_PORT),
  );
  resolveTls(context, hasOwnSsl);
}

/** Where to look for the socket of the node on this machine. */
interface ApiSocketOptions {
  /** The node's configuration file; null for the default file. */
  readonly file: string | null;
  readonly env: Environment;
  readonly readFile: ConfigFileReader;
}

/**
 * Finds the API's Unix socket in the node's configuration. Other settings are not validated, because the node may get
 * them from flags.
 *
 * @param options The configuration.
 * @returns The socket's path.
 * @throws {Error} If the configuration is unreadable or the socket path is invalid.
 *
 * @example Usage
 * ```ts
 * import { findApiSocket } from "./load.ts";
 *
 * const readFile = () => Promise.resolve("[node]\ndata_dir = /srv/pgraft\n");
 * const path = await findApiSocket({ file: "a.conf", env: {}, readFile });
 * if (path !== "/srv/pgraft/api.sock") throw new Error(`It is ${path}`);
 * ```
 */
export async function findApiSocket(
  { file, env, readFile }: ApiSocketOptions,
): Promise<string> {
  const layer = await readFileLayer({
    path: file,
    defaultPath: DEFAULT_CONFIG_FILE,
    readFile,
  });
  const given = collectRawSettings([layer, readEnvironment(env)]);
  const context: ResolveContext = {
    given: given.settings,
    values: new Map(),
    errors: [],
  };
  const { dataDir } = NODE_SETTINGS;
  const text = dataDir.default ?? "";
  resolveValue(context, settingOf(dataDir), { text, from: null });
  resolveApiSocket(context);
  const path = resolvedValueOf(context.values, API_SETTINGS.socket);
  const wrong = [...layer.errors, ...context.errors][0];
  if (path !== undefined && wrong === undefined) return path;
  throw new Error(
    wrong === undefined ? "There is no api.socket" : formatConfigProblem(wrong),
  );
}
