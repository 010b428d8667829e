/**
 * Interactive prompts: confirmations and passwords. They write to standard error, which keeps standard output for the
 * command's result.
 *
 * @module
 */
import { CommandFailure, commandFailure, EXIT, usageFailure } from "./failure.ts";
import { untilInterrupted } from "./interrupt.ts";
import type { Io } from "./io.ts";
import { escapeLines } from "./text.ts";

const MAX_PASSWORD_CHARS = 1024;

// In raw mode the terminal delivers these keys as characters, instead of acting on them.
const CTRL_C = "\x03";
const CTRL_D = "\x04";
const CTRL_U = "\x15";
const BACKSPACE_KEYS = ["\x7f", "\b"];

/** Asks the user to confirm the consequences of an irreversible action, and throws unless the answer is yes. */
export async function confirmAction(
  io: Io,
  lines: readonly string[],
  signal = new AbortController().signal,
): Promise<void> {
  if (!io.inIsTerminal) {
    throw usageFailure("Standard input is not a terminal, so pgraft cannot ask for confirmation; use --yes", ...lines);
  }
  await io.err(`${escapeLines(lines.join("\n"))}\nContinue? [y/N] `);
  const answer = await Promise.race([io.readLine(), untilInterrupted(signal)]);
  if (!/^y(es)?$/i.test(answer?.trim() ?? "")) throw commandFailure("Canceled; nothing was changed");
}

/** Reads a line from the terminal without showing it. */
export async function promptForPassword(io: Io, label: string): Promise<string> {
  if (!io.inIsTerminal) throw usageFailure("--password requires a terminal; see --help for alternatives");
  // Raw mode turns off the echo, but also the terminal's line editing, which the loop below replaces.
  Deno.stdin.setRaw(true);
  try {
    await io.err(`${label}: `);
    const typed: string[] = [];
    while (typed.length <= MAX_PASSWORD_CHARS) {
      // In raw mode, a read returns the keys pressed since the last one. The end of input counts as Ctrl-D.
      const keys = await io.readLine() ?? CTRL_D;
      for (const key of keys) {
        if (key === "\r" || key === "\n") return typed.join("");
        if (key === CTRL_C || key === CTRL_D) throw new CommandFailure("Interrupted", EXIT.interrupted);
        if (BACKSPACE_KEYS.includes(key)) typed.pop();
        else if (key === CTRL_U) typed.length = 0;
        else typed.push(key);
      }
    }
    throw usageFailure(`The password must not exceed ${MAX_PASSWORD_CHARS} characters`);
  } finally {
    Deno.stdin.setRaw(false);
    await io.err("\n");
  }
}
