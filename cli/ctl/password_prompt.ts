import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";

const MAX_PASSWORD_CHARS = 1024;

/** Reads a line from the terminal without showing it. */
export async function promptForPassword(
  io: Io,
  label: string,
): Promise<string> {
  if (!io.inIsTerminal) {
    throw new CommandFailure(
      "--password needs a terminal; --help shows the other ways",
      EXIT.usage,
    );
  }
  Deno.stdin.setRaw(true);
  try {
    await io.err(`${label}: `);
    const typed: string[] = [];
    while (typed.length <= MAX_PASSWORD_CHARS) {
      for (const key of await io.readLine() ?? "\x04") {
        if (key === "\r" || key === "\n") return typed.join("");
        if (key === "\x03" || key === "\x04") {
          throw new CommandFailure("Interrupted", EXIT.interrupted);
        }
        if (key === "\x7f" || key === "\b") typed.pop();
        else if (key === "\x15") typed.length = 0;
        else typed.push(key);
      }
    }
    throw new CommandFailure(
      `A password may have ${MAX_PASSWORD_CHARS} characters`,
      EXIT.usage,
    );
  } finally {
    Deno.stdin.setRaw(false);
    await io.err("\n");
  }
}
