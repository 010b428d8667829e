/**
 * Tests the names of nodes, which default to their host names and must be unique.
 *
 * Each machine is a network namespace with its own shell: `run()` runs a script there, and `retry()` repeats it until
 * it succeeds. The steps share the machines and run in order.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";

const START = "systemctl enable --now pgraft";

/** Prints how many lines of a node's configuration give it the name "debian". */
const COUNT_DEBIAN_NAMES = "grep -cx 'name = debian' /etc/pgraft/pgraft.conf || true";

Deno.test(
  `of two hosts that are both called debian (${MACHINES_NEED})`,
  { ignore: !canMakeNetworks() },
  (t) =>
    withMachines(async ({ add }) => {
      const step = orderedSteps(t);
      const primary = await add("10.0.0.1");
      const initOutput = await primary.run(`hostname db1; pgraft init --yes --address 10.0.0.1; ${START}`);
      const [firstToken, secondToken] = initOutput.match(/pgraft_join_\S+/g) ?? [];
      const first = await add("10.0.0.2");
      const second = await add("10.0.0.3");

      await step("only the first to join gets that name, even before it has started", async () => {
        await first.run(`hostname debian; pgraft init --join ${firstToken}`);
        await second.run(`hostname debian; pgraft init --join ${secondToken}`);

        assertEquals(await first.run(COUNT_DEBIAN_NAMES), "1");
        assertEquals(await second.run(COUNT_DEBIAN_NAMES), "0");
      });

      await step("the second is named after its node ID", async () => {
        await first.run(START);
        await second.run(START);

        // The status names the two standbys. The second host joined as the third node.
        await primary.retry("pgraft ctl status | grep 'commits wait for debian or node3'");
      });
    }),
);
