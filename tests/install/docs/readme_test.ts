import { assertMatch } from "@std/assert";
import { docBlock } from "../../kits/docs/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

Deno.test("the README's first command shows a failover", async () => {
  const script = docBlock("README.md#demo", { demo: "demo --check" });
  assertMatch(await runTool(["sh", "-ec", script], { cwd: REPOSITORY_ROOT }), /acknowledged rows lost +0\n/);
});
