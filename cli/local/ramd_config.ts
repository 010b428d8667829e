/**
 * Loads ramd's configuration file. It is translated in memory, and then loaded like a file of pgraft.
 *
 * @module
 */
import { formatImported, mergeImported } from "../../server/compat/import.ts";
import { importRam, parseRamFile } from "../../server/compat/ramd_import.ts";
import { type LoadConfigResult, loadConfiguration } from "../../server/platform/config/load.ts";
import { readConfigFileIfExists } from "../../server/platform/config/secret_file.ts";
import { BOOLEAN_TYPE } from "../../server/platform/config/sections/value_types.ts";
import type { ConfigProblem, Environment } from "../../server/platform/config/sources.ts";

/** The keys of ramd's file that configure the process, and have no equivalent setting. */
const PROCESS_KEYS = ["pid_file", "daemonize"];

/** A node's configuration, and what ramd's file says about the process. */
interface RamdConfig {
  readonly loaded: LoadConfigResult;
  readonly pidFile: string | null;
  readonly daemonize: boolean;
  /** The node's ID if the file names no members, as in RAM's example; otherwise null. */
  readonly loneNodeId: string | null;
}

/**
 * Loads a node's configuration from a file with ramd's keys. As in ramd, an unknown key is only a warning.
 *
 * Invalid settings are reported in `loaded`. A missing file or an invalid `daemonize` throws.
 */
export async function loadRamdConfig(path: string, args: readonly string[], env: Environment): Promise<RamdConfig> {
  const text = await readConfigFileIfExists(path);
  if (text === null) throw new Error(`Configuration file ${path} does not exist. Specify one with --config FILE`);
  const entries = parseRamFile(text, path);

  const defaults: Record<string, string> = {};
  if (env.PGDATA) defaults["postgresql.data_dir"] = env.PGDATA;
  if (env.PGBIN) defaults["postgresql.bin_dir"] = env.PGBIN;
  const translated = importRam(entries.filter(({ key }) => !PROCESS_KEYS.includes(key)));
  const imported = mergeImported({ settings: defaults, notes: [] }, translated);

  // Present the translation under the original path. Before root acts on a value, it checks who may change its file.
  const loaded = await loadConfiguration({
    args: ["--config", path, ...args],
    env,
    readFile: async (wanted) => wanted === path ? formatImported(imported) : await readConfigFileIfExists(wanted),
    isTranslated: true,
  });
  const warnings: ConfigProblem[] = [
    ...loaded.warnings,
    ...imported.notes.map((note) => ({
      origin: { kind: "file", path, line: 0 } as const,
      message: `Ignoring ${note}`,
    })),
  ];

  // The last occurrence of a key wins, and an empty value counts as unset.
  const pidFile = entries.findLast(({ key }) => key === "pid_file")?.value;
  const daemonize = entries.findLast(({ key }) => key === "daemonize")?.value;
  const parsedDaemonize = BOOLEAN_TYPE.parse(daemonize || "false");
  if (!parsedDaemonize.ok) throw new Error(`daemonize in ${path} must be true or false`);
  const namesMembers = "cluster.members" in imported.settings || "cluster.join" in imported.settings;
  return {
    loneNodeId: namesMembers ? null : imported.settings["node.id"] ?? null,
    loaded: { ...loaded, warnings },
    pidFile: pidFile || null,
    daemonize: parsedDaemonize.value,
  };
}
