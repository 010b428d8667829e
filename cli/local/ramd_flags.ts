/**
 * Parses the command line of `ramd`, the daemon that pgraft emulates under that program name.
 *
 * @module
 */
import { formatArgument, splitArguments } from "../../server/platform/config/arguments.ts";
import { BOOLEAN_TYPE } from "../../server/platform/config/sections/value_types.ts";
import { DEFAULT_CONFIG_FILE } from "../../server/platform/config/sources.ts";

export const RAMD_HELP = `Run a node like pgraft serve, with ramd's options and configuration format

Usage:
  ramd [start] [options] [SETTING...]
  ramd stop [options] [SETTING...]    Stop the node and its PostgreSQL

Options:
  -c, --config FILE      Configuration file; defaults to ${DEFAULT_CONFIG_FILE}
  -D, --daemonize        Run in the background; return once the node is listening
      --foreground       Run in the foreground, overriding the configuration file
  -l, --log-level LEVEL  debug, info, notice, warning, error or fatal
  -L, --log-file FILE    Append the log to this file
  -p, --pid-file FILE    Write the process ID to this file
      --check            Validate and print the settings, then exit
  -h, --help             Print this help
  -V, --version          Print the version

See pgraft serve --help for the settings, and pgraft import to convert ramd.conf.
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
  action: "run" | "stop" | "check" | "help" | "version";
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
  // Letters after -D are further short flags, as in `-Dc FILE`.
  if (next === undefined) return flag !== "-D";
  // The value of a setting's flag is not consumed here. It is passed on as a separate word.
  return ["--config", "--pid-file"].includes(canonicalFlag(flag));
}

function requireFile(flag: string, value: string | null): string {
  if (!value) throw new Error(`Option ${flag} requires a file name`);
  return value;
}

/** Separates ramd's own flags from the node's settings. Of conflicting flags, the last one wins. */
export function parseRamdFlags(args: readonly string[]): RamdFlags {
  const flags: RamdFlags = { action: "run", configFile: null, pidFile: null, daemonize: null, settings: [] };
  // `ramd start` is the same as `ramd`. In any later position, such a word may be the value of a setting.
  const options = args[0] === "start" || args[0] === "stop" ? args.slice(1) : args;
  if (args[0] === "stop") flags.action = "stop";
  for (const token of splitArguments(options, takesValue)) {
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
        if (!parsed.ok) throw new Error(`Invalid value for ${flag}: expected true or false`);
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
