import { assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

Deno.test("the README's demo command fails over without losing a row", async () => {
  // --check makes the demo run unattended, and report its result.
  const script = docBlock("README.md#demo", { demo: "demo --check" });
  assertMatch(await runTool(["sh", "-ec", script], { cwd: REPOSITORY_ROOT }), /acknowledged rows lost +0\n/);
});
