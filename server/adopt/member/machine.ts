/**
 * The primitives that adoption steps use on their own machine: running programs, waiting, and dropping privileges.
 *
 * @module
 */
import { basename } from "node:path";
import { currentUserAndGroup, messageOf, nullIfSystemError, pollUntil, systemClock } from "../../../base/mod.ts";
import { InstanceError, runCommand } from "../../../pg/instance/mod.ts";
import { nodeAccount } from "../../members/local/privileges.ts";
import { becomeUser } from "../../platform/os/user.ts";
import { MEMBER_WAIT_MS } from "../messages.ts";

/** The timeout of a wait during the downtime. It is better to abandon the attempt than to keep clients waiting. */
export const DOWNTIME_WAIT_MS = 30_000;
const POLL_MS = 50;

/** Strings by name, such as environment variables or libpq keywords. */
export type Texts = Readonly<Record<string, string>>;

/** A program exited with a non-zero code. */
class ProgramError extends Error {}

/** Runs a program and returns its output. Throws if it fails. */
export async function runOnMember(program: string, args: readonly string[], env: Texts = {}): Promise<string> {
  // env(1) reports a missing program like any other failure.
  const { code, stdout, stderr } = await runCommand("env", [program, ...args], { timeoutMs: MEMBER_WAIT_MS, env });
  if (code === 0) return stdout.trim();
  throw new ProgramError(`${basename(program)} failed: ${stderr.trim().replaceAll(/\s+/g, " ")}`);
}

/** Awaits a program or query that serves as a probe. Returns false if it fails, times out or cannot be started. */
export async function succeeds(probe: Promise<unknown>): Promise<boolean> {
  return await probe.catch(nullIfProgramFailed) !== null;
}

/**
 * A `catch` handler for {@linkcode runOnMember}. Returns null if the program failed, timed out or could not be started,
 * and rethrows any other error.
 */
export function nullIfProgramFailed(error: unknown): null {
  if (error instanceof ProgramError || error instanceof InstanceError) return null;
  return nullIfSystemError(error);
}

interface DetachedOptions {
  readonly logFile: string;
  /** The working directory. */
  readonly directory?: string;
  readonly env?: Texts;
}

/** Starts a program that outlives this step, and appends its output to a file. */
export async function startDetached(
  command: readonly string[],
  { logFile, directory = "/", env = {} }: DetachedOptions,
): Promise<void> {
  // The shell exits as soon as it has forked. Its exit code shows that the log could be opened, but not that the
  // program works: callers must poll for that.
  const script = 'log=$1; shift; umask 077; exec >>"$log" 2>&1 </dev/null; "$@" &';
  const { code, stderr } = await runCommand("/bin/sh", ["-c", script, "sh", logFile, ...command], {
    timeoutMs: DOWNTIME_WAIT_MS,
    directory,
    env,
  });
  if (code !== 0) throw new Error(`Could not start ${command[0]}: ${stderr.trim()}`);
}

/** Waits until a condition holds. An error counts as "not yet", and the last one is reported. */
export async function waitOnMember(
  what: string,
  condition: () => boolean | Promise<boolean>,
  timeoutMs = MEMBER_WAIT_MS,
): Promise<void> {
  let lastError = "";
  const poll = async (): Promise<true | null> => {
    try {
      return await condition() ? true : null;
    } catch (error) {
      lastError = ` (${messageOf(error)})`;
      return null;
    }
  };
  if (await pollUntil(poll, { clock: systemClock(), timeoutMs, everyMs: POLL_MS })) return;
  throw new Error(`Timed out after ${timeoutMs / 1000} s waiting for ${what}${lastError}`);
}

/**
 * Runs the rest of this step as `user`. Root's privileges are dropped permanently, so work that needs them must come
 * first. May be called again with the same user.
 */
export function continueAs(user: string): void {
  // The user may have no access to the current directory.
  Deno.chdir("/");
  if (Deno.uid() === 0) return becomeUser(nodeAccount(user), { lowPorts: false });
  if (currentUserAndGroup().user !== user) {
    throw new Error(`The database is owned by OS user ${user}. Run this command as ${user} or root`);
  }
}
