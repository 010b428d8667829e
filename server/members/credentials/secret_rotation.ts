/**
 * Generates the next cluster secret. The CA is derived from the first secret and must outlive it, so each later secret
 * embeds the CA's key.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { secretWithCaKey } from "./certificates.ts";
import {
  generateClusterSecret,
  GENERATED_SECRET_FILE,
  generatePassword,
  isOperatorSupplied,
  JOIN_SECRET_FILE,
  readLocalSecret,
} from "./secret.ts";
import { ensureNodeCertificate, readLocalCa } from "./node_certificate.ts";

/**
 * Generates the successor of a secret. If the operator manages the current one, the same holds for its successor. A
 * node that joins with it derives the members' CA.
 */
export async function generateNextSecret(config: NodeConfig, current: string): Promise<string> {
  const secret = isOperatorSupplied(current) ? generatePassword() : generateClusterSecret();
  // Rotate even if the CA is unreadable, because the old secret must be revoked. The periodic certificate renewal
  // reports that failure.
  const ca = await readLocalCa(config).catch(logAtDebug("Could not read the CA key; the new cluster secret omits it"));
  return ca ? secretWithCaKey(secret, ca) : secret;
}

/** Rotates the secret of a node that has no Raft log yet, unless the operator supplies it. */
export async function rotateLocalSecret(config: NodeConfig): Promise<void> {
  const current = await readLocalSecret(config);
  if (isOperatorSupplied(current)) return;
  // Derive the CA from the previous secret first, because clients trust it.
  await ensureNodeCertificate(config);
  // Write the file that `readLocalSecret()` will read. `secret_file` may be read-only, so the join file overrides it.
  const joinFile = join(config.node.dataDir, JOIN_SECRET_FILE);
  const usesGeneratedFile = config.cluster.secretFile === null && !await pathExists(joinFile);
  const path = usesGeneratedFile ? join(config.node.dataDir, GENERATED_SECRET_FILE) : joinFile;
  await writePrivateFile(path, `${await generateNextSecret(config, current)}\n`);
}
