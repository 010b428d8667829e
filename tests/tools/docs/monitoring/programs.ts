import { assert } from "@std/assert";
import { hasProgram, tryTool } from "../../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";

/** Whether `prometheus` and `promtool` are installed. */
export function hasPrometheus(): boolean {
  return hasProgram("prometheus") && hasProgram("promtool");
}

/** Runs a script in the repository, asserts that it succeeds, and returns its output. */
export async function outputOfScript(script: string): Promise<string> {
  const { code, stdout } = await tryTool(["sh", "-ec", `exec 2>&1\n${script}`], { cwd: REPOSITORY_ROOT });
  assert(code === 0, stdout);
  return stdout;
}
