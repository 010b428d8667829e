import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { type NodeConfig, readSecretFile } from "../config/mod.ts";
import { readAuthority, secretWithAuthority } from "../join/mod.ts";
import { logger } from "../observe/mod.ts";

/** The file for the generated secret of a cluster that a single node bootstrapped. */
const FILE = "secret";
/** The secret that `pgraft rejoin` was given. It wins over `secret_file`, which the node may not write. */
export const JOIN_SECRET_FILE = "join_secret";
const SECRET_BYTES = 32;

const LOG = logger("node");

/** Generates a random secret. */
export function generateClusterSecret(): string {
  return crypto.getRandomValues(new Uint8Array(SECRET_BYTES)).toHex();
}

/** Generates a secret to replace the cluster's. A node that joins with it arrives at the members' authority. */
export async function generateNextSecret(config: NodeConfig): Promise<string> {
  const secret = generateClusterSecret();
  // A file that cannot be read must not keep the old secret valid. The node's upkeep reports it.
  const authority = await readAuthority(config).catch(() => null);
  return authority ? secretWithAuthority(secret, authority) : secret;
}

/**
 * Reads the secret with which a node bootstraps or joins a cluster. A node that bootstraps alone generates it. For
 * all other nodes, configuration validation requires a secret file.
 *
 * @param config The node's configuration. Its directory must exist.
 * @throws {Error} If the secret is unusable.
 */
export async function readOwnSecret(
  { cluster, node }: NodeConfig,
): Promise<string> {
  const given = await readTextFileIfExists(
    join(node.dataDir, JOIN_SECRET_FILE),
  );
  if (given !== null) return given.trim();
  if (cluster.secretFile !== null) {
    return await readSecretFile(cluster.secretFile);
  }
  const path = join(node.dataDir, FILE);
  if (await readTextFileIfExists(path) === null) {
    await writePrivateFile(path, `${generateClusterSecret()}\n`);
    LOG.info("Made the cluster's secret; nodes that join need a copy of it", {
      path,
    });
  }
  return await readSecretFile(path);
}

/**
 * Returns a getter for the secret that joining nodes must prove.
 *
 * @param own The secret from this node's file.
 * @param cluster The replicated secret: null if there is none, empty while joins are blocked.
 */
export function currentSecret(
  own: string,
  cluster: () => string | null,
): () => Uint8Array {
  const encoder = new TextEncoder();
  // No node knows this secret, so no node can join with it.
  const none = generateClusterSecret();
  return () => encoder.encode((cluster() ?? own) || none);
}
