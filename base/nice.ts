import { getPriority, setPriority } from "node:os";
import { messageOf } from "./errors.ts";

/** The default nice value. */
const NORMAL_NICE = 0;

/**
 * Sets the nice value of one thread. Threads that it starts later inherit the value.
 *
 * @param nice From -20 (highest priority) to 19 (lowest).
 * @param threadId The thread; 0 for the calling thread.
 * @returns The error message, or null on success.
 */
export function setNice(nice: number, threadId = 0): string | null {
  try {
    setPriority(threadId, nice);
    return null;
  } catch (error) {
    return messageOf(error);
  }
}

/** Resets the calling thread to normal priority if its priority was raised. */
export function resetPriority(): void {
  if (getPriority(0) < NORMAL_NICE) setNice(NORMAL_NICE);
}

/** A program and its arguments. */
export interface CommandLine {
  readonly program: string;
  readonly args: readonly string[];
}

/**
 * Builds a command line that runs a program without the calling thread's raised priority. An unprivileged thread
 * cannot raise its priority again after lowering it, so the child lowers its own, with nice(1).
 *
 * @param program The program.
 * @param args Its arguments.
 * @returns The command line to run instead.
 * @throws {Deno.errors.NotFound} When the program is a path that does not exist.
 */
export function withNormalPriority(
  program: string,
  args: readonly string[],
): CommandLine {
  const own = getPriority(0);
  if (own >= NORMAL_NICE) return { program, args };
  if (program.includes("/")) Deno.statSync(program);
  return {
    program: "nice",
    args: ["-n", String(NORMAL_NICE - own), program, ...args],
  };
}
