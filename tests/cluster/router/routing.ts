import { assert, assertEquals, assertMatch } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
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
import { assertLedgerIntact, type ClusterStep, ROWS } from "../../kits/postgres/scenario_kit.ts";

const QUERY_CANCELED = "57014";
const PROBE_COUNT = 6;

/** Changes the primary under clients that come through all routers. */
async function changePrimaryUnderLoad(
  cluster: PgCluster,
  change: (before: PrimaryEpoch) => Promise<void>,
): Promise<void> {
  const before = await cluster.settled();
  await before.primary.query("truncate ledger");
  await using ledger = startLedger({ hosts: cluster.routers(), writers: 3, everyMs: 20 });
  await using probes = startRoutingProbes(cluster.routers(), PROBE_COUNT);
  await ledger.untilAcknowledged(ROWS);
  await probes.untilRouted(PROBE_COUNT);

  await change(before);
  const after = await cluster.untilWritable(before.epoch);

  await ledger.untilAcknowledged(ROWS);
  await assertSessionsOnlyOnPrimary(cluster, after);
  await assertRoutedToNewPrimary(probes, after);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

/** Asserts that every router's sessions are on the primary of the current epoch. */
async function assertSessionsOnlyOnPrimary(cluster: PgCluster, current: PrimaryEpoch): Promise<void> {
  for (const { agent, id } of cluster.nodes) {
    if (!agent.isUp()) continue;
    const node = cluster.node(id);
    await untilRouter(node, `router ${id} knows the epoch`, ({ epoch }) => epoch >= current.epoch);
    const { sessions } = await routerOf(node);
    for (const { epoch, node: nodeId } of sessions) {
      assertEquals([epoch, nodeId], [current.epoch, current.primary.id]);
    }
  }
}

/** Asserts that new connections reach the new primary, and that none has ever reached a standby. */
async function assertRoutedToNewPrimary(probes: RoutingProbes, { primary }: PrimaryEpoch): Promise<void> {
  const count = probes.sightings().length;
  const sinceMs = performance.now();
  await probes.untilRouted(PROBE_COUNT);
  const sightings = probes.sightings();
  assertEquals(sightings.filter(({ isStandby }) => isStandby), []);
  const later = sightings.slice(count).filter(({ beganMs }) => beganMs > sinceMs);
  assertEquals(new Set(later.map(({ port }) => port)), new Set([primary.port]));
}

async function setTag(node: PgNode, { noloadbalance }: { noloadbalance: boolean }): Promise<void> {
  const path = `/v1/nodes/${node.id}/tags`;
  const { kind } = await node.agent.client.request("PUT", path, { noloadbalance });
  assertEquals(kind, "ok");
}

/** Connects `count` readers one after the other, and returns the ports of the servers that they reach. */
async function readPorts(node: PgNode, count: number): Promise<Set<number>> {
  const ports = new Set<number>();
  for (let left = count; left > 0; left--) {
    ports.add((await routedTo(readersOf(node))).port);
  }
  return ports;
}

async function untilReadersReach(node: PgNode, expected: readonly PgNode[]): Promise<void> {
  const ports = new Set(expected.map(({ port }) => port));
  await until(async () => {
    const seen = await readPorts(node, 4);
    return seen.size === ports.size && seen.isSubsetOf(ports) || null;
  }, { what: `readers are routed to ${expected.map(({ id }) => id)} in turn` });
}

/** Steps that check to which server the routers send clients. */
export const ROUTING_STEPS: readonly ClusterStep[] = [
  ["writers are routed to the primary from every node", async (cluster) => {
    const { primary } = await cluster.settled();
    for (const node of cluster.nodes) {
      assertEquals(await routedTo(writersOf(node)), { port: primary.port, isStandby: false });
    }
  }],
  [
    "readers are routed to standbys in turn, and not to those with noloadbalance",
    async (cluster) => {
      const { primary } = await cluster.settled();
      const [first, second] = await cluster.standbys();
      assert(first && second);
      await untilReadersReach(primary, [first, second]);

      await setTag(first, { noloadbalance: true });
      await untilReadersReach(primary, [second]);

      await setTag(second, { noloadbalance: true });
      await untilReadersReach(primary, [primary]);

      await setTag(first, { noloadbalance: false });
      await setTag(second, { noloadbalance: false });
      await untilReadersReach(primary, [first, second]);
    },
  ],
  ["a cancel request for a commit that waits for standbys is held", holdsCancel],
  ["a commit whose wait was canceled is not acknowledged to the client", hidesCanceledWait],
  ["a router that is cut off from the quorum makes writers wait", holdsWritersWithoutQuorum],
  ["a primary without a quorum answers /primary with 503", failsPrimaryCheckWithoutQuorum],
  [
    "clients write again after the primary's server was killed",
    (cluster) =>
      changePrimaryUnderLoad(cluster, ({ primary }) => {
        primary.killPostmaster();
        return Promise.resolve();
      }),
  ],
  [
    "clients write again after a switchover",
    (cluster) =>
      changePrimaryUnderLoad(cluster, async ({ primary }) => {
        const { kind } = await primary.agent.client.request("POST", "/v1/switchover", {}, { timeoutMs: 60_000 });
        assertEquals(kind, "ok");
      }),
  ],
  [
    "clients write again after the primary's node was killed",
    (cluster) =>
      changePrimaryUnderLoad(cluster, async ({ primary }) => {
        await primary.kill();
        await cluster.untilWritable((await cluster.view()).primary?.epoch ?? 0);
        primary.restart();
        await primary.agent.ready();
      }),
  ],
  ["a drained router refuses new connections, while the others keep routing", drainsAndResumes],
];

/** Freezes PostgreSQL on the standbys during `run`, so that commits wait. */
async function withFrozenStandbys(cluster: PgCluster, run: () => Promise<void>): Promise<void> {
  const standbys = await cluster.standbys();
  for (const standby of standbys) standby.freezePostgres();
  try {
    await run();
  } finally {
    for (const standby of standbys) standby.thaw();
  }
}

async function untilCommitWaits({ queryLocally }: PgNode): Promise<void> {
  await until(async () => {
    const { rows } = await queryLocally(
      "select count(*) from pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'",
    );
    return rows[0]?.[0] === "1" || null;
  }, { what: "a commit waits for standbys" });
}

async function holdsCancel(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby] = await cluster.standbys();
  assert(standby);
  const address = writersOf(standby);
  using client = await connectPostgres({ address: address });

  const pending: Promise<unknown>[] = [];
  await withFrozenStandbys(cluster, async () => {
    const result = client.query("insert into ledger values (9, 1)", 20_000);
    await untilCommitWaits(primary);
    pending.push(result, requestCancel(address, client.cancelKey));
    await untilRouter(standby, "the request is held", ({ pending_cancels }) => pending_cancels === 1);
    await untilCommitWaits(primary);
  });
  const [result] = await Promise.all(pending);
  assertEquals(result, { rows: [], warnings: [] });

  // A statement that does not wait for standbys is canceled as usual.
  const asleep = client.query("select pg_sleep(60)", 20_000);
  const failing = asleep.then(() => "slept", (error) => error.code);
  await until(async () => {
    const { rows } = await primary.queryLocally("select count(*) from pg_stat_activity where wait_event = 'PgSleep'");
    return rows[0]?.[0] === "1" || null;
  }, { what: "the statement sleeps" });
  await requestCancel(address, client.cancelKey);
  assertEquals(await failing, QUERY_CANCELED);
}

async function hidesCanceledWait(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby] = await cluster.standbys();
  assert(standby);
  using client = await connectPostgres({ address: writersOf(standby) });

  await withFrozenStandbys(cluster, async () => {
    const result = client.query("insert into ledger values (9, 2)", 20_000).then(
      () => "acknowledged",
      (error) => error.failure,
    );
    await untilCommitWaits(primary);
    await primary.queryLocally(
      "select pg_cancel_backend(pid) from pg_stat_activity where wait_event = 'SyncRep' and query like 'insert%'",
    );
    assertEquals(await result, "lost");
  });

  const { terminated } = await routerOf(standby);
  assertEquals(terminated["cancelled_wait"], 1);
}

async function holdsWritersWithoutQuorum(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby, other] = await cluster.standbys();
  assert(standby && other);
  const others = [primary, other];

  for (const { agent } of others) agent.freeze();
  let routed: ReturnType<typeof routedTo>;
  try {
    await untilRouter(standby, "the router has lost the quorum", ({ has_quorum }) => !has_quorum);
    routed = routedTo(writersOf(standby));
    await untilRouter(standby, "the writer waits", ({ waiting }) => waiting === 1);
  } finally {
    for (const { agent } of others) agent.thaw();
  }

  const { isStandby } = await routed;
  assertEquals(isStandby, false);
}

async function failsPrimaryCheckWithoutQuorum(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const others = await cluster.standbys();
  const untilStatus = (status: number): Promise<boolean> =>
    until(async () => {
      const response = await primary.agent.client.fetchUnauthenticated("/primary");
      await response.body?.cancel();
      return response.status === status || null;
    }, { what: `/primary answers ${status}` });
  await untilStatus(200);

  for (const { agent } of others) agent.freeze();
  try {
    await untilStatus(503);
  } finally {
    for (const { agent } of others) agent.thaw();
  }
}

async function drainsAndResumes(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const [standby] = await cluster.standbys();
  assert(standby);
  const { client } = standby.agent;
  using existing = await connectPostgres({ address: writersOf(standby) });

  assertEquals((await client.request("POST", "/v1/router/drain", {})).kind, "ok");
  const refused = await routedTo(writersOf(standby)).catch(String);
  assertMatch(String(refused), /refused/i);
  await existing.query("select 1");
  assertEquals((await routedTo(writersOf(primary))).port, primary.port);

  assertEquals((await client.request("POST", "/v1/router/resume", {})).kind, "ok");
  assertEquals((await routedTo(writersOf(standby))).port, primary.port);
}
