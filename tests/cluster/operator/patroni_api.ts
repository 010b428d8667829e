import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { parseLsn } from "../../../base/mod.ts";
import {
  PATRONI_CLUSTER_RESPONSE,
  PATRONI_HISTORY_RESPONSE,
  PATRONI_NODE_RESPONSE,
} from "../../../server/compat/schemas.ts";
import { CLUSTER_RESPONSE } from "../../../server/ha/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { curlNode, healthyPair, untilMetricLines, untilResponse } from "../../kits/postgres/foreign_api_kit.ts";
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

async function changesConfig(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const before = JSON.parse(await curlNode(standby, "GET /config", 200));
  const rules = ["host template1 all all reject", ...before.postgresql.pg_hba];
  const postgresql = { parameters: { work_mem: "9MB" }, pg_hba: rules };
  for (
    const wrong of [{ ttl: 20 }, { postgresql: { parameters: { work_mem: "much" } } }, {
      postgresql: { pg_hba: ["include /etc/passwd"] },
    }]
  ) {
    await curlNode(standby, "PATCH /config", 400, { ...wrong, pause: true });
  }
  assertEquals(JSON.parse(await curlNode(standby, "GET /config", 200)), before);

  const after = JSON.parse(await curlNode(standby, "PATCH /config", 200, { postgresql, pause: true }));
  assertEquals([after.pause, after.postgresql.pg_hba], [true, rules]);
  await until(async () => assertEquals(await valueOf(primary, "show work_mem"), "9MB"), {
    what: "the parameter applies",
  });
  assertMatch(await curlNode(primary, "POST /restart", 503), /paused/);

  const { token } = JSON.parse(await curlNode(standby, "POST /v1/tokens", 201, { name: "reader", right: "read" }));
  const hidden = await curlNode(standby, "GET /config", 200, undefined, token);
  assert(!/9MB|reject/.test(hidden), hidden);
  await curlNode(standby, "GET /config", 401, undefined, null);
  await curlNode(standby, "PUT /config", 403, before, token);
  await curlNode(standby, "PUT /config", 400, JSON.parse(hidden));
  assertEquals(JSON.parse(await curlNode(standby, "PUT /config", 200, before)), before);
}

async function restarts(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const conditions = { role: "replica", restart_pending: true, postgres_version: "99.0" };
  await curlNode(standby, "POST /restart", 503, conditions);
  await curlNode(standby, "PATCH /config", 200, { postgresql: { parameters: { max_files_per_process: 900 } } });
  await curlNode(standby, "POST /reload", 202);
  await untilResponse(standby, "/patroni", PATRONI_NODE_RESPONSE, (body) => assert(body.pending_restart));
  await curlNode(primary, "POST /restart", 503, conditions);
  assertEquals(await curlNode(standby, "POST /restart", 200, conditions), "restarted successfully");
  await healthyPair(cluster);
  assertEquals(await valueOf(standby, "show max_files_per_process"), "900");

  const pid = primary.postmaster();
  await curlNode(primary, "POST /restart", 200);
  assertNotEquals(primary.postmaster(), pid);
}

async function reinitializes(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  await curlNode(primary, "POST /reinitialize", 503, { force: true });
  await curlNode(standby, "POST /reinitialize", 200);
  const check = await standby.agent.client.request("POST", "/v1/dry-run", { kind: "switchover", target: standby.id });
  // The standby is a target for a switchover only once its clone has ended.
  if (check.kind === "ok") {
    assert(!(await curlNode(standby, "GET /v1/cluster", 200)).includes('"state":"under way"'));
  }
  await untilResponse(standby, "/v1/cluster", CLUSTER_RESPONSE, (body) => {
    const task = body.members.find(({ id }) => id === standby.id)?.order;
    assertEquals([task?.kind, task?.state], ["reinit", "done"]);
  });
}

async function schedules(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const [at, schedule] = [1, 2].map((days) =>
    new Date(Date.now() + days * DAY_MS).toISOString().replace("Z", "+00:00")
  );
  const leader = `node${primary.id}`;
  await curlNode(primary, "POST /failover", 400, { candidate: `node${standby.id}`, scheduled_at: at });
  await curlNode(primary, "POST /switchover", 202, { leader, scheduled_at: at });
  await curlNode(primary, "POST /switchover", 412, { leader, scheduled_at: schedule });
  await curlNode(standby, "POST /restart", 202, { schedule, role: "replica" });
  await curlNode(standby, "POST /restart", 409, { schedule });
  await untilResponse(primary, "/cluster", PATRONI_CLUSTER_RESPONSE, (body) => {
    assertEquals<unknown>(body.scheduled_switchover, { at, from: leader });
    assertEquals<unknown>(body.members.flatMap((one) => one.scheduled_restart ?? []), [{ schedule, role: "replica" }]);
  });
  await curlNode(primary, "DELETE /restart", 404);
  for (const line of ["DELETE /switchover", "DELETE /restart"]) {
    await curlNode(standby, line, 200);
    await curlNode(standby, line, 404);
  }
}

async function changesPrimary(cluster: PgCluster): Promise<void> {
  for (const path of ["/switchover", "/failover"]) {
    const { primary, standby } = await healthyPair(cluster);
    const candidate = `node${standby.id}`;
    const leader = path === "/switchover" ? `node${primary.id}` : null;
    await curlNode(standby, `POST ${path}`, 400, {});
    await curlNode(standby, `POST ${path}`, 412, { leader: candidate, candidate });
    await curlNode(standby, `POST ${path}`, 412, { leader, candidate: "nobody" });
    assertMatch(
      await curlNode(standby, `POST ${path}`, 200, { leader, candidate }),
      new RegExp(`^Successfully \\w+ over to "${candidate}"$`),
    );
  }
  const { primary } = await healthyPair(cluster);
  const file = await valueOf(
    primary,
    "select pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')",
  );
  const [timeline, lsn = ""] = file.trim().split("\n").at(-1)?.split("\t") ?? [];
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
  "/config changes all or nothing, and hides values from readers": changesConfig,
  "/restart restarts only a server that meets the conditions": restarts,
  "/reinitialize clones a standby, and never the primary": reinitializes,
  "a switchover and a restart are scheduled, shown and cancelled": schedules,
  "/switchover and /failover change the primary, and /history is PostgreSQL's": changesPrimary,
};
