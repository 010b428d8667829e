import { assert, assertEquals } from "@std/assert";
import type { ClusterNode } from "../../kits/nodes/mod.ts";
import {
  authorityFileOf,
  checkLedger,
  type Ledger,
  type PgCluster,
  type PgClusterOptions,
  SHORT_TIMEOUTS,
  startLedger,
} from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, post, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { type Flood, FLOODS, type FloodSize, READER, UNAUTHENTICATED } from "./floods.ts";
import type { FloodArguments } from "./main.ts";

const HOST = "127.0.0.1";
const MAX_GROWTH_BYTES = 100 << 20;

/** Options for a cluster that lets the floods in without TLS, and asks only {@linkcode UNAUTHENTICATED} for a password. */
export const FLOODED: PgClusterOptions = {
  hba: [`host all ${UNAUTHENTICATED} ${HOST}/32 scram-sha-256`, `host all ${READER} ${HOST}/32 trust`],
};

/** Runs each flood in turn and asserts that the cluster survives it. */
export async function surviveAllFloods(t: Deno.TestContext, cluster: PgCluster, size: FloodSize): Promise<void> {
  const { primary } = await cluster.settled();
  await primary.query(`create role ${READER} login`);
  for (const flood of FLOODS) {
    const isOk = await t.step(`a healthy cluster outlives ${flood.name}`, () => outlive(cluster, flood, size));
    if (!isOk) throw new Error("Not tried after a failure: what follows");
  }
}

/**
 * Asserts that a flood causes no failover and no failed write of a connected client, and that a switchover works
 * during it.
 */
async function outlive(cluster: PgCluster, flood: Flood, size: FloodSize): Promise<void> {
  const before = await cluster.settled();
  await before.primary.query("truncate ledger");
  await using ledger = startLedger({ ...SHORT_TIMEOUTS, hosts: cluster.routers() });
  await ledger.untilAcknowledged(ROWS);
  const first = ledger.rows().length;
  const port = before.primary.router.readWrite;
  const leader = await cluster.cluster.leader();
  const target = {
    router: { hostname: HOST, port },
    api: { hostname: HOST, port: Number(leader.api.split(":")[1]) },
    peers: { hostname: HOST, port: Number(leader.raft.split(":")[1]) },
    ca: await Deno.readTextFile(authorityFileOf(leader)),
  };
  const flooded = [before.primary.agent, leader];
  const sizesBefore = flooded.map(residentBytes);
  const flooding = runFlood({ name: flood.name, target, ...size });
  const halfMs = 500 * size.seconds;
  await untilLogged(ledger, performance.now() + halfMs);
  assertEquals((await cluster.untilWritable()).epoch, before.epoch);
  const refused = ledger.rows().slice(first).filter(({ outcome }) => outcome !== "acknowledged");
  assertEquals(refused, []);
  const { kind } = await post(before.primary, "/v1/switchover", {});
  assertEquals(kind, "ok");
  assert(await flooding > 0);
  const grown = Math.max(...flooded.map((node, at) => residentBytes(node) - (sizesBefore[at] ?? 0)));
  assert(grown < MAX_GROWTH_BYTES, `A node has grown by ${grown >> 20} MB`);
  await ledger.untilAcknowledged(ROWS);
  await cluster.settled();
  const since = (await cluster.history()).filter(({ epoch }) => epoch > before.epoch);
  assertEquals(since.map(({ kind }) => kind), ["switchover"]);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

function residentBytes(node: ClusterNode): number {
  const status = Deno.readTextFileSync(`/proc/${node.process().pid}/status`);
  return 1024 * Number(/^VmRSS:\s+(\d+)/m.exec(status)?.[1]);
}

/** Keeps waiting for acknowledged rows until the given time. */
async function untilLogged(ledger: Ledger, ms: number): Promise<void> {
  while (performance.now() < ms) await ledger.untilAcknowledged(1);
}

/** Runs the flood in a separate process, so that it does not delay the test's clients. */
async function runFlood(order: FloodArguments): Promise<number> {
  const program = new URL("./main.ts", import.meta.url).pathname;
  const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", program, JSON.stringify(order)],
    stdin: "null",
  }).output();
  if (!success) throw new Error(new TextDecoder().decode(stderr));
  return Number(new TextDecoder().decode(stdout));
}
