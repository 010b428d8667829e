import { type ConfigFileReader, readFileLayer } from "./config_file.ts";
import { resolveApiSocket } from "./derive.ts";
import { type Environment, readEnvironment } from "./environment.ts";
import { DEFAULT_CONFIG_FILE } from "./load.ts";
import { formatConfigProblem } from "./origin.ts";
import { collectRawSettings } from "./raw_settings.ts";
import {
  type ResolveContext,
  resolvedValueOf,
  resolveValue,
} from "./resolve_values.ts";
import { settingOf } from "./setting_names.ts";
import { API_SETTINGS, NODE_SETTINGS } from "./settings.ts";

/** Where to look for the socket of the node on this machine. */
export interface ApiSocketOptions {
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
 * import { findApiSocket } from "./api_socket.ts";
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
