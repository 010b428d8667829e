/** NAT changes the router's source address to one that pg_hba.conf admits. See vanished_test.ts. */
import { assertEquals, assertMatch } from "@std/assert";
import { messageOf, present } from "../../../base/mod.ts";
import { startNetwork } from "../../kits/nodes/mod.ts";
import { startPgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";

const ROUTER = "10.77.0.254:7432";
const TRANSLATED = "127.0.0.9";

await using network = await startNetwork(2);
await using cluster = await startPgCluster({
  size: 1,
  isHandWritten: true,
  flagsOf: () => ({ "router-read-write": ROUTER }),
  // The second host has no rule.
  hba: [
    `host all app ${present(network.hosts[0], "the first host").address}/32 reject`,
    `host all app ${TRANSLATED}/32 scram-sha-256`,
    "host all app 127.0.0.1/32 reject",
  ],
});
const { primary } = await cluster.settled();
await primary.query(`create role app login password '${TEST_PASSWORD}'`);
await primary.query("create database shop");
await runClient("nft", [
  `table ip nat { chain out { type nat hook postrouting priority 100; tcp dport ${primary.port} snat to ${TRANSLATED}; }; }`,
]);

/** Runs psql behind the `enter` prefix, and returns the address that PostgreSQL sees, or the error. */
function logIn(enter: readonly string[], target: string): Promise<string> {
  const psql = ["psql", `postgresql://app@${target}`, "-Atc", "select inet_client_addr()"];
  const [program = "", ...args] = [...enter, ...psql];
  return runClient(program, args).catch(messageOf);
}

assertEquals(await logIn([], `127.0.0.1:${primary.port}/postgres`), TRANSLATED);

for (const database of ["shop", "postgres"]) {
  for (const { address, enter } of network.hosts) {
    assertMatch(await logIn(enter, `${ROUTER}/${database}`), new RegExp(`FATAL.*pg_hba.*"${address}"`));
  }
}
