import { join } from "node:path";
import { REPOSITORY_ROOT } from "../repository.ts";
import { type ManagedProcess, startProcess } from "./process.ts";
import { RUN_PGRAFT } from "./program.ts";

/** The folder of the named fault scripts. */
export const FAULT_SCRIPTS: string = join(REPOSITORY_ROOT, "docs/examples/faults");

/** Starts `pgraft stand`. Disposal lets it clean up. */
export function startStandProcess(
  args: readonly string[],
  program = RUN_PGRAFT,
  env: Record<string, string> = {},
): ManagedProcess {
  const stand = startProcess({ name: "stand", command: Deno.execPath(), args: [...program, "stand", ...args], env });
  return {
    ...stand,
    async [Symbol.asyncDispose](): Promise<void> {
      stand.signal("SIGTERM");
      await stand.ended;
    },
  };
}

/** Runs a named script on a new stand. Returns null if it passes, else its output, the reason first. */
export async function tryFaultScript(name: string, program = RUN_PGRAFT): Promise<string | null> {
  await using stand = startStandProcess([
    "--nodes",
    name.startsWith("five-") ? "5" : "3",
    join(FAULT_SCRIPTS, `${name}.stand`),
  ], program);
  const { success } = await stand.ended;
  return success ? null : `${/^pgraft: .*/m.exec(stand.output())}\n${stand.output()}`;
}
