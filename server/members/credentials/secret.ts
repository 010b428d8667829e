/**
 * The cluster secret, with which a node authenticates until it is a member. This module generates secrets, and reads
 * the one on a node's disk. After a rotation, the valid one is in the replicated state; see secret_state.ts.
 *
 * @module
 */
import { join } from "node:path";
import { randomHex, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { logger } from "../../platform/observe/logger.ts";

/** The file for the generated secret of a cluster that a single node bootstrapped. */
export const GENERATED_SECRET_FILE = "secret";
/** The secret from `pgraft rejoin` or `pgraft restore`. It overrides `secret_file`, which the node may not write. */
export const JOIN_SECRET_FILE = "join_secret";
const SECRET_BYTES = 32;
/** Marks a secret that pgraft distributes to the nodes, and can therefore invalidate. */
const MANAGED_PREFIX = "pgraft_secret_";

const LOG = logger("node");

export function generatePassword(): string {
  return randomHex(SECRET_BYTES);
}

/** Generates a secret that pgraft manages, and invalidates when a member leaves. */
export function generateClusterSecret(): string {
  return MANAGED_PREFIX + generatePassword();
}

/**
 * Whether a secret comes from the operator. pgraft never invalidates such a secret automatically, because the
 * operator's deployment gives it to every new node.
 */
export function isOperatorSupplied(secret: string): boolean {
  return !secret.startsWith(MANAGED_PREFIX);
}

/**
 * Reads the secret with which a node bootstraps or joins a cluster. A node that bootstraps alone generates it. For all
 * other nodes, configuration validation requires a secret file.
 *
 * @param config The node's configuration. Its directory must exist.
 * @throws {Error} If the secret is unusable.
 */
export async function readLocalSecret({ cluster, node }: NodeConfig): Promise<string> {
  const override = await readTextFileIfExists(join(node.dataDir, JOIN_SECRET_FILE));
  if (override !== null) return override.trim();
  if (cluster.secretFile !== null) return await readSecretFile(cluster.secretFile);
  const path = join(node.dataDir, GENERATED_SECRET_FILE);
  if (await readTextFileIfExists(path) === null) {
    await writePrivateFile(path, `${generateClusterSecret()}\n`);
    LOG.info("cluster_secret_created", "Generated the cluster secret", {
      path,
      hint: "Copy this file to nodes that join the cluster.",
    });
  }
  return await readSecretFile(path);
}
