// Each scenario is a script that changes routes or firewall rules, so it runs in a network namespace of its own.

import { assert } from "@std/assert";
import { join } from "node:path";
import { printText } from "../../kits/base/print.ts";
import { canMakeNetworks, runInOwnNetwork } from "../../kits/nodes/mod.ts";

const SCENARIOS = [
  [
    "a client that becomes unreachable loses its locks, even with unacknowledged data in flight",
    "vanished_scenario.ts",
  ],
  ["behind NAT, a client that no rule admits is refused for every database", "nat_scenario.ts"],
] as const;

for (const [name, script] of SCENARIOS) {
  Deno.test({
    name: `${name} (needs root, iproute2 and nftables)`,
    ignore: !canMakeNetworks(),
    fn: async () => {
      const { success, output } = await runInOwnNetwork(join(import.meta.dirname ?? ".", script));
      assert(success, output);
      printText(output);
    },
  });
}
