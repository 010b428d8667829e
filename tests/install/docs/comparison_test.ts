/**
 * Runs the benchmark command of docs/internals/comparison.md. It injects faults into pgraft and into Patroni, and
 * prints a table with one row for each fault and system.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { ALLOW_BUSY_VARIABLE } from "../../bench/measure/quiet.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { startProcess } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

/** A killed node, a killed postmaster, a switchover, a silent node, and a kill under load. */
const FAULT_COUNT = 5;
/** A row for one round of pgraft. The last column counts the acknowledged writes that were lost. */
const ROW_WITHOUT_LOSS = / pgraft +1 .* 0$/gm;

Deno.test("the documented benchmark finds that pgraft loses no write in any fault", async () => {
  // The block is `deno task bench compare`. To save time, this runs one round of pgraft alone.
  const script = docBlock("docs/internals/comparison.md#compare", {
    "deno": `'${Deno.execPath()}'`,
    "--rounds 5": "--rounds 1",
    ",pgraft-tuned,patroni,patroni-tuned": "",
  });

  await using benchmark = startProcess({
    name: "comparison",
    command: "sh",
    args: ["-c", script],
    directory: REPOSITORY_ROOT,
    // The timings don't matter here, so the benchmark may run on a busy machine.
    env: { [ALLOW_BUSY_VARIABLE]: "1" },
  });
  const { code } = await benchmark.ended;

  assertEquals(code, 0, benchmark.output());
  const rowsWithoutLoss = benchmark.output().match(ROW_WITHOUT_LOSS) ?? [];
  assertEquals(rowsWithoutLoss.length, FAULT_COUNT);
});
