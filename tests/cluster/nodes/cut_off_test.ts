/**
 * Runs `cut_off_scenario.ts`, in which clients use a Raft cluster while firewall rules cut off its leader, a follower
 * or every node. The script fails unless the clients' histories, the operations that they recorded, are linearizable.
 *
 * @module
 */
import { assert } from "@std/assert";
import { join } from "node:path";
import { canMakeNetworks, runInOwnNetwork } from "../../kits/nodes/mod.ts";

const SCENARIO_SCRIPT = join(import.meta.dirname ?? ".", "cut_off_scenario.ts");

Deno.test({
  name: "client histories are linearizable during one-way and two-way partitions (needs root, iproute2 and nftables)",
  ignore: !canMakeNetworks(),
  fn: async () => {
    // The script changes firewall rules, so it runs in a private network namespace.
    const { success, output } = await runInOwnNetwork(SCENARIO_SCRIPT);

    assert(success, output);
  },
});
