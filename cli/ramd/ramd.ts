import { messageOf, splitFlag, takeFlagValue } from "../../base/mod.ts";
import {
  BOOLEAN_TYPE,
  CONFIG_FILE_VARIABLE,
  DEFAULT_CONFIG_FILE,
  formatCheckReport,
  type LoadConfigResult,
  runNode,
} from "../../server/mod.ts";
import type { CliContext } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { loadConfigAsNodeUser, nodeEnvironment } from "../node_flags.ts";
import { VERSION, versionText } from "../version.ts";
import { loadRamdConfig, type RamdConfig } from "./config.ts";
import { holdRamdPidFile, startRamdDaemon } from "./daemon.ts";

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

interface RamdFlags {
  action: "run" | "check" | "help" | "version";
  config: string | null;
  pidFile: string | null;
  daemonize: boolean | null;
  readonly settings: string[];
}

/** As getopt does, reads `-Dcfile` as `-D -c file`. */
function splitShortFlags(word: string): string[] {
  const [, letter, rest] = /^-([DclLp])([^=].*)$/.exec(word) ?? [];
  if (rest === undefined) return [word];
  return [
    `-${letter}`,
    ...letter === "D" ? splitShortFlags(`-${rest}`) : [rest],
  ];
}

function readFlags(args: readonly string[]): RamdFlags {
  const flags: RamdFlags = {
    action: "run",
    config: null,
    pidFile: null,
    daemonize: null,
    settings: [],
  };
  const rest = args.flatMap(splitShortFlags);
  for (let word = rest.shift(); word !== undefined; word = rest.shift()) {
    const { name, inline } = splitFlag(word);
    const is = (...names: string[]): boolean => names.includes(name);
    const file = (): string => {
      const path = takeFlagValue(inline, rest);
      if (path) return path;
      throw new Error(`A file is missing after ${name}`);
    };
    if (is("-h", "--help")) flags.action = "help";
    else if (is("-V", "--version")) flags.action = "version";
    else if (is("--check", "--validate", "--config-check")) {
      flags.action = "check";
    } else if (is("-c", "--config")) flags.config = file();
    else if (is("-p", "--pid-file")) flags.pidFile = file();
    else if (is("--foreground")) flags.daemonize = false;
    else if (is("--adopt")) flags.settings.push("--cluster-adopt=true");
    else if (is("-D", "--daemonize")) {
      const parsed = BOOLEAN_TYPE.parse(inline ?? "true");
      if (!parsed.ok) throw new Error(`${name} takes true or false`);
      flags.daemonize = parsed.value;
    } else flags.settings.push(word);
  }
  return flags;
}

/** Runs the program under the name `ramd`, whose exit code for every failure is 1. */
export async function runRamd(
  args: readonly string[],
  context: CliContext,
): Promise<number> {
  const { io } = context;
  const { action, settings, ...flags } = readFlags(args);
  if (action === "help" || action === "version") {
    await io.out(action === "help" ? HELP : versionText());
    return EXIT.ok;
  }
  const path = flags.config ??
    (io.env[CONFIG_FILE_VARIABLE] || DEFAULT_CONFIG_FILE);
  const read = (): Promise<RamdConfig> =>
    loadRamdConfig(path, settings, nodeEnvironment(context));
  // A reload reports a broken file, and the node goes on.
  const load = (): Promise<LoadConfigResult> =>
    read().then(
      ({ loaded }) => loaded,
      (error) => ({
        ok: false,
        errors: [{ origin: null, message: messageOf(error) }],
        warnings: [],
      }),
    );
  const first = await read();
  const runs = action === "run";
  if (runs && first.loaded.ok && (flags.daemonize ?? first.daemonize)) {
    await startRamdDaemon(first.loaded.config, args);
    return EXIT.ok;
  }
  const loaded = await loadConfigAsNodeUser(load, {
    isRoot: io.isRoot,
    runs,
    withSecrets: !runs,
  });
  if (!runs || !loaded.ok) {
    await (runs ? io.err : io.out)(formatCheckReport(loaded));
    return loaded.ok ? EXIT.ok : EXIT.failure;
  }
  const pidFile = flags.pidFile ?? first.pidFile;
  await using _held = pidFile === null ? null : await holdRamdPidFile(pidFile);
  return await runNode(loaded, { version: VERSION, load });
}
