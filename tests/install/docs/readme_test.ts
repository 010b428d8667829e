import { assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

Deno.test("the README's demo command fails over without losing a row", async () => {
  // The block is `deno task demo`, which kills the primary of a local cluster while a client writes. With --check it
  // runs unattended, and prints a report.
  const script = docBlock("README.md#demo", { demo: "demo --check" });

  const report = await runTool(["sh", "-ec", script], { cwd: REPOSITORY_ROOT });

  assertMatch(report, /acknowledged rows lost +0\n/);
});
