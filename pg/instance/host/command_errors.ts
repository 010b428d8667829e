/**
 * Turns the output of a failed program into a one-line error message.
 *
 * @module
 */
import { InstanceError } from "./errors.ts";
import type { SubprocessResult } from "./subprocess.ts";

/** How many lines of output an error message quotes. */
const MAX_LINES = 8;

/** Joins the last lines of a text into one. */
export function lastLines(text: string): string {
  const lines = text.trim().split("\n").map((line) => line.trim());
  return lines.slice(-MAX_LINES).join(" | ");
}

/** The error lines of a command's output, or else its last lines. */
export function faultLines(text: string): string {
  const lines = text.split("\n").filter((line) => /\b(ERROR|FATAL|PANIC|error|DETAIL|HINT): /.test(line));
  return lastLines(lines.length > 0 ? lines.join("\n") : text);
}

/** Builds the error for a failed command. The exit code does not reveal a full disk, so the output is searched. */
export function commandFailed(what: string, result: SubprocessResult, hint: string): InstanceError {
  const output = faultLines(`${result.stdout}\n${result.stderr}`);
  if (/No space left on device|Disk quota exceeded/.test(output)) {
    return new InstanceError(
      "disk_full",
      `${what} failed: no space left on device (${output}). Free disk space, or use a larger disk`,
    );
  }
  return new InstanceError("command_failed", `${what} failed: ${output}. ${hint}`);
}
