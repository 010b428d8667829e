import { basename } from "node:path";
import { messageOf } from "../base/mod.ts";
import type { CommandNode, Outcome } from "./framework/command.ts";
import { buildCommandTree } from "./commands.ts";
import { helpOf, shortHelp, usageError, versionText } from "./framework/help.ts";
import { CommandFailure, commandFailure, escapeLine, EXIT, type FailureKind, type Io } from "./framework/io.ts";
import { parseCommandLine, type ParsedCommandLine } from "./framework/parse.ts";

/** A launcher runs deno, which hides the launcher's name. So it passes the name on as the first argument. */
const NAME_FLAG = "--program-name=";
/** Global flags of ramctrl that are safe to ignore, unlike `--dry-run`. */
const COSMETIC_FLAGS = ["-T", "--table", "-v", "--verbose"];

const RAMCTRL_CODES = new Map<FailureKind | number, number>([["not_found", 3], ["unreachable", 4], ["denied", 5], [
  EXIT.unknown,
  6,
], [EXIT.noLeader, 7]]);

const PORTABLE_COMMAND = /^(?:ctl|completions|help|version)\b/;

/** A node needs /proc and glibc. */
function requireLinux(command: string): void {
  if (Deno.build.os === "linux") return;
  throw commandFailure(`${command} needs Linux, and only pgraft ctl runs here: use a container or a virtual machine`);
}

async function runLine({ program, args }: Invocation, io: Io): Outcome {
  if (args[0] === "backup-worker") {
    const { runBackupWorker } = await import("../server/backup/repository/worker.ts");
    return await runBackupWorker();
  }
  const root = buildCommandTree();
  if (program === "ramd") {
    requireLinux(program);
    const { runRamd } = await import("./local/ramd.ts");
    return await runRamd(args, { io, root });
  }
  const parse = isRamctrl(args) ? parseRamctrlLine : parseCommandLine;
  const parsed = parse(root, args, io.env);
  const { node } = parsed;
  switch (parsed.kind) {
    case "help":
      return await io.out(helpOf(node, io.color));
    case "bare":
      return await io.out(shortHelp(node, io.color));
    case "version":
      return await io.out(versionText());
    case "wrong":
      await io.err(usageError(node, escapeLine(parsed.message)));
      return node.row.failureCode ?? EXIT.usage;
    case "run":
      if (!PORTABLE_COMMAND.test(node.row.path)) requireLinux(`pgraft ${node.row.path}`);
      return await node.row.run?.(parsed, { io, root }).catch((error) => {
        const { failureCode } = node.row;
        if (failureCode === undefined) throw error;
        throw new CommandFailure(messageOf(error), failureCode, error instanceof CommandFailure ? error.hints : []);
      });
  }
}

/** Runs a command line, and returns the exit code. */
export async function main(args: readonly string[], io: Io, calledAs = "pgraft"): Promise<number> {
  const invocation = resolveInvocation(calledAs, args);
  const translate = (code: number, kind?: FailureKind | null): number =>
    isRamctrl(invocation.args) && RAMCTRL_CODES.get(kind ?? code) || code;
  try {
    return translate(await runLine(invocation, io) ?? EXIT.ok);
  } catch (error) {
    if (error instanceof Deno.errors.BrokenPipe) return EXIT.brokenPipe;
    const { text, exitCode, kind } = error instanceof CommandFailure ? error : commandFailure(messageOf(error));
    await io.err(`${text}\n`);
    return translate(exitCode, kind);
  }
}

/** A command line, interpreted according to the name that the program was started under. */
interface Invocation {
  readonly program: "pgraft" | "ramd";
  readonly args: readonly string[];
}

/** Recognizes the program names `ramd` and `ramctrl`. */
export function resolveInvocation(calledAs: string, words: readonly string[]): Invocation {
  const [first = "", ...rest] = words;
  const [name, args] = first.startsWith(NAME_FLAG)
    ? [first.slice(NAME_FLAG.length), rest]
    : [basename(calledAs), words];
  if (name === "ramd") return { program: "ramd", args };
  return { program: "pgraft", args: name === "ramctrl" ? ["ctl", "--ramctrl", ...args] : args };
}

/** Whether the program was started under the name ramctrl. */
function isRamctrl([command, flag]: readonly string[]): boolean {
  return command === "ctl" && flag === "--ramctrl";
}

/** Parses a command line for which {@linkcode isRamctrl} holds, with ramctrl's variables and global flags. */
function parseRamctrlLine(root: CommandNode, [, , ...args]: readonly string[], env: Io["env"]): ParsedCommandLine {
  const both = {
    ...env,
    PGRAFT_API: env["RAMCTRL_API_URL"] || env["PGRAFT_API"],
    PGRAFT_CONFIG: env["RAMCTRL_CONFIG"] || env["PGRAFT_CONFIG"],
  };
  // Before the command, -f is --force. After it, it may be a command's own.
  const commandAt = args.findIndex((arg) => !arg.startsWith("-"));
  const words = args.map((arg, at) => arg === "-f" && at < commandAt ? "--force" : arg);
  const without = (...flags: string[]): ParsedCommandLine =>
    parseCommandLine(root, [
      "ctl",
      ...words.filter((arg, at) => !flags.includes(arg) || words.slice(0, at).includes("--")),
    ], both);
  return [without(), without(...COSMETIC_FLAGS)].find(({ kind }) => kind !== "wrong") ??
    without(...COSMETIC_FLAGS, "--force");
}
