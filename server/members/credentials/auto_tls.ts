/**
 * With `auto_tls`, a node needs no TLS files from the operator. It generates its private key, and derives the CA from
 * the cluster secret. node_certificate.ts then issues the certificate.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "../../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { mayExist } from "../../platform/os/root_files.ts";
import { deriveCaKey, generateCa, generateTlsKey } from "./certificates.ts";
import { readLocalSecret } from "./secret.ts";

/**
 * Marks the CA as provisional. Until the node is a member, its secret may be wrong, and a corrected one yields another
 * CA.
 */
const PROVISIONAL_FILE = "unproven";

function autoTlsPath({ node }: NodeConfig, name: string): string {
  return join(node.dataDir, AUTO_TLS_DIRECTORY, name);
}

/** Whether a setting has the path that `auto_tls` gives it, rather than one of the operator. */
function isAutomatic(config: NodeConfig, setting: keyof typeof AUTO_TLS_FILES): boolean {
  return config.raft[setting] === autoTlsPath(config, AUTO_TLS_FILES[setting]);
}

/** Creates the node's key and the CA, unless they exist or the operator supplies them. */
export async function createAutoTlsFiles(config: NodeConfig): Promise<void> {
  if (!isAutomatic(config, "tlsCert")) return;
  await Deno.mkdir(autoTlsPath(config, ""), { recursive: true, mode: 0o700 });
  const keyFile = autoTlsPath(config, AUTO_TLS_FILES.tlsKey);
  if (isAutomatic(config, "tlsKey") && !await pathExists(keyFile)) await writePrivateFile(keyFile, generateTlsKey());
  if (isAutomatic(config, "tlsCaKey")) await deriveCa(config);
}

/** Writes the CA that the node's secret yields, unless the node has a confirmed one. */
async function deriveCa(config: NodeConfig): Promise<void> {
  const keyFile = autoTlsPath(config, AUTO_TLS_FILES.tlsCaKey);
  const provisionalMarker = autoTlsPath(config, PROVISIONAL_FILE);
  const existingKey = await readTextFileIfExists(keyFile);
  const isConfirmed = existingKey !== null && !await pathExists(provisionalMarker);
  if (isConfirmed) return;

  const key = deriveCaKey(await readLocalSecret(config));
  if (key === existingKey) return;
  // The order matters after a crash. The marker is first, because a key without it counts as confirmed. The key is
  // last, because a matching key means that the certificate has been written.
  await writePrivateFile(provisionalMarker, "");
  const { certificate } = generateCa(key);
  await writePrivateFile(autoTlsPath(config, AUTO_TLS_FILES.tlsCa), certificate.toString());
  await writePrivateFile(keyFile, key);
}

/** Confirms the CA once the node is a member, so that later changes of `secret_file` do not replace it. */
export async function confirmCa(config: NodeConfig): Promise<void> {
  // A node that generated its own secret may be given another when the cluster grows, and the new nodes derive the CA
  // from that.
  if (config.cluster.secretFile === null) return;
  const path = autoTlsPath(config, PROVISIONAL_FILE);
  if (await pathExists(path)) await Deno.remove(path);
}

/** Leaves out the files of `auto_tls` if the first start has yet to create them, so that the rest can be checked. */
export async function withoutPendingAutoTls(config: NodeConfig): Promise<NodeConfig> {
  const { raft, api, postgresql } = config;
  const autoCertificate = autoTlsPath(config, AUTO_TLS_FILES.tlsCert);
  if (raft.tlsCert !== autoCertificate) return config;

  // An inaccessible file stays in the configuration, so that the check reports it.
  if (await mayExist(autoCertificate)) return config;
  const none = { tlsCert: null, tlsKey: null, tlsCa: null };
  return {
    ...config,
    raft: { ...raft, ...none, tlsCaKey: null },
    api: api.tlsCert === autoCertificate ? { ...api, ...none } : api,
    postgresql: postgresql.tlsCert === autoCertificate ? { ...postgresql, ...none } : postgresql,
  };
}
