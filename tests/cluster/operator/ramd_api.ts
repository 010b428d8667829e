import { assert, assertEquals, assertMatch } from "@std/assert";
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

/** The names that the queries of RAM's two dashboards use, without `ramd_`. */
const DASHBOARD_NAMES = `cluster_has_quorum cluster_nodes_total cluster_nodes_healthy node_health_score node_healthy
  node_replication_lag_ms replication_lag_max_ms replication_lag_avg_ms health_checks_total health_checks_failed
  failovers_total promotions_total demotions_total http_requests_total http_requests_2xx http_requests_4xx
  http_requests_5xx memory_usage_bytes daemon_uptime_seconds node_wal_lsn replication_connections_active
  replication_connections_total http_request_duration_ms`.split(/\s+/);

/** Sends "METHOD path" to ramd's API, asserts the status, and returns the JSON body. */
async function callApi(node: PgNode, line: string, status: number, body?: object): Promise<Record<string, unknown>> {
  return JSON.parse(await curlNode(node, line.replace(" ", " /api/v1/"), status, body));
}

function untilHealth(node: PgNode, status: number): Promise<void> {
  return until(async () => {
    await curlNode(node, "GET /health", status);
    await callApi(node, "GET health", status);
  }, { what: `node ${node.id} answers ${status}` });
}

async function checksHealth(cluster: PgCluster): Promise<void> {
  const { standby } = await healthyPair(cluster);
  for (const node of cluster.nodes) await untilHealth(node, 200);

  await curlNode(standby, `POST /v1/nodes/${standby.id}/stop`, 200);
  await untilHealth(standby, 503);
  await curlNode(standby, "GET /health?exclude=postgresql", 200);
  await untilMetricLines(standby, [
    "patroni_postgres_running{.*} 0",
    "ramd_node_healthy{.*} 0",
    "ramd_cluster_nodes_healthy 2",
  ]);

  const path = `maintenance/${standby.id}`;
  assertMatch(JSON.stringify(await callApi(standby, `GET ${path}`, 200)), /"maintenance_mode":true/);
  await callApi(standby, `POST ${path}`, 200, { enabled: false });
  await untilHealth(standby, 200);
}

async function showsCluster(cluster: PgCluster): Promise<void> {
  await healthyPair(cluster);
  await until(async () => {
    const statuses = await Promise.all(cluster.nodes.map((node) => callApi(node, "GET cluster/status", 200)));
    for (const status of statuses) {
      assertEquals(Object.keys(status), Object.keys(RAMD_CLUSTER_RESPONSE.entries));
      assertEquals([status.node_count, status.has_quorum], [3, true]);
    }
    assertEquals(statuses.filter((status) => status.is_leader).length, 1);
  }, { what: "the nodes agree" });
}

async function showsNodes(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const { data } = await callApi(standby, `GET nodes/${primary.id}`, 200);
  await untilResponse(standby, "/api/v1/nodes", RAMD_NODES_RESPONSE, ({ data: { nodes } }) => {
    assertEquals(nodes.filter((node) => node.is_primary), [data]);
    assertEquals(nodes.map((node) => node.postgresql_port), cluster.nodes.map(({ port }) => port));
  });

  assertEquals((await callApi(standby, "GET nodes/999", 404)).error, "Node not found");
  await callApi(standby, "GET nodes/abc", 400);
}

async function refusesWrongRoutes(cluster: PgCluster): Promise<void> {
  await callApi(cluster.node(1), "DELETE nodes", 405);
  const { error } = await callApi(cluster.node(1), "GET nothing", 404);
  assertMatch(String(error), /^Endpoint not found/);
}

async function promotes(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  const { error } = await callApi(standby, `POST promote/${primary.id}`, 409);
  assertMatch(String(error), FAILOVER.isPrimary);
  await callApi(standby, `POST demote/${standby.id}`, 409);

  const done = await callApi(standby, `POST promote/${standby.id}`, 200);
  assertEquals([done.promoted_node_id, done.demoted_node_id], [standby.id, primary.id]);
}

async function keepsHealthyPrimary(cluster: PgCluster): Promise<void> {
  const { standby } = await healthyPair(cluster);
  assertEquals((await callApi(standby, "POST failover", 200)).status, "no_action");
}

async function needsToken(cluster: PgCluster): Promise<void> {
  const { primary } = await healthyPair(cluster);
  for (const token of [null, "wrong"]) {
    await curlNode(primary, "GET /api/v1/nodes", 401, undefined, token);
    await curlNode(primary, "POST /api/v1/failover", 401, {}, token);
    await curlNode(primary, "GET /health", 200, undefined, token);
    await curlNode(primary, "GET /prometheus", 200, undefined, token);
  }

  await untilResponse(
    primary,
    "/api/v1/security/audit?limit=1",
    RAMD_AUDIT_RESPONSE,
    (rows) =>
      assertEquals(rows.map((row) => [row.user, row.resource, row.result]), [[
        "nobody",
        "/api/v1/failover",
        "unauthorized",
      ]]),
  );
}

async function requestRepeatedly(cluster: PgCluster, path: string, times: number): Promise<void> {
  for (let i = 0; i < times; i++) {
    await curlNode(cluster.node(1), `GET ${path}`, 200);
  }
}

async function servesMetrics(cluster: PgCluster): Promise<void> {
  const { primary } = await healthyPair(cluster);
  const { headers } = await primary.agent.client.fetchUnauthenticated("/metrics", { method: "HEAD" });
  assertMatch(headers.get("content-type") ?? "", /^text\/plain/);

  await untilMetricLines(primary, [
    "ramd_cluster_nodes_total 3$",
    "ramd_cluster_has_quorum 1$",
    "ramd_node_healthy{.*} 1$",
    "ramd_health_checks_total [1-9]",
    "ramd_http_requests_4xx \\d",
    "ramd_demotions_total [1-9]",
  ]);

  const faults = checkExposition(await curlNode(primary, "GET /metrics", 200));
  assertEquals(faults.filter((fault) => !fault.includes("after pgraft_")), []);
}

async function feedsDashboards(cluster: PgCluster): Promise<void> {
  const { primary } = await healthyPair(cluster);
  await untilMetricLines(primary, DASHBOARD_NAMES.map((name) => `ramd_${name}({.*})? \\d`));
}

async function refusesBootstrap(cluster: PgCluster): Promise<void> {
  const { error } = await callApi(cluster.node(1), "POST bootstrap/primary", 409, {});
  assertMatch(String(error), /is already bootstrapped/);
}

async function reloadsFile(cluster: PgCluster): Promise<void> {
  const node = cluster.node(1);
  const file = node.agent.configFile;
  const before = await Deno.readTextFile(file);
  assertEquals((await callApi(node, "POST config/reload", 200)).status, "no_changes");

  await Deno.writeTextFile(file, `${before}[log]\nlevel = loud\n`);
  await callApi(node, "POST config/reload", 409);

  // A reload applies only one of these two changes.
  await Deno.writeTextFile(file, `${before}[log]\nlevel = warning\naudit = all\n`);
  const done = await callApi(node, "POST config/reload", 200);
  assertEquals([done.status, done.changes_detected, done.changes_applied], ["partial", 2, 1]);

  await Deno.writeTextFile(file, before);
  assertEquals((await callApi(node, "POST config/reload", 200)).status, "success");
}

async function setsSync(cluster: PgCluster): Promise<void> {
  const { primary } = await healthyPair(cluster);
  const line = "POST replication/sync";
  await callApi(primary, line, 400, { mode: "remote_apply" });
  await callApi(primary, line, 400, { mode: "on", num_sync_standbys: 2 });

  for (const [mode, connected] of [["off", 0], ["remote_write", 2]] as const) {
    await callApi(primary, line, 200, { mode, num_sync_standbys: 1 });
    await untilResponse(
      primary,
      "/api/v1/replication/sync",
      RAMD_SYNC_RESPONSE,
      ({ data }) => assertEquals(data.num_sync_standbys_connected, connected),
    );
  }
}

async function replacesLostPrimary(cluster: PgCluster): Promise<void> {
  const { primary, standby } = await healthyPair(cluster);
  // An older rule without standbys would forbid the failover.
  await untilResponse(standby, "/v1/explain", EXPLAIN_RESPONSE, ({ sync_rules }) => assertEquals(sync_rules.length, 1));

  await curlNode(standby, "POST /v1/pause", 200, {});
  await primary.kill();
  await untilResponse(
    standby,
    "/cluster",
    PATRONI_CLUSTER_RESPONSE,
    ({ members }) => assert(members.every(({ role }) => role !== "leader")),
  );

  await until(async () => {
    await callApi(standby, "POST failover", 200);
    const { primary_node_id: id } = await callApi(standby, "GET cluster/status", 200);
    assert(id !== -1 && id !== primary.id);
  }, { what: "another node is the primary", timeoutMs: 90_000 });

  await curlNode(standby, "POST /v1/resume", 200, {});
  const node = { node_id: primary.id };
  await callApi(standby, "POST cluster/remove-node", 200, node);
  await callApi(standby, "POST cluster/add-node", 409, { ...node, address: "127.0.0.1", port: 2 });
  await untilResponse(standby, "/api/v1/nodes", RAMD_NODES_RESPONSE, ({ data }) => assertEquals(data.total_count, 2));
}

/** What clients of ramd do, by the title of the step. The last one leaves two nodes. */
export const RAMD_API_STEPS: Readonly<Record<string, (cluster: PgCluster) => Promise<void>>> = {
  "health returns 200 on each node, and 503 if its PostgreSQL is stopped": checksHealth,
  "cluster/status has ramd's fields, and exactly one node is the leader": showsCluster,
  "nodes lists the nodes, and rejects an unknown or malformed ID": showsNodes,
  "a wrong method returns 405, and an unknown path 404": refusesWrongRoutes,
  "promote responds with JSON, even if it fails": promotes,
  "a failover without a target does nothing while the primary is healthy": keepsHealthyPrimary,
  "only health and metrics work without a token, and a rejection is audited": needsToken,
  "unlike in ramd, no rate limit rejects a load balancer's 101st check": (cluster) =>
    requestRepeatedly(cluster, "/liveness", 101),
  "/metrics answers HEAD and GET with ramd's names": servesMetrics,
  "the primary exposes every metric that ramd's dashboards use": feedsDashboards,
  "100 requests in a row succeed": (cluster) => requestRepeatedly(cluster, "/api/v1/cluster/status", 100),
  "a second bootstrap is refused": refusesBootstrap,
  "a reload counts its changes, and an invalid file changes nothing": reloadsFile,
  "synchronous replication is turned off and on": setsSync,
  "a lost primary of a paused cluster is replaced and removed": replacesLostPrimary,
};
