// A script that vanished_test.ts runs in a network namespace of its own. It fails by throwing.
//
// Three clients lock a row each through a router (pgraft's proxy). Then their host drops every packet, as if it had
// lost power. The router must notice that and end their sessions, so that the rows are unlocked.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { startNetwork } from "../../kits/nodes/mod.ts";
import { startPgCluster, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { runClient } from "../../kits/postgres/router_kit.ts";
import { untilTrue } from "../../kits/postgres/router_step_kit.ts";
import { findProgram } from "../../kits/programs.ts";

/** This machine's address on the network of the clients' host. */
const ROUTER_ADDRESS = "10.77.0.254:7432";
const MAX_UNLOCK_MS = 60_000;
/** Blocks until the script releases its advisory lock. This delays a query's result until the client is unreachable. */
const GATE = "pg_advisory_lock_shared(1)";
/** The state in which each client vanishes, and the last query that puts it there. */
const CLIENTS = [
  { name: "idle in its transaction", lastSql: "select" },
  { name: "with an unacknowledged answer", lastSql: `select ${GATE}` },
  {
    name: "with more rows than the buffers hold",
    lastSql: `select repeat('x', 1000) from ${GATE}, generate_series(1, 100000)`,
  },
];

await using network = await startNetwork(1);
/** The command that runs a program on the clients' host. */
const [nsenter = "", ...nsenterArgs] = present(network.hosts[0], "the clients' host").enter;
await using cluster = await startPgCluster({ size: 1, flagsOf: () => ({ "router-read-write": ROUTER_ADDRESS }) });
const { primary } = await cluster.settled();
using admin = await primary.connect();

/** Starts a psql on the clients' host that locks the row with its name, runs `lastSql`, and stays connected. */
function startClient(name: string, lastSql: string): Disposable {
  const url = `postgresql://app:${TEST_PASSWORD}@${ROUTER_ADDRESS}/postgres`;
  const commands = ["begin", `select from seats where client = '${name}' for update`, lastSql];
  // With `-f-`, psql then waits for its input.
  const args = [...nsenterArgs, findProgram("psql"), url, ...commands.map((command) => `-c${command}`), "-f-"];
  const psql = new Deno.Command(nsenter, { args, stdin: "piped", stdout: "null" }).spawn();
  return { [Symbol.dispose]: () => psql.kill("SIGKILL") };
}

/** Whether all clients have locked their rows: the first is then idle, and the others wait at the gate. */
async function areClientsReady(): Promise<boolean> {
  const { rows } = await admin.query("select wait_event from pg_stat_activity where backend_xid is not null");
  return rows.flat().sort().join() === "ClientRead,advisory,advisory";
}

async function dropAllPacketsOnClientsHost(): Promise<void> {
  const drop = (hook: string): string => `chain ${hook} { type filter hook ${hook} priority 0; policy drop; };`;
  await runClient(nsenter, [...nsenterArgs, "nft", `table inet hole { ${drop("input")} ${drop("output")} }`]);
}

/** Returns the names of the clients whose rows are not locked. */
async function unlockedRows(): Promise<unknown[]> {
  return (await admin.query("select client from seats for update skip locked")).rows.flat();
}

/** Waits until no row is locked, and prints how long each has taken. */
async function untilAllRowsUnlocked(sinceMs: number): Promise<void> {
  const unlocked = new Set<unknown>();
  await untilTrue("all rows are unlocked", async () => {
    for (const name of new Set(await unlockedRows()).difference(unlocked)) {
      unlocked.add(name);
      print(`${name}: free after ${((performance.now() - sinceMs) / 1000).toFixed(1)} s`);
    }
    return unlocked.size === CLIENTS.length;
  }, { timeoutMs: MAX_UNLOCK_MS });
}

await admin.query("create table seats (client text); grant all on seats to app; select pg_advisory_lock(1)");
using clients = new DisposableStack();
for (const { name, lastSql } of CLIENTS) {
  await admin.query(`insert into seats values ('${name}')`);
  clients.use(startClient(name, lastSql));
}
await untilTrue("all clients have their locks", areClientsReady);

await dropAllPacketsOnClientsHost();
const vanishedAtMs = performance.now();
assertEquals(await unlockedRows(), []);
await admin.query("select pg_advisory_unlock(1)");

await untilAllRowsUnlocked(vanishedAtMs);
