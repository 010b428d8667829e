import { basename } from "node:path";
import { messageOf, readCommandLine } from "../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { CLI_COMMANDS } from "./commands.ts";
import { fullHelp, shortHelp, usageError, versionText } from "./help.ts";
import {
  CommandFailure,
  escapeLine,
  EXIT,
  type FailureKind,
  type Io,
} from "./io.ts";
import {
  buildCommandTree,
  parseCommandLine,
  type ParsedCommandLine,
} from "./parse.ts";

/** A launcher runs deno, which hides the launcher's name. So it passes the name on as the first argument. */
const NAME_FLAG = "--program-name=";
/** ramctrl takes these with every command. Leaving them out is harmless, which is not true of `--dry-run`. */
const COSMETIC_FLAGS = ["-T", "--table", "-v", "--verbose"];

async function runLine({ program, args }: Invocation, io: Io): Promise<number> {
  const root = buildCommandTree(CLI_COMMANDS);
  if (program === "ramd") {
    const { runRamd } = await import("./ramd.ts");
    return await runRamd(args, { io, root });
  }
  const parse = isRamctrl(args) ? parseRamctrlLine : parseCommandLine;
  const parsed = parse(root, args, io.env);
  switch (parsed.kind) {
    case "help":
      await io.out(fullHelp(parsed.node, io.color));
      return EXIT.ok;
    case "bare":
      await io.out(shortHelp(parsed.node, io.color));
      return EXIT.ok;
    case "version":
      await io.out(versionText());
      return EXIT.ok;
    case "wrong":
      await io.err(usageError(parsed.node, escapeLine(parsed.message)));
      return EXIT.usage;
    case "run":
      return await parsed.command.invoke(parsed.values, { io, root });
  }
}

async function report(error: unknown, io: Io): Promise<number> {
  if (error instanceof Deno.errors.BrokenPipe) return EXIT.brokenPipe;
  const failure = error instanceof CommandFailure
    ? error
    : new CommandFailure(messageOf(error), EXIT.failure);
  const lines = [`pgraft: ${failure.message}`, ...failure.hints];
  await io.err(`${lines.map(escapeLine).join("\n  ")}\n`);
  return failure.exitCode;
}

/**
 * Runs a command line.
 *
 * @param args The arguments, as in `Deno.args`.
 * @param io The process's I/O.
 * @param calledAs The name of the program: `ramd` and `ramctrl` act as those.
 * @returns The exit code.
 *
 * @example Usage
 * ```ts
 * import { main, systemIo } from "./mod.ts";
 *
 * const code = await main(["--version"], systemIo());
 * if (code !== 0) throw new Error("The version can always be told");
 * ```
 */
export async function main(
  args: readonly string[],
  io: Io,
  calledAs = "pgraft",
): Promise<number> {
  const invocation = resolveInvocation(calledAs, args);
  const translate = isRamctrl(invocation.args)
    ? ramctrlExitCode
    : (code: number) => code;
  try {
    return translate(await runLine(invocation, io), null);
  } catch (error) {
    return translate(
      await report(error, io),
      error instanceof CommandFailure ? error.kind : null,
    );
  }
}

/** What a command line means under the name that the program was called by. */
interface Invocation {
  readonly program: "pgraft" | "ramd";
  readonly args: readonly string[];
}

/**
 * Tells the names `ramd` and `ramctrl` from all others.
 *
 * @param calledAs The first word of the process's command line.
 * @param words The arguments.
 */
export function resolveInvocation(
  calledAs: string,
  words: readonly string[],
): Invocation {
  const [first = "", ...rest] = words;
  const [name, args] = first.startsWith(NAME_FLAG)
    ? [first.slice(NAME_FLAG.length), rest]
    : [basename(calledAs), words];
  if (name === "ramd") return { program: "ramd", args };
  return {
    program: "pgraft",
    args: name === "ramctrl" ? ["ctl", "--ramctrl", ...args] : args,
  };
}

/** The name that this process was started by. Unlike the program's path, it shows a link. */
export function ownProgramName(): string {
  return readCommandLine(Deno.pid)[0] ?? Deno.execPath();
}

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

/** Whether the program was started under the name ramctrl. */
function isRamctrl([command, flag]: readonly string[]): boolean {
  return command === "ctl" && flag === "--ramctrl";
}

/** Translates an exit code of ctl. */
function ramctrlExitCode(
  code: number,
  kind: FailureKind | null,
): number {
  return CODES.get(kind ?? code) ?? code;
}

/** Parses a command line for which {@linkcode isRamctrl} holds, with ramctrl's variables and global flags. */
function parseRamctrlLine(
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

/**
 * The entry point of a worker thread. In a single-file bundle, workers run the same file as the main thread. The
 * module that owns the worker detects this when it is loaded.
 */
export async function runThread(): Promise<void> {
  await import("../server/router/loop/worker.ts");
}
