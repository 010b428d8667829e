// Tests of the router, pgraft's proxy, that need firewall rules. Each is a script with its own assertions, and runs in
// a network namespace of its own so that the rules do not affect this machine.

import { assert } from "@std/assert";
import { join } from "node:path";
import { printText } from "../../kits/base/print.ts";
import { canMakeNetworks, runInOwnNetwork } from "../../kits/nodes/mod.ts";

const NEEDS = "needs root, iproute2 and nftables";

async function assertScriptSucceeds(script: string): Promise<void> {
  const { success, output } = await runInOwnNetwork(join(import.meta.dirname ?? ".", script));
  assert(success, output);
  printText(output);
}

// Three clients lock a row each through the router, and then their host drops every packet. The script asserts that the
// rows are still locked at first, and free within a minute.
Deno.test({
  name: `a client that becomes unreachable loses its locks, even with unacknowledged data in flight (${NEEDS})`,
  ignore: !canMakeNetworks(),
  fn: () => assertScriptSucceeds("vanished_scenario.ts"),
});

// PostgreSQL sees the router's address, which NAT here changes to one that pg_hba.conf admits. The script asserts that
// a client with a reject rule and one without any rule both get a pg_hba error that names their own address.
Deno.test({
  name: `behind NAT, a client that no rule admits is refused for every database (${NEEDS})`,
  ignore: !canMakeNetworks(),
  fn: () => assertScriptSucceeds("nat_scenario.ts"),
});
