/**
 * Follows docs/start/local-cluster.md, which runs a cluster from source on one machine. `docBlock()` returns a code
 * block of that page. The machine is a set of Linux namespaces, so the guide's fixed ports and paths conflict with
 * nothing.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

const ignore = !canMakeNetworks();

/** Runs blocks in one shell, in the checkout on a new machine, and returns their output. Throws if a command fails. */
async function runOnNewMachine(blocks: readonly string[]): Promise<string> {
  // The machine shares /tmp with the host, but has its own /run.
  const script = blocks.join("").replaceAll("/tmp/", "/run/tmp/");
  let output = "";
  await withMachines(async ({ add }) => {
    const machine = await add("10.0.0.1");
    output = await machine.run(`cd '${REPOSITORY_ROOT}'\n${script}`);
  });
  return output;
}

Deno.test(`the local cluster accepts a write after its primary is killed (${MACHINES_NEED})`, { ignore }, async () => {
  const definePgraftCommand = docBlock("docs/start/local-cluster.md#from-source");
  const startThreeNodes = docBlock("docs/start/local-cluster.md#start");
  const createTable = docBlock("docs/start/local-cluster.md#connect");
  const killPrimaryAndInsert = docBlock("docs/start/local-cluster.md#fail");
  const stopNodes = docBlock("docs/start/local-cluster.md#stop");

  // The final `wait` returns only if the nodes have really exited.
  const output = await runOnNewMachine([
    definePgraftCommand,
    startThreeNodes,
    createTable,
    killPrimaryAndInsert,
    stopNodes,
    "wait",
  ]);

  // This is how psql reports the insert that follows the kill.
  assertMatch(output, /INSERT 0 1/);
});

Deno.test(`three nodes without PostgreSQL replicate a key (${MACHINES_NEED})`, { ignore }, async () => {
  // This starts the nodes, stores the value "blue" through one of them, and reads it through another.
  const example = docBlock("docs/start/local-cluster.md#three-nodes");

  const output = await runOnNewMachine([example]);

  assertMatch(output, /^blue$/m);
});
