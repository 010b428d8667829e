import { isRamctrl, parseRamctrlLine, ramctrlExitCode } from "./ramctrl.ts";
import { messageOf } from "../base/mod.ts";
import { CLI_COMMANDS } from "./commands.ts";
import { CommandFailure, EXIT } from "./exit_codes.ts";
import { fullHelp, shortHelp, usageError } from "./help.ts";
import type { Io } from "./io.ts";
import { parseCommandLine } from "./parse.ts";
import { type Invocation, resolveInvocation } from "./program_name.ts";
import { escapeLine } from "./style.ts";
import { buildCommandTree } from "./tree.ts";
import { versionText } from "./version.ts";

async function runLine({ program, args }: Invocation, io: Io): Promise<number> {
  const root = buildCommandTree(CLI_COMMANDS);
  if (program === "ramd") {
    const { runRamd } = await import("./ramd/ramd.ts");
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
