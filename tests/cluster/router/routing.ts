// Steps of router_test.ts that check to which server the routers send clients.
//
// A router is pgraft's proxy on each node. Writers connect to its read-write port, and readers to its read-only port.
// The agent is a node's pgraft process. The epoch grows with each change of primary. The ledger is a table into which
// test clients insert numbered rows, and a probe is a client that keeps connecting and records where it has arrived.

import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { okValue } from "../../kits/nodes/mod.ts";
import {
  checkLedger,
  connectPostgres,
  type PgCluster,
  type PgNode,
  type PrimaryEpoch,
  requestCancel,
  startLedger,
} from "../../kits/postgres/mod.ts";
import {
  readersOf,
  routedTo,
  routerOf,
  type RoutingProbes,
  startRoutingProbes,
  untilRouter,
  writersOf,
} from "../../kits/postgres/router_kit.ts";
import {
  anyStandby,
  bothStandbys,
  freezeStandbys,
  untilSqlIsTrue,
  untilStatementSleeps,
  untilTrue,
} from "../../kits/postgres/router_step_kit.ts";
import { assertLedgerIntact, type ClusterStep, ROWS } from "../../kits/postgres/scenario_kit.ts";

const QUERY_CANCELED = "57014";
const QUERY_TIMEOUT_MS = 20_000;
const SWITCHOVER_TIMEOUT_MS = 60_000;
const PROBE_COUNT = 6;
/** Enough readers for each of two standbys to get its turn twice. */
const SAMPLED_READERS = 4;
const WAITING_INSERTS = "pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'";

async function routesWritersToPrimary(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();

  for (const node of cluster.nodes) {
    assertEquals(await routedTo(writersOf(node)), { port: primary.port, isStandby: false });
  }
}

async function setTag(node: PgNode, tag: { noloadbalance: boolean }): Promise<void> {
  okValue(await node.agent.client.request("PUT", `/v1/nodes/${node.id}/tags`, tag));
}

/** Waits until successive readers of the primary's router reach exactly these nodes. */
async function untilReadersReach(cluster: PgCluster, nodes: readonly PgNode[]): Promise<void> {
  const { primary } = await cluster.untilWritable();
  const expectedPorts = new Set(nodes.map(({ port }) => port));
  await untilTrue(`readers are routed to nodes ${nodes.map(({ id }) => id)}`, async () => {
    const ports = new Set<number>();
    for (let count = 0; count < SAMPLED_READERS; count++) ports.add((await routedTo(readersOf(primary))).port);
    return ports.symmetricDifference(expectedPorts).size === 0;
  });
}

/** Each of these steps starts with the tags that the previous one has set. The last one removes them. */
const READER_STEPS: readonly ClusterStep[] = [
  ["readers are routed to the standbys in turn", async (cluster) => {
    await cluster.settled();

    await untilReadersReach(cluster, await bothStandbys(cluster));
  }],

  ["readers avoid a standby with the noloadbalance tag", async (cluster) => {
    const [first, second] = await bothStandbys(cluster);

    await setTag(first, { noloadbalance: true });

    await untilReadersReach(cluster, [second]);
  }],

  ["readers are routed to the primary if all standbys have that tag", async (cluster) => {
    const { primary } = await cluster.untilWritable();
    const [, second] = await bothStandbys(cluster);

    await setTag(second, { noloadbalance: true });

    await untilReadersReach(cluster, [primary]);
  }],

  ["readers are routed to the standbys again when the tags are removed", async (cluster) => {
    const standbys = await bothStandbys(cluster);

    for (const standby of standbys) await setTag(standby, { noloadbalance: false });

    await untilReadersReach(cluster, standbys);
  }],
];

function untilCommitWaits(primary: PgNode): Promise<void> {
  return untilSqlIsTrue(primary, `select count(*) = 1 from ${WAITING_INSERTS}`);
}

/** If the request arrived, PostgreSQL would report the commit as successful although no standby has it. */
async function withholdsCancelFromWaitingCommit(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = await anyStandby(cluster);
  using client = await connectPostgres({ address: writersOf(standby) });
  using frozen = await freezeStandbys(cluster);
  const insert = client.query("insert into ledger values (9, 1)", QUERY_TIMEOUT_MS);
  await untilCommitWaits(primary);

  const cancel = requestCancel(writersOf(standby), client.cancelKey);

  await untilRouter(standby, "the request is withheld", ({ pending_cancels }) => pending_cancels === 1);
  await untilCommitWaits(primary);

  // Once the standbys are thawed, the commit completes without PostgreSQL's warning about a canceled wait.
  frozen.dispose();
  const [result] = await Promise.all([insert, cancel]);
  assertEquals(result, { rows: [], warnings: [] });

  // The same session's next statement, which does not wait for standbys, can be canceled as usual.
  const sqlState = client.query("select pg_sleep(60)", QUERY_TIMEOUT_MS).catch(({ code }) => code);
  await untilStatementSleeps(primary);
  await requestCancel(writersOf(standby), client.cancelKey);
  assertEquals(await sqlState, QUERY_CANCELED);
}

async function dropsClientWhoseWaitWasCanceled(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standby = await anyStandby(cluster);
  using client = await connectPostgres({ address: writersOf(standby) });
  using frozen = await freezeStandbys(cluster);
  const outcome = client.query("insert into ledger values (9, 2)", QUERY_TIMEOUT_MS).catch(({ failure }) => failure);
  await untilCommitWaits(primary);

  // This cancel bypasses the router.
  await primary.queryLocally(`select pg_cancel_backend(pid) from ${WAITING_INSERTS}`);

  assertEquals(await outcome, "lost", "the client loses its connection");
  frozen.dispose();
  const { terminated } = await routerOf(standby);
  assertEquals(terminated["cancelled_wait"], 1);
}

/** Freezes the agents until the result is disposed of. Their PostgreSQL keeps running. */
function freezeAgents(nodes: readonly PgNode[]): DisposableStack {
  const frozen = new DisposableStack();
  for (const { agent } of nodes) {
    agent.freeze();
    frozen.defer(() => agent.thaw());
  }
  return frozen;
}

async function makesWritersWaitForQuorum(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [isolated, otherStandby] = await bothStandbys(cluster);
  using frozen = freezeAgents([primary, otherStandby]);
  await untilRouter(isolated, "the router has lost the quorum", ({ has_quorum }) => !has_quorum);

  const writer = routedTo(writersOf(isolated));
  await untilRouter(isolated, "the writer waits", ({ waiting }) => waiting === 1);
  frozen.dispose();

  const { isStandby } = await writer;
  assertEquals(isStandby, false);
}

function untilPrimaryCheckReturns({ agent }: PgNode, status: number): Promise<void> {
  return untilTrue(`/primary returns ${status}`, async () => {
    const response = await agent.client.fetchUnauthenticated("/primary");
    await response.body?.cancel();
    return response.status === status;
  });
}

async function failsPrimaryCheckWithoutQuorum(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  await untilPrimaryCheckReturns(primary, 200);

  using _frozen = freezeAgents(standbys);

  await untilPrimaryCheckReturns(primary, 503);
}

/** Asserts that the sessions of every running router are on the current primary. */
async function assertSessionsOnPrimary(cluster: PgCluster, current: PrimaryEpoch): Promise<void> {
  for (const node of cluster.nodes.filter(({ agent }) => agent.isUp())) {
    await untilRouter(node, `router ${node.id} knows the epoch`, ({ epoch }) => epoch >= current.epoch);
    for (const session of (await routerOf(node)).sessions) {
      assertEquals(session.epoch, current.epoch);
      assertEquals(session.node, current.primary.id);
    }
  }
}

/** Asserts that new connections reach this primary, and that none has ever reached a standby. */
async function assertProbesReach(probes: RoutingProbes, primary: PgNode): Promise<void> {
  const sinceMs = performance.now();
  await probes.untilRouted(PROBE_COUNT);

  const samples = probes.sightings();
  const newPorts = samples.filter(({ beganMs }) => beganMs > sinceMs).map(({ port }) => port);
  assertEquals(samples.filter(({ isStandby }) => isStandby), []);
  assertEquals(new Set(newPorts), new Set([primary.port]));
}

/** Changes the primary while clients write through all routers. They must follow it, and lose no acknowledged row. */
async function assertClientsFollow(cluster: PgCluster, change: (primary: PgNode) => unknown): Promise<void> {
  const before = await cluster.settled();
  await before.primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.routers(), writers: 3, everyMs: 20 });
  await using probes = startRoutingProbes(cluster.routers(), PROBE_COUNT);
  await ledger.untilAcknowledged(ROWS);
  await probes.untilRouted(PROBE_COUNT);

  await change(before.primary);
  const after = await cluster.untilWritable(before.epoch);

  await ledger.untilAcknowledged(ROWS);
  await assertSessionsOnPrimary(cluster, after);
  await assertProbesReach(probes, after.primary);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

function followsServerCrash(cluster: PgCluster): Promise<void> {
  return assertClientsFollow(cluster, (primary) => primary.killPostmaster());
}

function followsSwitchover(cluster: PgCluster): Promise<void> {
  return assertClientsFollow(cluster, async ({ agent }) => {
    okValue(await agent.client.request("POST", "/v1/switchover", {}, { timeoutMs: SWITCHOVER_TIMEOUT_MS }));
  });
}

function followsNodeCrash(cluster: PgCluster): Promise<void> {
  return assertClientsFollow(cluster, async (primary) => {
    await primary.kill();
    await cluster.untilWritable((await cluster.view()).primary?.epoch ?? 0);
    primary.restart();
    await primary.agent.ready();
  });
}

/** The first of these steps drains a standby's router, and the last one resumes it. */
const DRAIN_STEPS: readonly ClusterStep[] = [
  ["a drained router refuses only new connections", async (cluster) => {
    await cluster.settled();
    const standby = await anyStandby(cluster);
    using existing = await connectPostgres({ address: writersOf(standby) });

    okValue(await standby.agent.client.request("POST", "/v1/router/drain", {}));

    const error = await assertRejects(() => routedTo(writersOf(standby)));
    assertMatch(String(error), /refused/i);
    await existing.query("select 1");
  }],

  ["another node's router keeps routing meanwhile", async (cluster) => {
    const { primary } = await cluster.untilWritable();

    const { port } = await routedTo(writersOf(primary));

    assertEquals(port, primary.port);
  }],

  ["a resumed router accepts connections again", async (cluster) => {
    const { primary } = await cluster.untilWritable();
    const standby = await anyStandby(cluster);

    okValue(await standby.agent.client.request("POST", "/v1/router/resume", {}));

    assertEquals((await routedTo(writersOf(standby))).port, primary.port);
  }],
];

/** Steps that check to which server the routers send clients. */
export const ROUTING_STEPS: readonly ClusterStep[] = [
  ["writers are routed to the primary from every node", routesWritersToPrimary],
  ...READER_STEPS,
  ["a cancel request is withheld only while a commit waits for standbys", withholdsCancelFromWaitingCommit],
  ["a commit whose wait was canceled is not acknowledged to the client", dropsClientWhoseWaitWasCanceled],
  ["a router that is cut off from the quorum makes writers wait until that is back", makesWritersWaitForQuorum],
  ["a primary without a quorum fails the /primary health check", failsPrimaryCheckWithoutQuorum],
  ["clients follow the primary after a crash of PostgreSQL", followsServerCrash],
  ["clients follow the primary after a switchover", followsSwitchover],
  ["clients follow the primary after a crash of its node", followsNodeCrash],
  ...DRAIN_STEPS,
];
