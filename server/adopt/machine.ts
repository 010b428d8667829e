import { basename } from "node:path";
import { messageOf, pollUntil, systemClock } from "../../base/mod.ts";
import { runCommand } from "../../pg/instance/mod.ts";
import type { LoadConfigResult } from "../config/mod.ts";
import { nodeAccount, type ValidConfig } from "../node/mod.ts";
import { becomeUser } from "../os_user/mod.ts";

/** The limit for one program or one wait on a member. A checkpoint takes longest. */
export const MEMBER_WAIT_MS = 300_000;
const POLL_MS = 100;

/** Runs a program and returns its output. Throws if it fails. */
export async function runOnMember(
  program: string,
  args: readonly string[],
  env: Readonly<Record<string, string>> = {},
): Promise<string> {
  // env(1) reports a missing program like any other failure.
  const { code, stdout, stderr } = await runCommand("env", [program, ...args], {
    clock: systemClock(),
    timeoutMs: MEMBER_WAIT_MS,
    env,
  });
  if (code === 0) return stdout.trim();
  throw new Error(
    `${basename(program)} failed: ${stderr.trim().replaceAll(/\s+/g, " ")}`,
  );
}

/** Waits until a condition holds. An error counts as "not yet", and the last one is reported. */
export async function waitOnMember(
  what: string,
  holds: () => Promise<boolean>,
  timeoutMs = MEMBER_WAIT_MS,
): Promise<void> {
  let why = "";
  const look = (): Promise<true | null> =>
    holds().then((isSo) => isSo || null, (error) => {
      why = ` (${messageOf(error)})`;
      return null;
    });
  if (
    await pollUntil(look, { clock: systemClock(), timeoutMs, everyMs: POLL_MS })
  ) return;
  throw new Error(`Waited ${timeoutMs / 1000} s in vain for ${what}${why}`);
}

/** Gives root up for the rest of this step. */
export function continueAs(user: string): void {
  becomeUser(nodeAccount(user), { lowPorts: false });
  Deno.chdir("/");
}

/** Returns a configuration, or throws its errors. */
export function requireValidConfig(loaded: LoadConfigResult): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map(({ message }) => message).join("; "));
}
