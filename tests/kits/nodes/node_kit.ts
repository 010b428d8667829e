import { assert, assertEquals, assertMatch } from "@std/assert";
import type { StatusJson } from "../../../server/platform/http/schemas.ts";
import type { NodeJson } from "../../../server/status/schemas.ts";
import type { ClusterNode } from "./cluster.ts";
import { until } from "./until.ts";

export function getStatus({ client }: ClusterNode): Promise<StatusJson> {
  return client.read("/v1/status");
}

/** Reads the members as a node knows them. */
export async function getMembers({ client }: ClusterNode): Promise<NodeJson[]> {
  return (await client.read<{ nodes: NodeJson[] }>("/v1/nodes")).nodes;
}

/** Returns the reason why a node is not ready. */
export async function unreadyReason({ client }: ClusterNode): Promise<string> {
  const answer = await client.request("GET", "/readyz");
  assert(answer.kind !== "ok", "the node says that it is ready");
  assertEquals(answer.status, 503);
  return JSON.parse(answer.detail).reason;
}

/** Waits until a node's output since its last start matches a pattern. */
export async function untilLogged(node: ClusterNode, pattern: RegExp): Promise<void> {
  const what = `node ${node.id} writes ${pattern}`;
  await until(() => assertMatch(node.process().output(), pattern), { what });
}

/** Writes until a write is acknowledged. */
export async function untilWritable(node: ClusterNode): Promise<void> {
  await until(async () => (await node.client.put("probe", "1")).kind === "ok" || null, {
    what: `a put through node ${node.id} is acknowledged`,
  });
}

/** Reads all log entries from a node's local state. */
export async function logOf({ client }: ClusterNode): Promise<string[]> {
  const entries: string[] = [];
  while (true) {
    const path = `/v1/log?stale=true&limit=1000&from=${entries.length + 1}`;
    const page = await client.read<{ entries: { data: string }[] }>(path);
    if (page.entries.length === 0) return entries;
    entries.push(...page.entries.map(({ data }) => data));
  }
}
