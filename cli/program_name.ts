import { basename } from "node:path";
import { readCommandLine } from "../base/mod.ts";

/** A launcher runs deno, which hides the launcher's name. So it passes the name on as the first argument. */
const NAME_FLAG = "--program-name=";

/** What a command line means under the name that the program was called by. */
export interface Invocation {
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
