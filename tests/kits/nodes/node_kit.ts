import { assert, assertEquals, assertMatch } from "@std/assert";
import type { NodeClientResult } from "./client.ts";
import type { ClusterNode } from "./cluster.ts";
import { until } from "./until.ts";

/** The fields of `GET /v1/status` that tests use. */
export interface Status {
  readonly state: string;
  readonly waiting_for: string | null;
  readonly disk_full: boolean;
  readonly raft: {
    readonly term: number;
    readonly leader_id: number;
    readonly first_index: number;
    readonly last_index: number;
    readonly applied_index: number;
    readonly snapshot_index: number;
  } | null;
}

/** The fields of a member in `GET /v1/nodes` that tests use. */
export interface NodeListEntry {
  readonly raft_address: string;
  readonly id: number;
  readonly incarnation: number;
  readonly role: string;
  readonly name: string;
  readonly leader: boolean;
}

/** Returns the value of a successful result, or throws. */
export function okValue<T>(answer: NodeClientResult<T>): T {
  if (answer.kind === "ok") return answer.value;
  throw new Error(`${answer.status} ${answer.code}: ${answer.detail}`);
}

/** Reads a node's status. */
export async function getStatus({ client }: ClusterNode): Promise<Status> {
  return okValue(await client.request("GET", "/v1/status")) as Status;
}

/** Reads the members as a node knows them. */
export async function getMembers({ client }: ClusterNode): Promise<NodeListEntry[]> {
  const answer = okValue(await client.request("GET", "/v1/nodes"));
  return (answer as { nodes: NodeListEntry[] }).nodes;
}

/** Returns the reason why a node is not ready. */
export async function unreadyReason({ client }: ClusterNode): Promise<string> {
  const answer = await client.request("GET", "/readyz");
  assert(answer.kind !== "ok", "the node says that it is ready");
  assertEquals(answer.status, 503);
  return JSON.parse(answer.detail).reason;
}

/** Waits until a node's output since its last start matches a pattern. */
export async function untilWritten(node: ClusterNode, pattern: RegExp): Promise<void> {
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
    const page = okValue(await client.request("GET", path)) as { entries: { data: string }[] };
    if (page.entries.length === 0) return entries;
    entries.push(...page.entries.map(({ data }) => data));
  }
}

/** Returns whether a path exists. */
export async function isOnDisk(path: string): Promise<boolean> {
  try {
    await Deno.lstat(path);
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return false;
    throw error;
  }
}
