import { assertMatch } from "@std/assert";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const ignore = !canMakeNetworks();

/** Runs blocks in one shell in the checkout, on a new machine. */
async function assertPrints(blocks: string[], expected: RegExp): Promise<void> {
  const script = blocks.join("").replaceAll("/tmp/", "/run/tmp/");
  await withMachines(async ({ add }) => {
    const { run } = await add("10.0.0.1");
    assertMatch(await run(`cd '${REPOSITORY_ROOT}'\n${script}`), expected);
  });
}

Deno.test(`docs/start/one-machine.md works from top to bottom (${MACHINES_NEED})`, { ignore }, () =>
  assertPrints([
    docBlock("docs/start/one-machine.md#from-source"),
    docBlock("docs/start/one-machine.md#start"),
    docBlock("docs/start/one-machine.md#connect"),
    docBlock("docs/start/one-machine.md#fail"),
    docBlock("docs/start/one-machine.md#stop"),
    "wait",
  ], /INSERT 0 1/));

Deno.test(
  `the three nodes of docs/reference/node.md share a key (${MACHINES_NEED})`,
  { ignore },
  () => assertPrints([docBlock("docs/reference/node.md#three-nodes")], /^blue$/m),
);
