import { assertEquals, assertThrows } from "@std/assert";
import { parseStandLayout, STAND_SPREADS } from "./system.ts";

Deno.test("a pg_leader.config gives the size and the addresses", () => {
  const text =
    '# two\nN_NODES=2\nNETWORK="10.1.2"\nIPv4_CLUSTER="$NETWORK.10:7001, \\\n 10.1.2.11:7002"\nENABLE_LOG=true\nMIN_TIMEOUT=150';
  assertEquals(parseStandLayout(null, text), {
    network: "10.1.2",
    raftPorts: [7001, 7002],
    logLevel: "debug",
    ignored: ["MIN_TIMEOUT"],
  });
});

Deno.test("--layout gives the size, and --nodes must not contradict it", () => {
  assertEquals(parseStandLayout(null, "", STAND_SPREADS.sites).raftPorts.length, 6);
  assertThrows(() => parseStandLayout(3, "", STAND_SPREADS.zones), Error, "--nodes: 3, --layout: 5");
});

Deno.test("a configuration that contradicts itself is refused", () => {
  for (
    const [nodes, text, why] of [
      [5, "N_NODES=3", "--nodes: 5, N_NODES: 3"],
      [null, "N_NODES=3\nIPv4_CLUSTER=192.168.10.10:7001", "differ"],
      [null, "IPv4_CLUSTER=10.0.0.10:7001", "NETWORK asks for"],
      [null, "IPv4_CLUSTER=192.168.10.10:5432", "can't use the port"],
      [null, "N_NODES=many", "1 to 9"],
      [null, "NETWORK='10.0.0; flush'", "three bytes"],
    ] as const
  ) assertThrows(() => parseStandLayout(nodes, text), Error, why);
});
