/**
 * Emulation of `ramd` and `ramctrl`. Like BusyBox, the program changes its behaviour according to the name that it
 * was started under, so that scripts written for those tools keep working.
 *
 * @module
 */
import { basename } from "node:path";
import type { CommandNode } from "./framework/command.ts";
import { EXIT, type FailureKind } from "./framework/failure.ts";
import type { Io } from "./framework/io.ts";
import { parseCommandLine, type ParsedCommandLine } from "./framework/parse.ts";

/** A launcher runs deno, which hides the launcher's name. So it passes the name on as the first argument. */
const NAME_FLAG = "--program-name=";

/** Follows `ctl` in the arguments of an {@linkcode Invocation} if ramctrl is emulated. */
const RAMCTRL_MARKER = "--ramctrl";
const RAMCTRL_PREFIX = ["ctl", RAMCTRL_MARKER];

/** Global flags of ramctrl that are safe to ignore, unlike `--dry-run`. */
const COSMETIC_FLAGS = ["-T", "--table", "-v", "--verbose"];

/** ramctrl's exit codes, by the kind of failure or else by pgraft's exit code. */
const RAMCTRL_CODES = new Map<FailureKind | number, number>([
  ["not_found", 3],
  ["unreachable", 4],
  ["denied", 5],
  [EXIT.unknown, 6],
  [EXIT.noLeader, 7],
]);

/** A command line, interpreted according to the name that the program was started under. */
export interface Invocation {
  readonly program: "pgraft" | "ramd";
  readonly args: readonly string[];
}

/** Recognizes the program names `ramd` and `ramctrl`. */
export function resolveInvocation(calledAs: string, words: readonly string[]): Invocation {
  const [first = "", ...rest] = words;
  const isFromLauncher = first.startsWith(NAME_FLAG);
  const name = isFromLauncher ? first.slice(NAME_FLAG.length) : basename(calledAs);
  const args = isFromLauncher ? rest : words;

  if (name === "ramd") return { program: "ramd", args };
  if (name === "ramctrl") return { program: "pgraft", args: [...RAMCTRL_PREFIX, ...args] };
  return { program: "pgraft", args };
}

/** Whether the program was started under the name ramctrl. */
export function isRamctrl([command, flag]: readonly string[]): boolean {
  return command === "ctl" && flag === RAMCTRL_MARKER;
}

/** Returns the exit code that the emulated program uses for an outcome. */
export function translateExitCode({ args }: Invocation, exitCode: number, kind: FailureKind | null): number {
  if (!isRamctrl(args)) return exitCode;
  return RAMCTRL_CODES.get(kind ?? exitCode) ?? exitCode;
}

/** Parses a command line for which {@linkcode isRamctrl} holds, with ramctrl's variables and global flags. */
export function parseRamctrlLine(
  root: CommandNode,
  commandLine: readonly string[],
  env: Io["env"],
): ParsedCommandLine {
  const args = commandLine.slice(RAMCTRL_PREFIX.length);
  const mergedEnv = {
    ...env,
    PGRAFT_API: env["RAMCTRL_API_URL"] || env["PGRAFT_API"],
    PGRAFT_CONFIG: env["RAMCTRL_CONFIG"] || env["PGRAFT_CONFIG"],
  };
  // Before the command, -f is --force. After it, it may be a command's own.
  const commandIndex = args.findIndex((arg) => !arg.startsWith("-"));
  const words = args.map((arg, index) => arg === "-f" && index < commandIndex ? "--force" : arg);

  function parseWithout(ignoredFlags: readonly string[]): ParsedCommandLine {
    const remaining = words.filter((word, index) => {
      const isAfterOptions = words.slice(0, index).includes("--");
      return isAfterOptions || !ignoredFlags.includes(word);
    });
    return parseCommandLine(root, ["ctl", ...remaining], mergedEnv);
  }

  // ramctrl accepts its global flags everywhere. Drop them only if the command does not know them.
  const asWritten = parseWithout([]);
  if (asWritten.kind !== "usage_error") return asWritten;
  const withoutCosmetics = parseWithout(COSMETIC_FLAGS);
  if (withoutCosmetics.kind !== "usage_error") return withoutCosmetics;
  // --force is dropped last, so that a command which supports it still receives it.
  return parseWithout([...COSMETIC_FLAGS, "--force"]);
}
