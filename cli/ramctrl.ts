import type { CommandNode } from "./command.ts";
import { EXIT, type FailureKind } from "./exit_codes.ts";
import type { Io } from "./io.ts";
import { parseCommandLine, type ParsedCommandLine } from "./parse.ts";

const CODES: ReadonlyMap<FailureKind | number, number> = new Map<
  FailureKind | number,
  number
>([
  ["not_found", 3],
  ["unreachable", 4],
  ["denied", 5],
  [EXIT.unknown, 6],
  [EXIT.noLeader, 7],
]);

/** ramctrl takes these with every command. Leaving them out is harmless, which is not true of `--dry-run`. */
const COSMETIC_FLAGS = ["-T", "--table", "-v", "--verbose"];

/** Whether the program was started under the name ramctrl. */
export function isRamctrl([command, flag]: readonly string[]): boolean {
  return command === "ctl" && flag === "--ramctrl";
}

/** Translates an exit code of ctl. */
export function ramctrlExitCode(
  code: number,
  kind: FailureKind | null,
): number {
  return CODES.get(kind ?? code) ?? code;
}

/** Parses a command line for which {@linkcode isRamctrl} holds, with ramctrl's variables and global flags. */
export function parseRamctrlLine(
  root: CommandNode,
  [, , ...args]: readonly string[],
  env: Io["env"],
): ParsedCommandLine {
  const both = {
    ...env,
    PGRAFT_API: env["RAMCTRL_API_URL"] || env["PGRAFT_API"],
    PGRAFT_CONFIG: env["RAMCTRL_CONFIG"] || env["PGRAFT_CONFIG"],
  };
  // Before the command, -f is --force. After it, it may be a command's own.
  const commandAt = args.findIndex((arg) => !arg.startsWith("-"));
  const words = args.map((arg, at) =>
    arg === "-f" && at < commandAt ? "--force" : arg
  );
  const without = (...flags: string[]): ParsedCommandLine =>
    parseCommandLine(root, [
      "ctl",
      ...words.filter((arg, at) =>
        !flags.includes(arg) || words.slice(0, at).includes("--")
      ),
    ], both);
  return [without(), without(...COSMETIC_FLAGS)].find(({ kind }) =>
    kind !== "wrong"
  ) ?? without(...COSMETIC_FLAGS, "--force");
}
