/**
 * Tests the HTTP health checks and metrics of a standby that appears in pg_stat_replication but is of no use to
 * clients. Load balancers poll these endpoints, which return 200 or 503. `/replica`, `/readiness` and `/cluster`
 * imitate Patroni's.
 *
 * The steps share one three-node cluster and run in order. Each node's pgraft process, its agent, serves the endpoints.
 *
 * @module
 */
import { assertEquals, assertNotEquals, assertRejects } from "@std/assert";
import { sendSignal } from "../../../base/mod.ts";
import { STATES } from "../../kits/matrix/states.ts";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, freezeProcessByTitle, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { testSteps } from "../ordered_steps.ts";

const STALLED = /is stalled/;

async function httpGet({ agent }: PgNode, path: string): Promise<{ status: number; text: string }> {
  const response = await agent.client.fetch(path);
  return { status: response.status, text: await response.text() };
}

function untilStatus(node: PgNode, path: string, status: number): Promise<true> {
  return until(async () => (await httpGet(node, path)).status === status || null, {
    what: `${path} of node ${node.id} answers ${status}`,
  });
}

/** Runs `check` with the standby's WAL receiver stopped, and then waits for the standby to recover. */
async function whileReceiverIsFrozen(standby: PgNode, check: () => Promise<void>): Promise<void> {
  const pid = await freezeProcessByTitle(standby, /: walreceiver/);
  try {
    await check();
  } finally {
    sendSignal(pid, "SIGCONT");
  }
  await untilStatus(standby, "/replica", 200);
}

/** Returns the value of a metric that has no labels, or undefined if the node omits it. */
async function readMetric(node: PgNode, name: string): Promise<string | undefined> {
  const { text } = await httpGet(node, "/metrics");
  return new RegExp(`^${name} (.*)`, "m").exec(text)?.[1];
}

/**
 * Has a standby make a restartpoint amid an open transaction with overflowed subtransactions. After a restart, it then
 * accepts no connections until the returned session ends.
 */
async function blockHotStandby(primary: PgNode, standby: PgNode): Promise<Disposable> {
  await primary.query("create table scratch (n int)");
  const session = await primary.connect();
  for (const statement of STATES.subtransactions.enter) await session.query(statement);
  await primary.query("checkpoint");
  const lsn = (await primary.query("select pg_current_wal_flush_lsn()")).rows[0]?.[0];
  await until(async () => {
    const { rows } = await standby.query(`select where pg_last_wal_replay_lsn() >= '${lsn}'`);
    return rows.length > 0 || null;
  }, { what: "the standby has replayed the checkpoint" });
  await standby.queryLocally("checkpoint");
  return session;
}

/** Makes one standby stream from another. */
async function cascade(cluster: PgCluster, primary: PgNode, { from, to }: { from: PgNode; to: PgNode }): Promise<void> {
  await primary.agent.client.request("PUT", `/v1/nodes/${to.id}/tags`, { cascade_from: from.id });
  await until(async () => (await cluster.view()).members.some(({ upstream_id }) => upstream_id === from.id) || null, {
    what: "one standby streams from the other",
  });
}

testSteps("a standby that is connected but not working", {}, async (cluster, step) => {
  const { primary } = await cluster.settled();
  const [standby, other] = await bothStandbys(cluster);

  await whileReceiverIsFrozen(standby, async () => {
    await step("reports a stalled WAL receiver", () => untilStatusMessage(cluster, standby, STALLED));

    await step("makes a restart of the other standby unsafe while stalled", async () => {
      // This endpoint says whether a node can be restarted now, and returns 409 if not.
      const { status } = await httpGet(primary, `/v1/restart?node=${other.id}`);

      assertEquals(status, 409);
    });

    await step("fails /replica while stalled", () => untilStatus(standby, "/replica", 503));

    await step("fails /readiness while stalled", async () => {
      const { status } = await httpGet(standby, "/readiness");

      assertEquals(status, 503);
    });

    await step("is not streaming in its metrics while stalled", async () => {
      assertEquals(await readMetric(standby, "pgraft_postgresql_streaming"), "0");
    });

    await step("is running rather than streaming in /cluster while stalled", async () => {
      const { text } = await httpGet(standby, "/cluster");

      // The members are listed by ID, from 1.
      const member = JSON.parse(text).members[standby.id - 1];
      assertEquals(member.role, "replica");
      assertEquals(member.state, "running");
    });
  });

  await step("is unhealthy while it does not accept connections after a restart", async () => {
    using _blocker = await blockHotStandby(primary, standby);

    await standby.kill();
    standby.restart();

    await untilStatusMessage(cluster, standby, /PostgreSQL is not accepting connections/);
    await assertRejects(() => standby.query("select"));
    const replicaCheck = await httpGet(standby, "/replica");
    assertEquals(replicaCheck.status, 503);
    const nodeInfo = await httpGet(standby, `/api/v1/nodes/${standby.id}`);
    assertEquals(JSON.parse(nodeInfo.text).data.is_healthy, false);
  });

  // The previous step has closed the session with the open subtransactions.
  await step("is ready again after a checkpoint without that transaction", async () => {
    await primary.query("checkpoint");

    await untilStatus(standby, "/readyz", 200);
  });

  await step("fails /replica when it is a cascading standby with a stalled WAL receiver", async () => {
    await cascade(cluster, primary, { from: standby, to: other });

    await whileReceiverIsFrozen(other, async () => {
      await untilStatusMessage(cluster, other, STALLED);
      await untilStatus(other, "/replica", 503);
    });
  });

  await step("omits its lag metric while the primary's agent is unreachable", async () => {
    const readLag = (): Promise<string | undefined> => readMetric(standby, "pgraft_postgresql_lag_bytes");
    // Otherwise the frozen agent would cause a failover.
    await runCtl(cluster, "failover pause");
    assertNotEquals(await readLag(), undefined);

    primary.agent.freeze();

    await until(async () => assertEquals(await readLag(), undefined), { what: "the metric is absent" });
    primary.agent.thaw();
  });
});
