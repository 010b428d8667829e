/**
 * Writes the files of a new node. Root may write the configuration directory, but the data directory belongs to the
 * node's user, so the process drops root privileges in between.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { formatConfigFile, type SettingTexts } from "../../platform/config/setting_texts.ts";
import { createConfigFiles, type NewConfigFile } from "../../platform/os/root_files.ts";
import { generateTlsKey } from "../credentials/certificates.ts";
import { ensureNodeCertificate } from "../credentials/node_certificate.ts";
import { generatePassword } from "../credentials/secret.ts";
import { checkHost } from "./host_checks.ts";
import { type ClusterSecrets, INIT_FILES } from "./init_settings.ts";
import { dropRootPrivileges, nodeAccount } from "./privileges.ts";
import { loadConfigFile, requireValidConfig } from "./require_config.ts";

/** A node that is ready to start. */
export interface InitializedNode {
  readonly configFile: string;
  readonly config: NodeConfig;
  /** Join tokens for further nodes. */
  readonly tokens: readonly string[];
}

/**
 * Writes a node's configuration directory, and prepares its data directory. It drops root privileges permanently. The
 * result has no join tokens; the caller adds them for a cluster's first node.
 */
export async function writeNode(
  directory: string,
  { postgresql }: NodeConfig,
  settings: SettingTexts,
  secrets: ClusterSecrets,
): Promise<InitializedNode> {
  const needsPassword = postgresql.firstUserPasswordFile === join(directory, INIT_FILES.password);
  const files: NewConfigFile[] = [
    secretFile(INIT_FILES.secret, secrets.secret),
    secretFile(INIT_FILES.caKey, secrets.caKey),
    secretFile(INIT_FILES.nodeKey, generateTlsKey()),
  ];
  if (needsPassword) files.push(secretFile(INIT_FILES.password, generatePassword()));
  files.push(
    { name: INIT_FILES.caCertificates, text: secrets.caCertificates, readers: "everybody" },
    // Last, because a service may start once it exists. Its pg_hba rules and parameters may hold passwords.
    { name: INIT_FILES.config, text: formatConfigFile(settings), readers: "node" },
  );
  const account = Deno.uid() === 0 ? nodeAccount(postgresql.osUser) : null;
  await createConfigFiles(directory, files, account);
  const configFile = join(directory, INIT_FILES.config);
  try {
    return { configFile, config: await prepareDataDirectory(configFile), tokens: [] };
  } catch (cause) {
    throw new Error(`Wrote ${configFile}, but you must fix this error before starting the node: ${messageOf(cause)}`, {
      cause,
    });
  }
}

/**
 * Creates the data directory and the certificate. The node's user owns that directory, so root becomes that user before
 * it writes there.
 */
export async function prepareDataDirectory(configFile: string): Promise<NodeConfig> {
  const loaded = await loadConfigFile(configFile);
  const { config } = loaded;
  if (Deno.uid() === 0) await dropRootPrivileges(loaded, { runs: true });
  await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
  // The existence of this file permits the node to bootstrap a new cluster.
  const { bootstrapFile } = config.cluster;
  if (bootstrapFile !== null) await writePrivateFile(bootstrapFile, "");
  await ensureNodeCertificate(config);
  return requireValidConfig(await checkHost(loaded, { withSecrets: false }), { withOrigins: true }).config;
}

function secretFile(name: string, text: string): NewConfigFile {
  return { name, text: `${text.trim()}\n`, readers: "node" };
}
