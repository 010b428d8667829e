import { assertEquals } from "@std/assert";
import { ALLOW_BUSY_VARIABLE } from "../../bench/measure/quiet.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { startProcess } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

Deno.test("the command of docs/internals/comparison.md measures five faults, and pgraft loses no row", async () => {
  // Run one round, of pgraft alone.
  const script = docBlock("docs/internals/comparison.md#compare", {
    "deno": `'${Deno.execPath()}'`,
    "--rounds 5": "--rounds 1",
    ",pgraft-tuned,patroni,patroni-tuned": "",
  });
  await using process = startProcess({
    name: "comparison",
    command: "sh",
    args: ["-c", script],
    directory: REPOSITORY_ROOT,
    env: { [ALLOW_BUSY_VARIABLE]: "1" },
  });

  assertEquals((await process.ended).code, 0, process.output());
  // Each fault has one result row, whose last column counts the lost rows.
  assertEquals(process.output().match(/ pgraft +1 .* 0$/gm)?.length, 5);
});
