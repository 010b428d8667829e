/**
 * Steps for the routes that imitate ramd, the failover daemon that pgraft replaces. operator_test.ts runs them in order
 * on one cluster of three nodes.
 *
 * `healthyPair()` waits for a healthy cluster, and returns its primary and a standby. `curlNode(node, request, status)`
 * asserts the HTTP status and returns the body. `untilResponse()` repeats a GET until the body fits a schema and passes
 * the assertions, and `untilMetricLines()` until `/metrics` has a line that begins with each regular expression.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { PATRONI_CLUSTER_RESPONSE } from "../../../server/compat/patroni_schemas.ts";
import {
  RAMD_AUDIT_RESPONSE,
  RAMD_CLUSTER_RESPONSE,
  RAMD_NODES_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "../../../server/compat/ramd_schemas.ts";
import { EXPLAIN_RESPONSE } from "../../../server/status/schemas.ts";
import { until } from "../../kits/nodes/mod.ts";
import { curlNode, healthyPair, untilMetricLines, untilResponse } from "../../kits/postgres/foreign_api_kit.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { checkExposition } from "../../kits/server/observe/exposition.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";

type Steps = Readonly<Record<string, (cluster: PgCluster) => Promise<void>>>;

const NO_BODY = undefined;
const NO_TOKEN = null;
/** What ramd reports as the primary's ID while there is none. */
const NO_PRIMARY = -1;

/** The metrics that ramd's two Grafana dashboards query, without the prefix `ramd_`. */
const DASHBOARD_METRICS = `cluster_has_quorum cluster_nodes_total cluster_nodes_healthy node_health_score node_healthy
  node_replication_lag_ms replication_lag_max_ms replication_lag_avg_ms health_checks_total health_checks_failed
  failovers_total promotions_total demotions_total http_requests_total http_requests_2xx http_requests_4xx
  http_requests_5xx memory_usage_bytes daemon_uptime_seconds node_wal_lsn replication_connections_active
  replication_connections_total http_request_duration_ms`.split(/\s+/);

/** Sends "METHOD path" with a path below `/api/v1/`, asserts the status, and returns the JSON body. */
async function callApi(node: PgNode, line: string, status: number, body?: object): Promise<Record<string, unknown>> {
  return JSON.parse(await curlNode(node, line.replace(" ", " /api/v1/"), status, body));
}

/** Waits until both of a node's health routes return `status`. */
function untilHealth(node: PgNode, status: number): Promise<void> {
  return until(async () => {
    await curlNode(node, "GET /health", status);
    await callApi(node, "GET health", status);
  }, { what: `node ${node.id} answers ${status}` });
}

function nodeWithoutPostgres(cluster: PgCluster): Promise<PgNode> {
  return until(() => cluster.nodes.find((node) => node.postmaster() === null) ?? null, { what: "a server has exited" });
}

/** The second of these stops PostgreSQL on a standby, and the last starts it again. */
const HEALTH_STEPS: Steps = {
  "health returns 200 on every healthy node": async (cluster) => {
    await healthyPair(cluster);

    for (const node of cluster.nodes) await untilHealth(node, 200);
  },

  "health returns 503 on a node whose PostgreSQL is stopped, unless that is excluded": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    await curlNode(standby, `POST /v1/nodes/${standby.id}/stop`, 200);

    await untilHealth(standby, 503);
    await curlNode(standby, "GET /health?exclude=postgresql", 200);
  },

  "the metrics report the stopped PostgreSQL": async (cluster) => {
    await untilMetricLines(await nodeWithoutPostgres(cluster), [
      "patroni_postgres_running{.*} 0",
      "ramd_node_healthy{.*} 0",
      "ramd_cluster_nodes_healthy 2",
    ]);
  },

  "the stopped node is in maintenance mode": async (cluster) => {
    const node = await nodeWithoutPostgres(cluster);

    const body = await callApi(node, `GET maintenance/${node.id}`, 200);

    assertMatch(JSON.stringify(body), /"maintenance_mode":true/);
  },

  "ending maintenance mode starts the stopped PostgreSQL": async (cluster) => {
    const node = await nodeWithoutPostgres(cluster);

    await callApi(node, `POST maintenance/${node.id}`, 200, { enabled: false });

    await untilHealth(node, 200);
  },
};

const STATUS_STEPS: Steps = {
  "cluster/status has ramd's fields, in ramd's order": async (cluster) => {
    await healthyPair(cluster);

    for (const node of cluster.nodes) {
      await until(async () => {
        const status = await callApi(node, "GET cluster/status", 200);
        assertEquals(Object.keys(status), Object.keys(RAMD_CLUSTER_RESPONSE.entries));
      }, { what: `node ${node.id} responds with these fields` });
    }
  },

  "cluster/status agrees on three nodes with a quorum and one leader": (cluster) =>
    until(async () => {
      const statuses = await Promise.all(cluster.nodes.map((node) => callApi(node, "GET cluster/status", 200)));

      assertEquals(statuses.map((status) => status.node_count), [3, 3, 3]);
      assertEquals(statuses.map((status) => status.has_quorum), [true, true, true]);
      assertEquals(statuses.filter((status) => status.is_leader).length, 1);
    }, { what: "the nodes agree" }),

  "nodes lists every node, with the same details as nodes/ID": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);
    const { data: primaryDetails } = await callApi(standby, `GET nodes/${primary.id}`, 200);

    await untilResponse(standby, "/api/v1/nodes", RAMD_NODES_RESPONSE, ({ data: { nodes } }) => {
      assertEquals(nodes.filter((node) => node.is_primary), [primaryDetails]);
      assertEquals(nodes.map((node) => node.postgresql_port), cluster.nodes.map(({ port }) => port));
    });
  },

  "an unknown node ID returns 404": async (cluster) => {
    const { error } = await callApi(cluster.node(1), "GET nodes/999", 404);

    assertEquals(error, "Node not found");
  },

  "a malformed node ID returns 400": async (cluster) => {
    await callApi(cluster.node(1), "GET nodes/abc", 400);
  },

  "a wrong method returns 405": async (cluster) => {
    await callApi(cluster.node(1), "DELETE nodes", 405);
  },

  "an unknown path returns 404": async (cluster) => {
    const { error } = await callApi(cluster.node(1), "GET nothing", 404);

    assertMatch(String(error), /^Endpoint not found/);
  },
};

const PROMOTION_STEPS: Steps = {
  "promoting the primary is a conflict": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);

    const { error } = await callApi(standby, `POST promote/${primary.id}`, 409);

    assertMatch(String(error), FAILOVER.isPrimary);
  },

  "demoting a standby is a conflict": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    await callApi(standby, `POST demote/${standby.id}`, 409);
  },

  "promoting a standby responds with the new and the old primary": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);

    const body = await callApi(standby, `POST promote/${standby.id}`, 200);

    assertEquals(body.promoted_node_id, standby.id);
    assertEquals(body.demoted_node_id, primary.id);
  },

  "a failover without a target does nothing while the primary is healthy": async (cluster) => {
    const { standby } = await healthyPair(cluster);

    const { status } = await callApi(standby, "POST failover", 200);

    assertEquals(status, "no_action");
  },
};

const ACCESS_STEPS: Steps = {
  "health and metrics need no valid token": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    for (const token of [NO_TOKEN, "wrong"]) {
      await curlNode(primary, "GET /health", 200, NO_BODY, token);
      await curlNode(primary, "GET /prometheus", 200, NO_BODY, token);
    }
  },

  "other routes reject a missing or wrong token": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    for (const token of [NO_TOKEN, "wrong"]) {
      await curlNode(primary, "GET /api/v1/nodes", 401, NO_BODY, token);
      await curlNode(primary, "POST /api/v1/failover", 401, {}, token);
    }
  },

  "security/audit lists a rejected request": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await curlNode(primary, "POST /api/v1/failover", 401, {}, "wrong");

    await untilResponse(primary, "/api/v1/security/audit?limit=1", RAMD_AUDIT_RESPONSE, (rows) => {
      const entries = rows.map(({ user, resource, result }) => ({ user, resource, result }));
      assertEquals(entries, [{ user: "nobody", resource: "/api/v1/failover", result: "unauthorized" }]);
    });
  },

  "unlike in ramd, no rate limit rejects a load balancer's 101st check": async (cluster) => {
    for (let n = 0; n < 101; n++) await curlNode(cluster.node(1), "GET /liveness", 200);
  },

  "100 status requests in a row succeed": async (cluster) => {
    for (let n = 0; n < 100; n++) await callApi(cluster.node(1), "GET cluster/status", 200);
  },
};

const METRICS_STEPS: Steps = {
  "/metrics answers HEAD": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    const { headers } = await primary.agent.client.fetchUnauthenticated("/metrics", { method: "HEAD" });

    assertMatch(headers.get("content-type") ?? "", /^text\/plain/);
  },

  "ramd's metrics describe the cluster": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await untilMetricLines(primary, [
      "ramd_cluster_nodes_total 3$",
      "ramd_cluster_has_quorum 1$",
      "ramd_node_healthy{.*} 1$",
      "ramd_health_checks_total [1-9]",
      "ramd_http_requests_4xx \\d",
      // An earlier step has promoted a standby.
      "ramd_demotions_total [1-9]",
    ]);
  },

  "/metrics is valid Prometheus text with ramd's metrics in it": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    const faults = checkExposition(await curlNode(primary, "GET /metrics", 200));

    // The check also demands pgraft's own prefix, which these metrics lack on purpose.
    assertEquals(faults.filter((fault) => !fault.includes("after pgraft_")), []);
  },

  "the primary exposes every metric that ramd's dashboards use": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await untilMetricLines(primary, DASHBOARD_METRICS.map((name) => `ramd_${name}({.*})? \\d`));
  },
};

/** Appends to a node's configuration file, until the result is disposed of. */
async function appendToConfig({ agent: { configFile } }: PgNode, text: string): Promise<AsyncDisposable> {
  const original = await Deno.readTextFile(configFile);
  await Deno.writeTextFile(configFile, original + text);
  return { [Symbol.asyncDispose]: () => Deno.writeTextFile(configFile, original) };
}

/** Sets ramd's mode of synchronous replication, and waits until that many synchronous standbys are connected. */
async function assertSyncModeConnects(primary: PgNode, mode: string, standbyCount: number): Promise<void> {
  await callApi(primary, "POST replication/sync", 200, { mode, num_sync_standbys: 1 });
  await untilResponse(primary, "/api/v1/replication/sync", RAMD_SYNC_RESPONSE, ({ data }) => {
    assertEquals(data.num_sync_standbys_connected, standbyCount);
  });
}

const CONFIGURATION_STEPS: Steps = {
  "a second bootstrap is refused": async (cluster) => {
    const { error } = await callApi(cluster.node(1), "POST bootstrap/primary", 409, {});

    assertMatch(String(error), /is already bootstrapped/);
  },

  "a reload of an unchanged file reports no changes": async (cluster) => {
    const { status } = await callApi(cluster.node(1), "POST config/reload", 200);

    assertEquals(status, "no_changes");
  },

  "a reload of an invalid file is refused": async (cluster) => {
    await using _change = await appendToConfig(cluster.node(1), "[log]\nlevel = loud\n");

    await callApi(cluster.node(1), "POST config/reload", 409);
  },

  "a reload is partial if one of two changes needs a restart": async (cluster) => {
    await using _change = await appendToConfig(cluster.node(1), "[log]\nlevel = warning\naudit = all\n");

    const body = await callApi(cluster.node(1), "POST config/reload", 200);

    assertEquals(body.status, "partial");
    assertEquals(body.changes_detected, 2);
    assertEquals(body.changes_applied, 1);
  },

  "a reload of the original file then succeeds": async (cluster) => {
    const { status } = await callApi(cluster.node(1), "POST config/reload", 200);

    assertEquals(status, "success");
  },

  "replication/sync rejects the unsupported mode remote_apply": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await callApi(primary, "POST replication/sync", 400, { mode: "remote_apply" });
  },

  "replication/sync rejects a number of standbys that does not follow from the cluster's size": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await callApi(primary, "POST replication/sync", 400, { mode: "on", num_sync_standbys: 2 });
  },

  "replication/sync turns synchronous replication off and on": async (cluster) => {
    const { primary } = await healthyPair(cluster);

    await assertSyncModeConnects(primary, "off", 0);
    await assertSyncModeConnects(primary, "remote_write", 2);
  },
};

/** Pauses automatic failover, kills the primary, and waits until `observer` has noticed. */
async function killPrimaryWhilePaused(primary: PgNode, observer: PgNode): Promise<void> {
  // While the earlier setting without synchronous standbys is still in effect too, a failover would be refused.
  await untilResponse(
    observer,
    "/v1/explain",
    EXPLAIN_RESPONSE,
    ({ sync_rules }) => assertEquals(sync_rules.length, 1),
  );
  await curlNode(observer, "POST /v1/pause", 200, {});
  await primary.kill();
  await untilResponse(observer, "/cluster", PATRONI_CLUSTER_RESPONSE, ({ members }) => {
    assertEquals(members.filter(({ role }) => role === "leader"), []);
  });
}

function killedAndSurvivor({ nodes }: PgCluster): { killed: PgNode; survivor: PgNode } {
  return {
    killed: present(nodes.find(({ agent }) => !agent.isUp()), "a killed node"),
    survivor: present(nodes.find(({ agent }) => agent.isUp()), "a running node"),
  };
}

/** The first of these kills a node, which stays down. */
const NODE_LOSS_STEPS: Steps = {
  "failover replaces a lost primary while automatic failover is paused": async (cluster) => {
    const { primary, standby } = await healthyPair(cluster);
    await killPrimaryWhilePaused(primary, standby);

    await until(async () => {
      await callApi(standby, "POST failover", 200);
      const { primary_node_id } = await callApi(standby, "GET cluster/status", 200);
      assertNotEquals(primary_node_id, NO_PRIMARY);
      assertNotEquals(primary_node_id, primary.id);
    }, { what: "another node is the primary", timeoutMs: 90_000 });

    await curlNode(standby, "POST /v1/resume", 200, {});
  },

  "cluster/remove-node removes the lost node": async (cluster) => {
    const { killed, survivor } = killedAndSurvivor(cluster);

    await callApi(survivor, "POST cluster/remove-node", 200, { node_id: killed.id });

    await untilResponse(
      survivor,
      "/api/v1/nodes",
      RAMD_NODES_RESPONSE,
      ({ data }) => assertEquals(data.total_count, 2),
    );
  },

  "cluster/add-node refuses to add it back": async (cluster) => {
    const { killed, survivor } = killedAndSurvivor(cluster);

    await callApi(survivor, "POST cluster/add-node", 409, { node_id: killed.id, address: "127.0.0.1", port: 2 });

    await untilResponse(
      survivor,
      "/api/v1/nodes",
      RAMD_NODES_RESPONSE,
      ({ data }) => assertEquals(data.total_count, 2),
    );
  },
};

/** What clients of ramd do, by the name of the step. They leave two nodes. */
export const RAMD_API_STEPS: Steps = {
  ...HEALTH_STEPS,
  ...STATUS_STEPS,
  ...PROMOTION_STEPS,
  ...ACCESS_STEPS,
  ...METRICS_STEPS,
  ...CONFIGURATION_STEPS,
  ...NODE_LOSS_STEPS,
};
