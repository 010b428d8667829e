import { allocatePorts } from "../../../kits/base/ports.ts";
import { until } from "../../../kits/nodes/mod.ts";
import { curlNode, healthyPair } from "../../../kits/postgres/foreign_api_kit.ts";
import type { PgCluster, PgNode } from "../../../kits/postgres/mod.ts";
import type { ApiExample } from "./markdown.ts";

type Request = readonly [line: string, status: number, body?: object];

/** All go to a standby. PRIMARY and STANDBY are filled in. */
const REQUESTS: readonly Request[] = [
  ["GET /liveness", 200],
  ["GET /readiness", 200],
  ["GET /standby-leader", 503],
  ["GET /patroni", 200],
  ["GET /cluster", 200],
  ["GET /history", 200],
  ["GET /config", 200],
  ["GET /prometheus", 200],
  ["GET /api/v1/health", 200],
  ["GET /api/v1/cluster/status", 200],
  ["GET /api/v1/cluster/health", 200],
  ["GET /api/v1/nodes", 200],
  ["GET /api/v1/nodes/2", 200],
  ["POST /api/v1/promote/STANDBY", 200, {}],
  ["POST /api/v1/demote/PRIMARY", 200, {}],
  ["POST /api/v1/failover", 200, {}],
  ["GET /api/v1/maintenance/2", 200],
  ["POST /api/v1/maintenance/2", 200, { enabled: false }],
  ["GET /api/v1/replication/sync", 200],
  ["POST /api/v1/replication/sync", 200, { mode: "on" }],
  ["POST /api/v1/config/reload", 200, {}],
  ["GET /api/v1/security/status", 200],
  ["GET /api/v1/security/audit?limit=1", 200],
  ["POST /api/v1/bootstrap/primary", 409],
];

const SHOWN_LINES = 3;

async function record(node: PgNode, [line, status, body]: Request): Promise<ApiExample> {
  const text = await until(() => curlNode(node, line, status, body), { what: `${line} returns ${status}` });
  const [method = "", path = ""] = line.split(" ");
  const response = text.trim().split("\n", SHOWN_LINES).join("\n");
  return { method, path, body: body ? JSON.stringify(body) : null, response };
}

/** Sends a request to each route of Patroni and ramd. */
export async function recordForeignRoutes(cluster: PgCluster): Promise<ApiExample[]> {
  const examples: ApiExample[] = [];
  for (const template of REQUESTS) {
    const { primary, standby } = await healthyPair(cluster);
    const request = JSON.stringify(template).replace("PRIMARY", `${primary.id}`).replace("STANDBY", `${standby.id}`);
    examples.push(await record(standby, JSON.parse(request)));
  }
  return [...examples, ...await recordMembership(cluster)];
}

/** The first peer of the new node never responds, so that it does not join by itself. */
async function recordMembership(cluster: PgCluster): Promise<ApiExample[]> {
  const node = cluster.node(1);
  const { secret } = JSON.parse(await curlNode(node, "GET /v1/secret", 200));
  const file = `${cluster.root}/new-secret`;
  await Deno.copyFile(node.agent.secretFile, file);
  const { uid, gid } = await Deno.stat(node.agent.secretFile);
  await Deno.chown(file, uid, gid);
  await Deno.writeTextFile(file, secret);
  const [port = 0] = allocatePorts(1);
  const address = "127.0.0.1";
  using _deaf = Deno.listen({ hostname: address, port });
  const peers = cluster.nodes.map(({ agent }) => agent.raft);
  const added = cluster.cluster.add(5, { "cluster-join": `${address}:${port},${peers}`, "cluster-secret-file": file });
  const body = { node_id: 5, address, port: Number(added.raft.split(":")[1]) };
  return [
    await record(node, ["POST /api/v1/cluster/add-node", 200, body]),
    await record(node, ["POST /api/v1/cluster/remove-node", 200, { node_id: 5 }]),
  ];
}
