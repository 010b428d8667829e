import { join } from "node:path";
import { readIfThere, writePrivate } from "../../base/mod.ts";
import { type NodeConfig, readSecretFile } from "../config/mod.ts";
import { logger } from "../logging/mod.ts";

/** The secret of a cluster that was founded by one node, in its directory. */
const FILE = "secret";
/** The secret that `pgraft rejoin` was given. It wins over `secret_file`, which the node may not write. */
export const JOIN_SECRET_FILE = "join_secret";
const SECRET_BYTES = 32;

const LOG = logger("node");

/** Draws a secret. */
export function drawSecret(): string {
  return crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toHex();
}

/**
 * Reads the secret by which a node founds or joins a cluster. Who founds one alone makes it, as nobody else could
 * have it yet; all others were refused without one when their configuration was read.
 *
 * @param config The node's configuration; its directory is there.
 * @throws {Error} When it can't be used.
 */
export async function readOwnSecret(
  { cluster, node }: NodeConfig,
): Promise<string> {
  const given = await readIfThere(join(node.dataDir, JOIN_SECRET_FILE));
  if (given !== null) return given.trim();
  if (cluster.secretFile !== null) {
    return await readSecretFile(cluster.secretFile);
  }
  const path = join(node.dataDir, FILE);
  if (await readIfThere(path) === null) {
    await writePrivate(path, `${drawSecret()}\n`);
    LOG.info("Made the cluster's secret; nodes that join need a copy of it", {
      path,
    });
  }
  return await readSecretFile(path);
}

/**
 * Makes what says by which secret newcomers are let in now.
 *
 * @param own The node's own.
 * @param cluster The one that the members have agreed on: null for none, empty where nobody shall be let in.
 */
export function currentSecret(
  own: string,
  cluster: () => string | null,
): () => Uint8Array {
  const encoder = new TextEncoder();
  // Nobody knows it, so nobody proves it.
  const none = drawSecret();
  return () => encoder.encode((cluster() ?? own) || none);
}
