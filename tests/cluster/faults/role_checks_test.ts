/**
 * Tests the HTTP health checks and metrics of a standby that appears in pg_stat_replication but is of no use to
 * clients.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { sendSignal } from "../../../base/mod.ts";
import { STATES } from "../../kits/matrix/states.ts";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, freezeProcessByTitle, untilStatusMessage } from "../../kits/postgres/fault_test_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";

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

Deno.test("health checks fail on a standby that is connected but not working", (t) =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const [standby, other] = await bothStandbys(cluster);

    await t.step("when its WAL receiver is stalled", () =>
      whileReceiverIsFrozen(standby, async () => {
        await untilStatusMessage(cluster, standby, STALLED);

        assertEquals((await httpGet(primary, `/v1/restart?node=${other.id}`)).status, 409);
        await untilStatus(standby, "/replica", 503);
        assertEquals((await httpGet(standby, "/readiness")).status, 503);
        assertEquals(/^pgraft_postgresql_streaming (\d)/m.exec((await httpGet(standby, "/metrics")).text)?.[1], "0");

        const { members } = JSON.parse((await httpGet(standby, "/cluster")).text);
        const { role, state } = members[standby.id - 1];
        assertEquals([role, state], ["replica", "running"]);
      }));

    await t.step("when it does not accept connections after a restart", async () => {
      // An open transaction with overflowed subtransactions keeps a restarted standby from reaching a usable snapshot.
      await primary.query("create table scratch (n int)");
      using batch = await primary.connect();
      for (const statement of STATES.subtransactions.enter) await batch.query(statement);
      await primary.query("checkpoint");
      const lsn = (await primary.query("select pg_current_wal_flush_lsn()")).rows[0]?.[0];
      const isReplayed = async (): Promise<true | null> =>
        (await standby.query(`select where pg_last_wal_replay_lsn() >= '${lsn}'`)).rows.length > 0 || null;
      await until(isReplayed, { what: "the standby has replayed the checkpoint" });
      await standby.queryLocally("checkpoint");

      await standby.kill();
      standby.restart();

      await untilStatusMessage(cluster, standby, /PostgreSQL is not accepting connections/);
      await assertRejects(() => standby.query("select"));
      assertEquals((await httpGet(standby, "/replica")).status, 503);
      assertEquals(JSON.parse((await httpGet(standby, `/api/v1/nodes/${standby.id}`)).text).data.is_healthy, false);
    });

    await t.step("when it is a cascading standby whose WAL receiver is stalled", async () => {
      await primary.query("checkpoint");
      await untilStatus(standby, "/readyz", 200);

      await primary.agent.client.request("PUT", `/v1/nodes/${other.id}/tags`, { cascade_from: standby.id });
      const cascades = async (): Promise<true | null> =>
        (await cluster.view()).members.some(({ upstream_id }) => upstream_id === standby.id) || null;
      await until(cascades, { what: "one standby streams from the other" });

      await whileReceiverIsFrozen(other, async () => {
        await untilStatusMessage(cluster, other, STALLED);
        await untilStatus(other, "/replica", 503);
      });
    });

    await t.step("the lag metric is omitted while the primary is unreachable", async () => {
      const hasLag = async (): Promise<boolean> =>
        /^pgraft_postgresql_lag_bytes /m.test((await httpGet(standby, "/metrics")).text);
      await runCtl(cluster, "failover pause");
      assertEquals(await hasLag(), true);

      primary.agent.freeze();
      await until(async () => !await hasLag() || null, { what: "the metric is absent" });
      primary.agent.thaw();
    });
  }));
