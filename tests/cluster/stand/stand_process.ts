// Runs the stand, the fault-injection rig in tests/stand, as a child process. A fault script injects faults into the
// stand's cluster, and states what it expects.

import { assert } from "@std/assert";
import { join } from "node:path";
import { type ManagedProcess, startProcess } from "../../kits/nodes/process.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const STAND_MAIN = join(REPOSITORY_ROOT, "tests/stand/main.ts");

/** The folder of the named fault scripts. */
export const FAULT_SCRIPTS: string = join(REPOSITORY_ROOT, "docs/examples/faults");

/** Starts the stand, as `deno task stand` does. Disposal lets it clean up. */
export function startStandProcess(args: readonly string[], env: Record<string, string> = {}): ManagedProcess {
  const stand = startProcess({
    name: "stand",
    command: Deno.execPath(),
    args: ["run", "-A", STAND_MAIN, ...args],
    env,
  });
  return {
    ...stand,
    async [Symbol.asyncDispose](): Promise<void> {
      stand.signal("SIGTERM");
      await stand.ended;
    },
  };
}

/** Why a fault script has failed. */
export interface ScriptFailure {
  /** The stand's error message, which names the script's line. Empty if there is none. */
  readonly reason: string;
  readonly output: string;
}

/** Runs a named script on a new stand, with five nodes if its name says so. Returns null if it passes. */
export async function tryFaultScript(name: string, env: Record<string, string> = {}): Promise<ScriptFailure | null> {
  const nodes = name.startsWith("five-") ? "5" : "3";
  await using stand = startStandProcess(["--nodes", nodes, join(FAULT_SCRIPTS, `${name}.stand`)], env);
  const { success } = await stand.ended;
  if (success) return null;
  return { reason: /^pgraft: .*/m.exec(stand.output())?.[0] ?? "", output: stand.output() };
}

/** Asserts that a named script passes on a new stand. */
export async function assertFaultScriptPasses(name: string): Promise<void> {
  const failure = await tryFaultScript(name);
  assert(failure === null, `${failure?.reason}\n${failure?.output}`);
}
