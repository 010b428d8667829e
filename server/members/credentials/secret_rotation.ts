import { join } from "node:path";
import { pathExists, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { secretWithAuthority } from "../certificates.ts";
import {
  FILE,
  generateClusterSecret,
  generatePassword,
  isOperatorSupplied,
  JOIN_SECRET_FILE,
  readOwnSecret,
} from "../secret.ts";
import { makeOwnCertificate, readAuthority } from "./node_certificate.ts";

/** Generates the successor of a secret, of the same kind. A node that joins with it derives the members' CA. */
export async function generateNextSecret(config: NodeConfig, current: string): Promise<string> {
  const secret = isOperatorSupplied(current) ? generatePassword() : generateClusterSecret();
  // A file that cannot be read must not keep the old secret valid. The node's upkeep reports it.
  const authority = await readAuthority(config).catch(() => null);
  return authority ? secretWithAuthority(secret, authority) : secret;
}

/** Rotates the secret of a node that has no Raft log yet, unless the operator supplies it. */
export async function rotateOwnSecret(config: NodeConfig): Promise<void> {
  const current = await readOwnSecret(config);
  if (isOperatorSupplied(current)) return;
  // Derive the CA from the previous secret first, because clients trust it.
  await makeOwnCertificate(config);
  const joinFile = join(config.node.dataDir, JOIN_SECRET_FILE);
  const usesOwnFile = config.cluster.secretFile === null && !await pathExists(joinFile);
  const path = usesOwnFile ? join(config.node.dataDir, FILE) : joinFile;
  await writePrivateFile(path, `${await generateNextSecret(config, current)}\n`);
}
