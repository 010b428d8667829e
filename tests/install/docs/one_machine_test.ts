import { assertMatch } from "@std/assert";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const ignore = !canMakeNetworks();

/** Runs the blocks in one shell, in the checkout on a new machine, and matches their output. */
async function assertPrints(blocks: string[], expected: RegExp): Promise<void> {
  const script = blocks.join("").replaceAll("/tmp/", "/run/tmp/");
  await withMachines(async ({ add }) => {
    const { run } = await add("10.0.0.1");
    assertMatch(await run(`cd '${REPOSITORY_ROOT}'\n${script}`), expected);
  });
}

Deno.test(`docs/start/local-cluster.md works from top to bottom (${MACHINES_NEED})`, { ignore }, () =>
  assertPrints([
    docBlock("docs/start/local-cluster.md#from-source"),
    docBlock("docs/start/local-cluster.md#start"),
    docBlock("docs/start/local-cluster.md#connect"),
    docBlock("docs/start/local-cluster.md#fail"),
    docBlock("docs/start/local-cluster.md#stop"),
    "wait",
  ], /INSERT 0 1/));

Deno.test(
  `the three-node example of docs/start/local-cluster.md replicates a key (${MACHINES_NEED})`,
  { ignore },
  () => assertPrints([docBlock("docs/start/local-cluster.md#three-nodes")], /^blue$/m),
);
