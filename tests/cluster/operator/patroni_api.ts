import { assert, assertEquals } from "@std/assert";
import { parseLsn } from "../../../base/mod.ts";
import {
  PATRONI_CLUSTER_RESPONSE,
  PATRONI_CONFIG_RESPONSE,
  PATRONI_HISTORY_RESPONSE,
  PATRONI_NODE_RESPONSE,
} from "../../../server/compat/patroni_schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { curlNode, healthyPair, untilMetricLines, untilResponse } from "../../kits/postgres/foreign_api_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";

const DAY_MS = 86_400_000;

async function valueOf(node: PgNode, sql: string): Promise<string> {
  return (await node.query(sql)).rows.join();
}

async function showsStatus(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const version = Number(await valueOf(primary, "show server_version_num"));

  await untilResponse(primary, "/patroni", PATRONI_NODE_RESPONSE, (body) => {
    assertEquals([body.role, body.state, body.server_version], ["primary", "running", version]);
    assertEquals(body.replication?.[0]?.application_name, `node${standby.id}`);
  });
  await untilResponse(
    standby,
    "/cluster",
    PATRONI_CLUSTER_RESPONSE,
    (body) =>
      assertEquals(
        body.members.map(({ port, role, state, lag }) => [port, role, state, lag]),
        cluster.nodes.map(({ id, port }) =>
          id === primary.id ? [port, "leader", "running", undefined] : [port, "quorum_standby", "streaming", 0]
        ),
      ),
  );

  // A null token sends the request without credentials.
  await curlNode(standby, "GET /cluster", 200, undefined, null);
  await untilMetricLines(primary, [
    `patroni_primary{scope=".+",name="node${primary.id}"} 1`,
    `patroni_postgres_server_version{.*} ${version}`,
    "patroni_cluster_unlocked{.*} 0",
  ]);

  await standby.query("select pg_wal_replay_pause()");
  await primary.query("create table ballast as select generate_series(1, 50000)");
  await untilMetricLines(standby, ["patroni_xlog_paused{.*} 1", "patroni_replica{.*} 1", "patroni_primary{.*} 0"]);
  await until(async () => {
    await curlNode(standby, "GET /readiness", 503);
    await curlNode(standby, "GET /readiness?mode=write", 200);
    await curlNode(standby, "GET /readiness?lag=1GB", 200);
    await curlNode(primary, "GET /readiness", 200);
  }, { what: "readiness follows the lag" });
  await standby.query("select pg_wal_replay_resume()");
}

async function showsConfig(cluster: PgCluster): Promise<void> {
  const { standby } = await healthyPair(cluster);
  await runCtl(cluster, "config set work_mem=9MB");
  await untilResponse(standby, "/config", PATRONI_CONFIG_RESPONSE, ({ postgresql }) => {
    assertEquals(postgresql.parameters["work_mem"], "9MB");
    assert(postgresql.pg_hba?.length);
  });

  const { token } = JSON.parse(await curlNode(standby, "POST /v1/tokens", 201, { name: "reader", permission: "read" }));
  const hidden = await curlNode(standby, "GET /config", 200, undefined, token);
  assert(!/9MB|pg_hba/.test(hidden), hidden);
  await curlNode(standby, "GET /config", 401, undefined, null);
}

async function schedules(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const [at, schedule] = [1, 2].map((days) =>
    new Date(Date.now() + days * DAY_MS).toISOString().replace("Z", "+00:00")
  );
  const leader = `node${primary.id}`;

  await runCtl(cluster, `switchover --at ${at} --yes`);
  await runCtl(cluster, `restart ${standby.id} --role standby --at ${schedule} --yes`);

  await untilResponse(primary, "/cluster", PATRONI_CLUSTER_RESPONSE, (body) => {
    assertEquals<unknown>(body.scheduled_switchover, { at, from: leader });
    assertEquals<unknown>(body.members.flatMap((member) => member.scheduled_restart ?? []), [{
      schedule,
      role: "replica",
    }]);
  });
  for (const kind of ["switchover", "restart"]) await runCtl(cluster, `${kind} cancel`);
}

async function showsHistory(cluster: PgCluster): Promise<void> {
  await healthyPair(cluster);
  await runCtl(cluster, "switchover --yes");
  const { primary } = await healthyPair(cluster);

  const file = await valueOf(
    primary,
    "select pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')",
  );
  const [timeline, lsn = ""] = file.trim().split("\n").at(-1)?.split("\t") ?? [];

  // The reason and the time, the third and fourth column, are not compared.
  await untilResponse(
    primary,
    "/history",
    PATRONI_HISTORY_RESPONSE,
    (rows) =>
      assertEquals<unknown>(rows.at(-1)?.toSpliced(2, 2), [Number(timeline), parseLsn(lsn), `node${primary.id}`]),
  );
}

/** What scripts for Patroni do, by the title of the step. */
export const PATRONI_API_STEPS = {
  "Patroni's status, metrics and readiness agree with PostgreSQL": showsStatus,
  "/config hides values from a token with the read permission": showsConfig,
  "/cluster shows a scheduled switchover and restart": schedules,
  "/history matches PostgreSQL's timeline history": showsHistory,
};
