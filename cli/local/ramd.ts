/**
 * Runs a node when the program is started as `ramd`. It accepts ramd's flags, and translates ramd's configuration
 * file on every load.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { formatImported, mergeImported } from "../../server/compat/import.ts";
import { importRam, parseRamFile } from "../../server/compat/ramd_import.ts";
import { formatArgument, splitArguments } from "../../server/platform/config/arguments.ts";
import { type LoadConfigResult, loadConfiguration } from "../../server/platform/config/load.ts";
import { formatCheckReport } from "../../server/platform/config/report.ts";
import { readConfigFileIfExists } from "../../server/platform/config/secret_file.ts";
import { BOOLEAN_TYPE } from "../../server/platform/config/sections/value_types.ts";
import {
  CONFIG_FILE_VARIABLE,
  type ConfigProblem,
  DEFAULT_CONFIG_FILE,
  type Environment,
} from "../../server/platform/config/sources.ts";
import { runNode } from "../../server/run.ts";
import type { CliContext, Outcome } from "../framework/command.ts";
import { EXIT } from "../framework/failure.ts";
import { VERSION, versionText } from "../framework/version.ts";
import { holdRamdPidFile, startRamdDaemon } from "./daemon.ts";
import { loadConfigAsNodeUser, nodeEnvironment } from "./load_config.ts";

/** The keys of ramd's file that configure the process, and have no equivalent setting. */
const PROCESS_KEYS = ["pid_file", "daemonize"];

const HELP = `Run a node: pgraft serve, with ramd's flags and keys

Usage:
  ramd [options] [SETTING...]

Options:
  -c, --config FILE      The configuration file; else ${DEFAULT_CONFIG_FILE}
  -D, --daemonize        Go to the background, and return when the node listens
      --foreground       Stay in the foreground, whatever the file says
  -l, --log-level LEVEL  debug, info, notice, warning, error or fatal
  -L, --log-file FILE    Append the log to this file
  -p, --pid-file FILE    Keep the process ID in this file
      --check            Print the settings, and run nothing
  -h, --help             Print this help
  -V, --version          Print the version

pgraft serve --help lists the settings. pgraft import translates the file.
`;

/** Other names of ramd's own flags. */
const FLAG_ALIASES: ReadonlyMap<string, string> = new Map([
  ["-h", "--help"],
  ["-V", "--version"],
  ["--validate", "--check"],
  ["--config-check", "--check"],
  ["-c", "--config"],
  ["-p", "--pid-file"],
  ["-D", "--daemonize"],
]);

/** ramd's command line. A null field was not given, and falls back to the file or to a default. */
interface RamdFlags {
  action: "run" | "check" | "help" | "version";
  configFile: string | null;
  pidFile: string | null;
  daemonize: boolean | null;
  /** All other arguments, which go to the configuration loader. */
  readonly settings: string[];
}

function canonicalFlag(flag: string): string {
  return FLAG_ALIASES.get(flag) ?? flag;
}

/** Whether `flag` consumes the word `next`. Without `next`, whether a value may be attached, as in `-cFILE`. */
function takesValue(flag: string, next?: string): boolean {
  if (next === undefined) return flag !== "-D";
  return ["--config", "--pid-file"].includes(canonicalFlag(flag));
}

function requireFile(flag: string, value: string | null): string {
  if (!value) throw new Error(`A file is missing after ${flag}`);
  return value;
}

function readFlags(args: readonly string[]): RamdFlags {
  const flags: RamdFlags = { action: "run", configFile: null, pidFile: null, daemonize: null, settings: [] };
  for (const token of splitArguments(args, takesValue)) {
    if (token.flag === null) {
      flags.settings.push(formatArgument(token));
      continue;
    }

    const { flag, value } = token;
    switch (canonicalFlag(flag)) {
      case "--help":
        flags.action = "help";
        break;
      case "--version":
        flags.action = "version";
        break;
      case "--check":
        flags.action = "check";
        break;
      case "--config":
        flags.configFile = requireFile(flag, value);
        break;
      case "--pid-file":
        flags.pidFile = requireFile(flag, value);
        break;
      case "--foreground":
        flags.daemonize = false;
        break;
      case "--daemonize": {
        const parsed = BOOLEAN_TYPE.parse(value ?? "true");
        if (!parsed.ok) throw new Error(`${flag} takes true or false`);
        flags.daemonize = parsed.value;
        break;
      }
      case "--adopt":
        flags.settings.push("--cluster-adopt=true");
        break;
      default:
        flags.settings.push(formatArgument(token));
    }
  }
  return flags;
}

/** Runs the program under the name `ramd`, whose exit code for every failure is 1. */
export async function runRamd(args: readonly string[], context: CliContext): Outcome {
  const { io } = context;
  const { action, settings, ...flags } = readFlags(args);
  if (action === "help") return await io.out(HELP);
  if (action === "version") return await io.out(versionText());

  const path = flags.configFile ?? (io.env[CONFIG_FILE_VARIABLE] || DEFAULT_CONFIG_FILE);
  const read = (): Promise<RamdConfig> => loadRamdConfig(path, settings, nodeEnvironment(context));
  // On a reload, a broken file is reported and the node keeps running.
  const load = (): Promise<LoadConfigResult> =>
    read().then(
      ({ loaded }) => loaded,
      (error) => ({ ok: false, errors: [{ origin: null, message: messageOf(error) }], warnings: [] }),
    );

  const first = await read();
  const runs = action === "run";
  if (runs && first.loaded.ok && (flags.daemonize ?? first.daemonize)) {
    return await startRamdDaemon(first.loaded.config, args);
  }

  const loaded = await loadConfigAsNodeUser(load, { isRoot: io.isRoot, runs, withSecrets: !runs });
  if (!runs || !loaded.ok) {
    const print = runs ? io.err : io.out;
    await print(formatCheckReport(loaded));
    return loaded.ok ? EXIT.ok : EXIT.failure;
  }

  const pidFile = flags.pidFile ?? first.pidFile;
  await using _pidFileLock = pidFile === null ? null : await holdRamdPidFile(pidFile);
  return await runNode(loaded, { version: VERSION, load });
}

/** A node's configuration, and what ramd's file says about the process. */
interface RamdConfig {
  readonly loaded: LoadConfigResult;
  readonly pidFile: string | null;
  readonly daemonize: boolean;
}

/** Loads a node's configuration from a file with ramd's keys. As in ramd, an unknown key is only a warning. */
async function loadRamdConfig(path: string, args: readonly string[], env: Environment): Promise<RamdConfig> {
  const text = await readConfigFileIfExists(path);
  if (text === null) throw new Error(`There is no ${path}: give --config FILE`);
  const entries = parseRamFile(text, path);

  const defaults: Record<string, string> = {};
  if (env.PGDATA) defaults["postgresql.data_dir"] = env.PGDATA;
  if (env.PGBIN) defaults["postgresql.bin_dir"] = env.PGBIN;
  const translated = importRam(entries.filter(({ key }) => !PROCESS_KEYS.includes(key)));
  const imported = mergeImported({ settings: defaults, notes: [] }, translated);

  // The values keep the file as their source, so that root checks who may change it.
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

  const pidFile = entries.findLast(({ key }) => key === "pid_file")?.value;
  const daemonize = entries.findLast(({ key }) => key === "daemonize")?.value;
  const isDaemon = BOOLEAN_TYPE.parse(daemonize || "false");
  if (!isDaemon.ok) throw new Error(`daemonize in ${path} must be true or false`);
  return {
    loaded: { ...loaded, warnings },
    pidFile: pidFile || null,
    daemonize: isDaemon.value,
  };
}
