import { messageOf, openSocketPath, ownCommand, pollUntil, systemClock, writeAll } from "../../base/mod.ts";
import { formatImported, mergeImported } from "../../server/compat/import.ts";
import { importRam, parseRamFile } from "../../server/compat/ramd_import.ts";
import { formatArgument, splitArguments } from "../../server/platform/config/arguments.ts";
import { type LoadConfigResult, loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { formatCheckReport } from "../../server/platform/config/report.ts";
import { readFileIfThere } from "../../server/platform/config/secret_file.ts";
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
import { loadConfigAsNodeUser, nodeEnvironment } from "./node_flags.ts";

const PROCESS_KEYS = ["pid_file", "daemonize"];
const START_TIMEOUT_MS = 300_000;
const POLL_MS = 50;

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

interface RamdFlags {
  action?: "--check" | "--help" | "--version";
  "--config"?: string;
  "--pid-file"?: string;
  daemonize?: boolean;
  readonly settings: string[];
}

function readFlags(args: readonly string[]): RamdFlags {
  const flags: RamdFlags = { settings: [] };
  const nameOf = (flag: string): string => FLAG_ALIASES.get(flag) ?? flag;
  const takes = (flag: string, next?: string): boolean =>
    next === undefined ? flag !== "-D" : ["--config", "--pid-file"].includes(nameOf(flag));
  for (const one of splitArguments(args, takes)) {
    const { flag, value } = one.flag === null ? { flag: "", value: null } : one;
    const name = nameOf(flag);
    if (name === "--help" || name === "--version" || name === "--check") {
      flags.action = name;
    } else if (name === "--config" || name === "--pid-file") {
      if (!value) throw new Error(`A file is missing after ${flag}`);
      flags[name] = value;
    } else if (name === "--foreground") flags.daemonize = false;
    else if (name === "--daemonize") {
      const parsed = BOOLEAN_TYPE.parse(value ?? "true");
      if (!parsed.ok) throw new Error(`${flag} takes true or false`);
      flags.daemonize = parsed.value;
    } else flags.settings.push(name === "--adopt" ? "--cluster-adopt=true" : formatArgument(one));
  }
  return flags;
}

/** Runs the program under the name `ramd`, whose exit code for every failure is 1. */
export async function runRamd(args: readonly string[], context: CliContext): Outcome {
  const { io } = context;
  const { action, settings, ...flags } = readFlags(args);
  if (action === "--help") return await io.out(HELP);
  if (action === "--version") return await io.out(versionText());
  const path = flags["--config"] ?? (io.env[CONFIG_FILE_VARIABLE] || DEFAULT_CONFIG_FILE);
  const read = (): Promise<RamdConfig> => loadRamdConfig(path, settings, nodeEnvironment(context));
  // On a reload, a broken file is reported and the node keeps running.
  const load = (): Promise<LoadConfigResult> =>
    read().then(
      ({ loaded }) => loaded,
      (error) => ({ ok: false, errors: [{ origin: null, message: messageOf(error) }], warnings: [] }),
    );
  const first = await read();
  const runs = action === undefined;
  if (runs && first.loaded.ok && (flags.daemonize ?? first.daemonize)) {
    return await startRamdDaemon(first.loaded.config, args);
  }
  const loaded = await loadConfigAsNodeUser(load, { isRoot: io.isRoot, runs, withSecrets: !runs });
  if (!runs || !loaded.ok) {
    await (runs ? io.err : io.out)(formatCheckReport(loaded));
    return loaded.ok ? EXIT.ok : EXIT.failure;
  }
  const pidFile = flags["--pid-file"] ?? first.pidFile;
  await using _held = pidFile === null ? null : await holdRamdPidFile(pidFile);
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
    readFile: async (wanted) => wanted === path ? formatImported(imported) : await readFileIfThere(wanted),
    isTranslated: true,
  });
  const warnings: ConfigProblem[] = [
    ...loaded.warnings,
    ...imported.notes.map((note) => ({
      origin: { kind: "file", path, line: 0 } as const,
      message: `Ignoring ${note}`,
    })),
  ];
  const [pidFile, daemonize] = PROCESS_KEYS.map((name) => entries.findLast(({ key }) => key === name)?.value);
  const isDaemon = BOOLEAN_TYPE.parse(daemonize || "false");
  if (!isDaemon.ok) throw new Error(`daemonize in ${path} must be true or false`);
  return {
    loaded: { ...loaded, warnings },
    pidFile: pidFile || null,
    daemonize: isDaemon.value,
  };
}

async function isListening({ api }: NodeConfig): Promise<boolean> {
  try {
    using socket = openSocketPath(api.socket);
    (await Deno.connect({ transport: "unix", path: socket.path })).close();
    return true;
  } catch {
    return false;
  }
}

/** Daemonizes: runs this command line again in a new session, and waits until that node's API listens. */
async function startRamdDaemon(config: NodeConfig, args: readonly string[]): Promise<void> {
  if (await isListening(config)) throw new Error(`A node already runs in ${config.node.dataDir}: stop it first`);
  const [program = "", ...runtimeWords] = ownCommand();
  const child = new Deno.Command(program, {
    args: [...runtimeWords, "--program-name=ramd", ...args, "--foreground"],
    detached: true,
    stdin: "null",
    stdout: "null",
    stderr: config.log.file === null ? "inherit" : "null",
  }).spawn();
  const exited = new AbortController();
  const limits = { clock: systemClock(), timeoutMs: START_TIMEOUT_MS, everyMs: POLL_MS, signal: exited.signal };
  const isUp = await Promise.race([
    pollUntil(async () => await isListening(config) || null, limits),
    child.status.then(() => exited.abort()),
  ]);
  child.unref();
  if (isUp) return;
  throw new Error(
    exited.signal.aborted
      ? "The node did not start: see its log, or run it with --foreground"
      : `The node (process ${child.pid}) is still starting: see its log`,
  );
}

/** Holds a PID file until the result is disposed of. Call it after dropping root. */
async function holdRamdPidFile(path: string): Promise<AsyncDisposable> {
  await using held = new AsyncDisposableStack();
  const file = held.use(
    await Deno.open(path, { write: true, create: true, mode: 0o644 }).catch((cause) => {
      throw new Error(`${messageOf(cause)}: give a --pid-file that the node's user may write`, { cause });
    }),
  );
  if (!await file.tryLock(true)) throw new Error(`A running node holds ${path}: stop it first`);
  // The directory may be root's.
  held.defer(() => Deno.remove(path).catch(() => file.truncate()));
  await file.truncate();
  await writeAll(file, `${Deno.pid}\n`);
  return held.move();
}
