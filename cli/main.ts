/**
 * Runs a command line: parses it, calls the command, and turns the result into an exit code.
 *
 * @module
 */
import { messageOf } from "../base/mod.ts";
import { buildCommandTree } from "./commands.ts";
import type { CliContext, Outcome } from "./framework/command.ts";
import { CommandFailure, commandFailure, EXIT } from "./framework/failure.ts";
import { helpOf, shortHelp, usageError } from "./framework/help.ts";
import type { Io } from "./framework/io.ts";
import { parseCommandLine, type ParsedCommandLine } from "./framework/parse.ts";
import { escapeLine } from "./framework/text.ts";
import { versionText } from "./framework/version.ts";
import { type Invocation, isRamctrl, parseRamctrlLine, resolveInvocation, translateExitCode } from "./program_name.ts";

/** The commands that also run on operating systems other than Linux. */
const PORTABLE_COMMAND = /^(?:ctl|completions|help|version)\b/;

/** Throws on other operating systems, because a node needs /proc and glibc. */
function requireLinux(command: string): void {
  if (Deno.build.os === "linux") return;
  throw commandFailure(
    `${command} requires Linux; only pgraft ctl runs on this platform. Use a container or a virtual machine`,
  );
}

/** Runs what the command line asks for. A failure is thrown, and {@linkcode main} prints it. */
async function dispatch({ program, args }: Invocation, io: Io): Outcome {
  // A node starts this program again as its backup worker, which is not in the table of commands.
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
    case "group":
      return await io.out(shortHelp(node, io.color));
    case "version":
      return await io.out(versionText());
    case "usage_error":
      await io.err(usageError(node, escapeLine(parsed.message)));
      return node.definition.failureCode ?? EXIT.usage;
    case "run":
      if (!PORTABLE_COMMAND.test(node.definition.path)) requireLinux(`pgraft ${node.definition.path}`);
      return await runCommand(parsed, { io, root });
  }
}

/** Runs a command. If it declares a `failureCode`, every error is reported with that exit code. */
async function runCommand(parsed: Extract<ParsedCommandLine, { kind: "run" }>, context: CliContext): Outcome {
  const { definition } = parsed.node;
  try {
    return await definition.run?.(parsed, context);
  } catch (error) {
    if (definition.failureCode === undefined) throw error;
    const hints = error instanceof CommandFailure ? error.hints : [];
    throw new CommandFailure(messageOf(error), definition.failureCode, hints);
  }
}

/** Runs a command line, and returns the exit code. */
export async function main(args: readonly string[], io: Io, calledAs = "pgraft"): Promise<number> {
  const invocation = resolveInvocation(calledAs, args);

  try {
    const exitCode = await dispatch(invocation, io) ?? EXIT.ok;
    return translateExitCode(invocation, exitCode, null);
  } catch (error) {
    // The reader has closed the pipe, as `head` does. That is not worth an error message.
    if (error instanceof Deno.errors.BrokenPipe) return EXIT.brokenPipe;
    const { text, exitCode, kind } = error instanceof CommandFailure ? error : commandFailure(messageOf(error));
    await io.err(`${text}\n`);
    return translateExitCode(invocation, exitCode, kind);
  }
}
