import { assertEquals } from "@std/assert";
import * as v from "valibot";
import { present } from "../../../base/mod.ts";
import { until } from "../nodes/mod.ts";
import type { PgCluster } from "./cluster.ts";
import type { PgNode } from "./node.ts";

/** Sends a request such as `GET /x` as `curl -u admin:TOKEN -d BODY` does, and checks the status. Returns the text. */
export async function curlNode(
  { agent }: PgNode,
  line: string,
  status: number,
  body?: object,
  token: string | null = agent.token,
): Promise<string> {
  const [method = "", path = ""] = line.split(" ");
  const response = await agent.client.fetchUnauthenticated(path, {
    method,
    headers: token === null ? {} : { authorization: `Basic ${btoa(`admin:${token}`)}` },
    body: body ? JSON.stringify(body) : null,
  });
  const text = await response.text();
  assertEquals(response.status, status, `${line}: ${text}`);
  return text;
}

/** Reads a path until its response fits the schema and passes the assertions. */
export function untilResponse<S extends v.GenericSchema>(
  node: PgNode,
  path: string,
  schema: S,
  check: (body: v.InferOutput<S>) => void,
): Promise<void> {
  return until(async () => check(v.parse(schema, JSON.parse(await curlNode(node, `GET ${path}`, 200)))), {
    what: `${path} of node ${node.id} is as expected`,
    timeoutMs: 60_000,
  });
}

/** Waits until every node sees a healthy cluster. Returns the primary and a standby. */
export async function healthyPair(cluster: PgCluster): Promise<{ primary: PgNode; standby: PgNode }> {
  const { primary } = await cluster.settled();
  const healthy = v.object({ status: v.literal("operational"), primary_node_id: v.literal(primary.id) });
  for (const node of cluster.nodes) {
    await untilResponse(node, "/api/v1/cluster/status", healthy, () => {});
  }
  return { primary, standby: present(cluster.nodes.find(({ id }) => id !== primary.id), "a standby") };
}

/** Waits until `/metrics` has a line that begins with each pattern. */
export function untilMetricLines(node: PgNode, patterns: readonly string[]): Promise<void> {
  return until(async () => {
    const page = await curlNode(node, "GET /metrics", 200, undefined, null);
    assertEquals(patterns.filter((one) => !new RegExp(`^${one}`, "m").test(page)), []);
  }, { what: `node ${node.id} has the metrics` });
}
