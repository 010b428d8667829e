import { assert } from "@std/assert";
import { join } from "node:path";
import { canMakeNetworks, runInOwnNetwork } from "../../kits/nodes/mod.ts";

const STORY = join(import.meta.dirname ?? ".", "cut_off_scenario.ts");

Deno.test({
  name:
    "what clients see is linearizable while nodes are cut off, one way and both (needs root, iproute2 and nftables)",
  ignore: !canMakeNetworks(),
  fn: async () => {
    const { success, output } = await runInOwnNetwork(STORY);
    assert(success, output);
  },
});
