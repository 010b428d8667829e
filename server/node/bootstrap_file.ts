import { dirname, join } from "node:path";
import { listNames, pathExists, syncPath } from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { loadFounders } from "./founders_store.ts";

/** A node that bootstrapped alone and lost its disk would serve an empty database beside the real one. */
export async function refuseSecondBootstrap(
  { cluster, node }: NodeConfig,
): Promise<void> {
  const { bootstrapFile, members } = cluster;
  if (bootstrapFile === null || members.length !== 1) return;
  if (await pathExists(bootstrapFile)) return;
  const hasBootstrapped = await loadFounders(node.dataDir) !== null &&
    (await listNames(join(node.dataDir, "raft"))).length > 0;
  if (hasBootstrapped) return;
  throw new Error(
    `${node.dataDir} holds no cluster, and this node would found a second one: mount its disk, ` +
      `or replace members in [cluster] by "join = MEMBER:7400", or create ${bootstrapFile} to begin anew`,
  );
}

/** Deletes the permission to bootstrap, once the node has a cluster. */
export async function removeBootstrapFile(
  { cluster: { bootstrapFile } }: NodeConfig,
): Promise<void> {
  if (bootstrapFile === null || !await pathExists(bootstrapFile)) return;
  await Deno.remove(bootstrapFile);
  await syncPath(dirname(bootstrapFile));
}
