import {
  BOOLEAN_TYPE,
  type ConfigProblem,
  type Environment,
  type LoadConfigResult,
  loadConfiguration,
  readFileIfThere,
} from "../../server/config/mod.ts";
import {
  formatImported,
  importRam,
  mergeImported,
  parseRamFile,
} from "../../server/import/mod.ts";

/** A node's configuration, and what ramd's file says about the process. */
export interface RamdConfig {
  readonly loaded: LoadConfigResult;
  readonly pidFile: string | null;
  readonly daemonize: boolean;
}

const PROCESS_KEYS = ["pid_file", "daemonize"];

/** The lines of the translation are not those of the file. */
function withoutLine({ origin, message }: ConfigProblem): ConfigProblem {
  if (origin?.kind !== "file") return { origin, message };
  const place = new RegExp(`${RegExp.escape(origin.path)}:\\d+`, "g");
  return {
    origin: { ...origin, line: 0 },
    message: message.replaceAll(place, () => origin.path),
  };
}

/** Loads a node's configuration from a file with ramd's keys. As in ramd, an unknown key is only a warning. */
export async function loadRamdConfig(
  path: string,
  args: readonly string[],
  env: Environment,
): Promise<RamdConfig> {
  const text = await readFileIfThere(path);
  if (text === null) throw new Error(`There is no ${path}: give --config FILE`);
  const entries = parseRamFile(text, path);
  const imported = mergeImported({
    settings: {
      ...env.PGDATA && { "postgresql.data_dir": env.PGDATA },
      ...env.PGBIN && { "postgresql.bin_dir": env.PGBIN },
    },
    notes: [],
  }, importRam(entries.filter(({ key }) => !PROCESS_KEYS.includes(key))));
  // The values keep the file as their source, so that root checks who may change it.
  const loaded = await loadConfiguration({
    args: ["--config", path, ...args],
    env,
    readFile: async (wanted) =>
      wanted === path
        ? formatImported(imported)
        : await readFileIfThere(wanted),
  });
  const warnings: ConfigProblem[] = [
    ...loaded.warnings.map(withoutLine),
    ...imported.notes.map((note) => ({
      origin: { kind: "file", path, line: 0 } as const,
      message: `Ignoring ${note}`,
    })),
  ];
  const [pidFile, daemonize] = PROCESS_KEYS.map((name) =>
    entries.findLast(({ key }) => key === name)?.value
  );
  const isDaemon = BOOLEAN_TYPE.parse(daemonize || "false");
  if (!isDaemon.ok) {
    throw new Error(`daemonize in ${path} must be true or false`);
  }
  return {
    loaded: loaded.ok
      ? { ...loaded, warnings }
      : { ok: false, errors: loaded.errors.map(withoutLine), warnings },
    pidFile: pidFile || null,
    daemonize: isDaemon.value,
  };
}
