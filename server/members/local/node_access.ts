/**
 * How a command reaches the node on its own machine: it locks the data directory, so that the node cannot start
 * meanwhile, and queries a running node over its Unix socket, which needs no token.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, openSocketPath } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { lockDataDirectory } from "../../platform/os/node_lock.ts";
import { CLUSTER_RESPONSE, type ClusterJson } from "../../status/schemas.ts";

/** How long a command waits for a node that is starting, or for another command. */
const LOCK_TIMEOUT_MS = 30_000;
const STATUS_TIMEOUT_MS = 10_000;

/** Locks the node's data directory for a command. */
export async function lockLocalNode({ node }: NodeConfig): Promise<Disposable> {
  const lock = await lockDataDirectory(node.dataDir, AbortSignal.timeout(LOCK_TIMEOUT_MS));
  if (lock !== null) return lock;
  throw new Error(`No node was found in ${node.dataDir}, or the current user cannot access the directory`);
}

/** Queries the node on this machine over its socket. Returns null if it does not run. */
export async function queryLocalNode<S extends v.GenericSchema>(
  { api }: NodeConfig,
  schema: S,
  path: string,
): Promise<v.InferOutput<S> | null> {
  using socket = openSocketPath(api.socket);
  using client = Deno.createHttpClient({ proxy: { transport: "unix", path: socket.path } });
  const signal = AbortSignal.timeout(STATUS_TIMEOUT_MS);
  const response = await fetch(`http://localhost${path}`, { client, signal }).catch((error) => {
    // `fetch` does not say why a connection failed. Only a timeout shows that a node is there.
    if (!signal.aborted) return null;
    throw new Error(`The node did not respond on socket ${api.socket}: ${messageOf(error)}`);
  });
  if (response === null) return null;

  if (response.ok) return v.parse(schema, await response.json());
  await response.body?.cancel();
  throw new Error(`Request ${path} to the local node failed with HTTP status ${response.status}. Try again`);
}

/** Returns the cluster as the node on this machine sees it; null if the node does not run. */
export function queryLocalCluster(config: NodeConfig): Promise<ClusterJson | null> {
  return queryLocalNode(config, CLUSTER_RESPONSE, "/v1/cluster");
}
