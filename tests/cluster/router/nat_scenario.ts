// A script that vanished_test.ts runs in a network namespace of its own. It fails by throwing.
//
// PostgreSQL sees the address of the router (pgraft's proxy), not the client's. Here NAT changes the router's address
// to one that pg_hba.conf admits. Clients that no rule admits must still be refused.

import { assertEquals, assertMatch } from "@std/assert";
import { messageOf, present } from "../../../base/mod.ts";
import { startNetwork } from "../../kits/nodes/mod.ts";
import { startPgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";

/** This machine's address on the network of the clients' hosts. */
const ROUTER_ADDRESS = "10.77.0.254:7432";
const TRANSLATED_ADDRESS = "127.0.0.9";

/** Runs psql, and returns the address that PostgreSQL sees, or the error. `enter` is a prefix that enters a host. */
function logIn(target: string, { enter }: { enter: readonly string[] } = { enter: [] }): Promise<string> {
  const psql = ["psql", `postgresql://app@${target}`, "-Atc", "select inet_client_addr()"];
  const [program = "", ...args] = [...enter, ...psql];
  return runClient(program, args).catch(messageOf);
}

/** Makes all connections to a port come from the translated address. */
async function translateConnectionsTo(port: number): Promise<void> {
  const rule = `tcp dport ${port} snat to ${TRANSLATED_ADDRESS}`;
  await runClient("nft", [`table ip nat { chain out { type nat hook postrouting priority 100; ${rule}; }; }`]);
}

await using network = await startNetwork(2);
const rejectedHost = present(network.hosts[0], "a host with a reject rule");
const unlistedHost = present(network.hosts[1], "a host without a rule");
await using cluster = await startPgCluster({
  size: 1,
  // Configured without `pgraft init`, and so without TLS.
  isHandWritten: true,
  flagsOf: () => ({ "router-read-write": ROUTER_ADDRESS }),
  hba: [
    `host all app ${rejectedHost.address}/32 reject`,
    `host all app ${TRANSLATED_ADDRESS}/32 scram-sha-256`,
    "host all app 127.0.0.1/32 reject",
  ],
});
const { primary } = await cluster.settled();
await primary.query(`create role app login password '${TEST_PASSWORD}'`);
await primary.query("create database shop");

await translateConnectionsTo(primary.port);

// The translation works: PostgreSQL itself admits a connection from this machine.
const seenAddress = await logIn(`127.0.0.1:${primary.port}/postgres`);
assertEquals(seenAddress, TRANSLATED_ADDRESS);

// The router refuses both clients for each database, and names their own addresses.
for (const database of ["shop", "postgres"]) {
  for (const host of [rejectedHost, unlistedHost]) {
    const error = await logIn(`${ROUTER_ADDRESS}/${database}`, host);
    assertMatch(error, new RegExp(`FATAL.*pg_hba.*"${host.address}"`));
  }
}
