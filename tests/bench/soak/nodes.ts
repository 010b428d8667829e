import { join } from "node:path";
import type { ClusterNode, NodeCluster } from "../../kits/nodes/mod.ts";
import { readUsage } from "../measure/usage.ts";
import type { NodeReading } from "./verdict.ts";

/** The node that is repeatedly made leader and restarted. The other nodes run throughout. */
export const RESTARTED_NODE = 3;

/** The timeout for a restart on a busy machine. Not a performance target. */
const READY_TIMEOUT_MS = 120_000;

/**
 * Reads the resource usage of the running nodes.
 *
 * @param originals The PIDs at the start of the run.
 */
export async function readNodes(cluster: NodeCluster, originals: ReadonlySet<number>): Promise<NodeReading[]> {
  const readings = await Promise.all(cluster.up().map((node) => readNode(node, originals).catch(() => null)));
  return readings.filter((one) => one !== null);
}

async function readNode(node: ClusterNode, originals: ReadonlySet<number>): Promise<NodeReading> {
  const { pid } = node.process();
  const [usage] = await readUsage([pid]);
  return {
    id: node.id,
    isOriginal: originals.has(pid),
    residentBytes: usage?.residentBytes ?? NaN,
    openFiles: (await namesIn(`/proc/${pid}/fd`)).length,
    logBytes: await sizeOf(join(node.directory, "raft")),
  };
}

async function namesIn(path: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(path))).map(({ name }) => name);
}

async function sizeOf(directory: string): Promise<number> {
  const sizes = await Promise.all((await namesIn(directory)).map(async (name) => {
    const path = join(directory, name);
    // The file may have been deleted since the directory was listed.
    const found = await Deno.stat(path).catch(() => null);
    if (found === null) return 0;
    return found.isDirectory ? await sizeOf(path) : found.size;
  }));
  return sizes.reduce((sum, one) => sum + one, 0);
}

/**
 * Repeatedly transfers leadership to one node and then restarts it, alternating between SIGKILL and SIGTERM.
 *
 * @param everyMs The interval between restarts.
 * @param pause Waits, and returns whether to continue.
 */
export async function restartRepeatedly(
  cluster: NodeCluster,
  everyMs: number,
  pause: (ms: number) => Promise<boolean>,
): Promise<number> {
  const node = cluster.node(RESTARTED_NODE);
  for (let count = 0;; count++) {
    if (!await pause(everyMs / 2)) return count;
    await node.client.request("POST", "/v1/transfer", { target: node.id });
    if (!await pause(everyMs / 2)) return count;
    if (count % 2 === 0) await node.kill();
    else await node.terminate();
    node.restart();
    await node.ready(READY_TIMEOUT_MS);
  }
}
