/** Clients lock a row each through a router, and then their network drops every packet. See vanished_test.ts. */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { startNetwork, until } from "../../kits/nodes/mod.ts";
import { startPgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const ROUTER = "10.77.0.254:7432";
/** Blocks until the test releases its advisory lock, after the network has failed. */
const GATE = "pg_advisory_lock_shared(1)";
/** What each client does once it has its lock. */
const CLIENTS = {
  "idle in its transaction": "select",
  "with an unacknowledged answer": `select ${GATE}`,
  "with more rows than the buffers hold": `select repeat('x', 1000) from ${GATE}, generate_series(1, 100000)`,
};

await using network = await startNetwork(1);
const [nsenter = "", ...namespaceArgs] = present(network.hosts[0], "the clients' host").enter;
await using cluster = await startPgCluster({ size: 1, flagsOf: () => ({ "router-read-write": ROUTER }) });
const { primary } = await cluster.settled();
using gate = await primary.connect();
await gate.query("create table seats (client text); grant all on seats to app; select pg_advisory_lock(1)");

using stack = new DisposableStack();
for (const [client, sql] of Object.entries(CLIENTS)) {
  await gate.query(`insert into seats values ('${client}')`);
  const commands = ["begin", `select from seats where client = '${client}' for update`, sql].map((command) =>
    `-c${command}`
  );
  // After its commands, psql waits for its input.
  const args = [
    ...namespaceArgs,
    findProgram("psql"),
    `postgresql://app:${TEST_PASSWORD}@${ROUTER}/postgres`,
    ...commands,
    "-f-",
  ];
  const psql = new Deno.Command(nsenter, { args, stdin: "piped", stdout: "null" }).spawn();
  stack.defer(() => psql.kill("SIGKILL"));
}

const values = async (sql: string): Promise<unknown[]> => (await gate.query(sql)).rows.flat();
const freeSeats = (): Promise<unknown[]> => values("select client from seats for update skip locked");
await until(async () => {
  const waits = await values("select wait_event from pg_stat_activity where backend_xid is not null");
  return waits.sort().join() === "ClientRead,advisory,advisory" || null;
}, { what: "all clients have their locks" });

const drop = (hook: string): string => `chain ${hook} { type filter hook ${hook} priority 0; policy drop; };`;
await runClient(nsenter, [...namespaceArgs, "nft", `table inet hole { ${drop("input")} ${drop("output")} }`]);
const sinceMs = performance.now();
assertEquals(await freeSeats(), []);

await gate.query("select pg_advisory_unlock(1)");
const freed = new Set<unknown>();
await until(async () => {
  for (const client of new Set(await freeSeats()).difference(freed)) {
    freed.add(client);
    print(`${client}: free after ${((performance.now() - sinceMs) / 1000).toFixed(1)} s`);
  }
  return freed.size === Object.keys(CLIENTS).length || null;
}, { what: "all locks are free", timeoutMs: 60_000 });
