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

/** Runs a named script on a new stand. Returns null if it passes, else its output, the reason first. */
export async function tryFaultScript(name: string, env: Record<string, string> = {}): Promise<string | null> {
  await using stand = startStandProcess([
    "--nodes",
    name.startsWith("five-") ? "5" : "3",
    join(FAULT_SCRIPTS, `${name}.stand`),
  ], env);
  const { success } = await stand.ended;
  return success ? null : `${/^pgraft: .*/m.exec(stand.output())}\n${stand.output()}`;
}
