import { assertEquals, assertRejects } from "@std/assert";
import { sendSignal } from "../../../base/mod.ts";
import { STATES } from "../../kits/matrix/states.ts";
import { until } from "../../kits/nodes/mod.ts";
import { bothStandbys, freezeTitled, untilTrouble } from "../../kits/postgres/hardship_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";

const STALLED = /is stalled/;

async function ask({ agent }: PgNode, path: string): Promise<{ status: number; text: string }> {
  const response = await agent.client.fetch(path);
  return { status: response.status, text: await response.text() };
}

function untilStatus(node: PgNode, path: string, status: number): Promise<true> {
  return until(async () => (await ask(node, path)).status === status || null, {
    what: `${path} of node ${node.id} answers ${status}`,
  });
}

async function whileReceiverIsFrozen(standby: PgNode, check: () => Promise<void>): Promise<void> {
  const pid = await freezeTitled(standby, /: walreceiver/);
  try {
    await check();
  } finally {
    sendSignal(pid, "SIGCONT");
  }
  await untilStatus(standby, "/replica", 200);
}

Deno.test("a standby that only says that it streams passes no check", (t) =>
  withPgCluster({}, async (cluster) => {
    const { primary } = await cluster.settled();
    const [standby, other] = await bothStandbys(cluster);

    await t.step("its WAL receiver stands still", () =>
      whileReceiverIsFrozen(standby, async () => {
        await untilTrouble(cluster, standby, STALLED);
        assertEquals((await ask(primary, `/v1/restart?node=${other.id}`)).status, 409);
        await untilStatus(standby, "/replica", 503);
        assertEquals((await ask(standby, "/readiness")).status, 503);
        assertEquals(/^pgraft_postgresql_streaming (\d)/m.exec((await ask(standby, "/metrics")).text)?.[1], "0");
        const { members } = JSON.parse((await ask(standby, "/cluster")).text);
        assertEquals([members[standby.id - 1].role, members[standby.id - 1].state], ["replica", "running"]);
      }));

    await t.step("it admits no sessions after its start", async () => {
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
      await untilTrouble(cluster, standby, /PostgreSQL is not accepting connections/);
      await assertRejects(() => standby.query("select"));
      assertEquals((await ask(standby, "/replica")).status, 503);
      assertEquals(JSON.parse((await ask(standby, `/api/v1/nodes/${standby.id}`)).text).data.is_healthy, false);
    });

    await t.step("its WAL receiver stands still behind another standby", async () => {
      await primary.query("checkpoint");
      await untilStatus(standby, "/readyz", 200);
      await primary.agent.client.request("PUT", `/v1/nodes/${other.id}/tags`, { cascade_from: standby.id });
      const cascades = async (): Promise<true | null> =>
        (await cluster.view()).members.some(({ upstream_id }) => upstream_id === standby.id) || null;
      await until(cascades, { what: "one standby streams from the other" });
      await whileReceiverIsFrozen(other, async () => {
        await untilTrouble(cluster, other, STALLED);
        await untilStatus(other, "/replica", 503);
      });
    });

    await t.step("its lag is unknown while the primary is not heard", async () => {
      const hasLag = async (): Promise<boolean> =>
        /^pgraft_postgresql_lag_bytes /m.test((await ask(standby, "/metrics")).text);
      await runCtl(cluster, "failover pause");
      assertEquals(await hasLag(), true);
      primary.agent.freeze();
      await until(async () => !await hasLag() || null, { what: "the metric is absent" });
      primary.agent.thaw();
    });
  }));
