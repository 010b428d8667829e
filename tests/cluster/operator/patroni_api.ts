/**
 * Steps for the routes that imitate Patroni's REST API, which operator_test.ts runs in order on one cluster of three.
 *
 * `healthyPair()` waits for a healthy cluster, and returns its primary and a standby. `curlNode(node, request, status)`
 * asserts the HTTP status and returns the body. `untilResponse()` repeats a GET until the body fits a schema and passes
 * the assertions, and `untilMetricLines()` until `/metrics` has a line that begins with each regular expression.
 *
 * @module
 */
import { assert, assertEquals, assertNotMatch } from "@std/assert";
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
const NO_BODY = undefined;
const NO_TOKEN = null;

async function valueOf(node: PgNode, sql: string): Promise<string> {
  return (await node.query(sql)).rows.join();
}

/** Returns a future time in the format in which Patroni reports it. */
function inDays(days: number): string {
  return new Date(Date.now() + days * DAY_MS).toISOString().replace("Z", "+00:00");
}

/** Pauses a standby's WAL replay, and writes a few megabytes. That exceeds the default limit on lag, which is 1 MB. */
async function makeLag(primary: PgNode, standby: PgNode): Promise<AsyncDisposable> {
  await standby.query("select pg_wal_replay_pause()");
  await primary.query(
    "create table if not exists ballast (n int); insert into ballast select generate_series(1, 50000)",
  );
  return { [Symbol.asyncDispose]: async () => void await standby.query("select pg_wal_replay_resume()") };
}

/** Reads the last line of the primary's timeline history file: the previous timeline, and where it ended. */
async function lastTimelineSwitch(primary: PgNode): Promise<{ timeline: number; lsn: string }> {
  // The first 8 characters of a WAL file's name are its timeline.
  const file = await valueOf(
    primary,
    "select pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')",
  );
  const [timeline, lsn = ""] = file.trim().split("\n").at(-1)?.split("\t") ?? [];
  return { timeline: Number(timeline), lsn };
}

/** What scripts for Patroni do, by the name of the step. */
export const PATRONI_API_STEPS: Readonly<Record<string, (cluster: PgCluster) => Promise<void>>> = {
  "/patroni describes the primary": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);
    const version = Number(await valueOf(primary, "show server_version_num"));

    await untilResponse(primary, "/patroni", PATRONI_NODE_RESPONSE, (body) => {
      assertEquals(body.role, "primary");
      assertEquals(body.state, "running");
      assertEquals(body.server_version, version);
      assertEquals(body.replication?.[0]?.application_name, `node${standby.id}`);
    });
  },

  "/cluster lists the members in Patroni's terms": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);
    const expected = cluster.nodes.map(({ id, port }) =>
      id === primary.id
        ? { port, role: "leader", state: "running", lag: undefined }
        : { port, role: "quorum_standby", state: "streaming", lag: 0 }
    );

    await untilResponse(standby, "/cluster", PATRONI_CLUSTER_RESPONSE, ({ members }) => {
      assertEquals<unknown>(members.map(({ port, role, state, lag }) => ({ port, role, state, lag })), expected);
    });
  },

  "/cluster needs no token with open_patroni_status": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    await curlNode(standby, "GET /cluster", 200, NO_BODY, NO_TOKEN);
  },

  "Patroni's metrics describe the primary": async (cluster) => {
    const { primary } = await healthyPair(cluster);
    const version = await valueOf(primary, "show server_version_num");

    await untilMetricLines(primary, [
      `patroni_primary{scope=".+",name="node${primary.id}"} 1`,
      `patroni_postgres_server_version{.*} ${version}`,
      "patroni_cluster_unlocked{.*} 0",
    ]);
  },

  "Patroni's metrics describe a standby whose replay is paused": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);

    await using _lag = await makeLag(primary, standby);

    await untilMetricLines(standby, ["patroni_xlog_paused{.*} 1", "patroni_replica{.*} 1", "patroni_primary{.*} 0"]);
  },

  "/readiness fails only on a standby whose replay lags by more than the limit": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);

    await using _lag = await makeLag(primary, standby);

    await until(async () => {
      await curlNode(standby, "GET /readiness", 503);
      // This mode measures the WAL that the standby has received, not what it has replayed.
      await curlNode(standby, "GET /readiness?mode=write", 200);
      await curlNode(standby, "GET /readiness?lag=1GB", 200);
      await curlNode(primary, "GET /readiness", 200);
    }, { what: "readiness follows the lag" });
  },

  "/config shows the parameters and pg_hba": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    await runCtl(cluster, "config set work_mem=9MB");

    await untilResponse(standby, "/config", PATRONI_CONFIG_RESPONSE, ({ postgresql }) => {
      assertEquals(postgresql.parameters["work_mem"], "9MB");
      assert(postgresql.pg_hba?.length);
    });
  },

  "/config hides those values from a token with the read permission": async (cluster) => {
    const { standby } = await healthyPair(cluster);
    const created = await curlNode(standby, "POST /v1/tokens", 201, { name: "reader", permission: "read" });

    const config = await curlNode(standby, "GET /config", 200, NO_BODY, JSON.parse(created).token);

    assertNotMatch(config, /9MB|pg_hba/);
  },

  "/config needs a token even with open_patroni_status": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    await curlNode(standby, "GET /config", 401, NO_BODY, NO_TOKEN);
  },

  "/cluster shows the scheduled jobs": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);
    const switchoverTime = inDays(1);
    const restartTime = inDays(2);

    await runCtl(cluster, `switchover --at ${switchoverTime} --yes`);
    await runCtl(cluster, `restart ${standby.id} --role standby --at ${restartTime} --yes`);

    await untilResponse(primary, "/cluster", PATRONI_CLUSTER_RESPONSE, ({ scheduled_switchover, members }) => {
      const restarts = members.flatMap((member) => member.scheduled_restart ?? []);
      assertEquals<unknown>(scheduled_switchover, { at: switchoverTime, from: `node${primary.id}` });
      assertEquals<unknown>(restarts, [{ schedule: restartTime, role: "replica" }]);
    });

    await runCtl(cluster, "switchover cancel");
    await runCtl(cluster, "restart cancel");
  },

  "/history matches PostgreSQL's timeline history": async (cluster) => {
    await healthyPair(cluster);

    await runCtl(cluster, "switchover --yes");

    const { primary } = await healthyPair(cluster);
    const expected = await lastTimelineSwitch(primary);
    await untilResponse(primary, "/history", PATRONI_HISTORY_RESPONSE, (rows) => {
      const [timeline, lsn, _reason, _time, newPrimary] = rows.at(-1) ?? [];
      assertEquals(timeline, expected.timeline);
      assertEquals<unknown>(lsn, parseLsn(expected.lsn));
      assertEquals(newPrimary, `node${primary.id}`);
    });
  },
};
