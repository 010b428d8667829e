/**
 * Tests the layout of the stand, a local test cluster. It is given by the flags --nodes and --layout, or by a
 * pg_leader.config file with shell variables.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import { parseStandLayout, STAND_SPREADS } from "./system.ts";

interface Input {
  readonly nodes?: number;
  readonly layout?: keyof typeof STAND_SPREADS;
  /** The text of pg_leader.config. */
  readonly config?: string;
}

function parse({ nodes, layout, config = "" }: Input): ReturnType<typeof parseStandLayout> {
  return parseStandLayout(nodes ?? null, config, layout && STAND_SPREADS[layout]);
}

Deno.test("parseStandLayout() reads a pg_leader.config with a comment, a variable and a continued line", () => {
  const config = [
    "# two",
    "N_NODES=2",
    'NETWORK="10.1.2"',
    'IPv4_CLUSTER="$NETWORK.10:7001, \\',
    ' 10.1.2.11:7002"',
    "ENABLE_LOG=true",
    "MIN_TIMEOUT=150",
  ].join("\n");

  assertEquals(parse({ config }), {
    network: "10.1.2",
    raftPorts: [7001, 7002],
    // From ENABLE_LOG.
    logLevel: "debug",
    ignored: ["MIN_TIMEOUT"],
  });
});

Deno.test("parseStandLayout() takes the number of nodes from --layout", () => {
  // This layout has two sites with three nodes each.
  const { raftPorts } = parse({ layout: "sites" });

  assertEquals(raftPorts.length, 6);
});

Deno.test("parseStandLayout() rejects a --nodes that differs from --layout", () => {
  // This layout has five nodes.
  assertThrows(() => parse({ nodes: 3, layout: "zones" }), Error, "--nodes: 3, --layout: 5");
});

Deno.test("parseStandLayout() rejects a --nodes that differs from N_NODES", () => {
  assertThrows(() => parse({ nodes: 5, config: "N_NODES=3" }), Error, "--nodes: 5, N_NODES: 3");
});

Deno.test("parseStandLayout() rejects an N_NODES that differs from the number of addresses", () => {
  assertThrows(() => parse({ config: "N_NODES=3\nIPv4_CLUSTER=192.168.10.10:7001" }), Error, "differ");
});

Deno.test("parseStandLayout() rejects an address outside the network, which is 192.168.10 by default", () => {
  assertThrows(() => parse({ config: "IPv4_CLUSTER=10.0.0.10:7001" }), Error, "NETWORK asks for");
});

Deno.test("parseStandLayout() rejects PostgreSQL's port as a Raft port", () => {
  assertThrows(() => parse({ config: "IPv4_CLUSTER=192.168.10.10:5432" }), Error, "can't use the port");
});

Deno.test("parseStandLayout() rejects an N_NODES that is not a number", () => {
  assertThrows(() => parse({ config: "N_NODES=many" }), Error, "1 to 9");
});

Deno.test("parseStandLayout() rejects a NETWORK with a command after its three bytes", () => {
  assertThrows(() => parse({ config: "NETWORK='10.0.0; flush'" }), Error, "three bytes");
});
