import { assert } from "@std/assert";
import { REPOSITORY_ROOT } from "../../../kits/repository.ts";

/** Whether `prometheus` and `promtool` are installed. */
export function hasPrometheus(): boolean {
  const args = ["-c", "command -v prometheus && command -v promtool"];
  return new Deno.Command("sh", { args }).outputSync().success;
}

/** Runs a script in the repository, asserts that it succeeds, and returns its output. */
export async function outputOfScript(script: string): Promise<string> {
  const { success, stdout } = await new Deno.Command("sh", {
    args: ["-ec", `exec 2>&1\n${script}`],
    cwd: REPOSITORY_ROOT,
  }).output();
  const output = new TextDecoder().decode(stdout);
  assert(success, output);
  return output;
}
