import { assert } from "@std/assert";
import { join } from "node:path";
import { printText } from "../../kits/base/print.ts";
import { canMakeNetworks, runInOwnNetwork } from "../../kits/nodes/mod.ts";

const PROMISES = [
  ["a client that vanishes loses its locks, also with data on the way to it", "vanished_scenario.ts"],
  ["behind NAT, a client that no rule admits is refused for every database", "nat_scenario.ts"],
] as const;

for (const [promise, scenario] of PROMISES) {
  Deno.test({
    name: `${promise} (needs root, iproute2 and nftables)`,
    ignore: !canMakeNetworks(),
    fn: async () => {
      const { success, output } = await runInOwnNetwork(join(import.meta.dirname ?? ".", scenario));
      assert(success, output);
      printText(output);
    },
  });
}
