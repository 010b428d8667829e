/**
 * Tests the layout of the stand, a local test cluster, which is given by flags or by a pg_leader.config file. The
 * arguments of `parseStandLayout()` are --nodes, the file's text, and --layout.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import { parseStandLayout, STAND_SPREADS } from "./system.ts";

Deno.test("parseStandLayout() reads the nodes' addresses from a pg_leader.config", () => {
  const text = [
    "# two",
    "N_NODES=2",
    'NETWORK="10.1.2"',
    'IPv4_CLUSTER="$NETWORK.10:7001, \\',
    ' 10.1.2.11:7002"',
    "ENABLE_LOG=true",
    "MIN_TIMEOUT=150",
  ].join("\n");

  assertEquals(parseStandLayout(null, text), {
    network: "10.1.2",
    raftPorts: [7001, 7002],
    logLevel: "debug",
    ignored: ["MIN_TIMEOUT"],
  });
});

Deno.test("parseStandLayout() takes the size from --layout, and rejects a different --nodes", () => {
  assertEquals(parseStandLayout(null, "", STAND_SPREADS.sites).raftPorts.length, 6);
  assertThrows(() => parseStandLayout(3, "", STAND_SPREADS.zones), Error, "--nodes: 3, --layout: 5");
});

Deno.test("parseStandLayout() rejects an invalid or contradictory configuration", () => {
  const cases: [nodes: number | null, text: string, message: string][] = [
    [5, "N_NODES=3", "--nodes: 5, N_NODES: 3"],
    [null, "N_NODES=3\nIPv4_CLUSTER=192.168.10.10:7001", "differ"],
    [null, "IPv4_CLUSTER=10.0.0.10:7001", "NETWORK asks for"],
    [null, "IPv4_CLUSTER=192.168.10.10:5432", "can't use the port"],
    [null, "N_NODES=many", "1 to 9"],
    [null, "NETWORK='10.0.0; flush'", "three bytes"],
  ];

  for (const [nodes, text, message] of cases) assertThrows(() => parseStandLayout(nodes, text), Error, message);
});
