import { join } from "node:path";
import {
  pathExists,
  readTextFileIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  AUTO_TLS_DIRECTORY,
  AUTO_TLS_FILES,
  type NodeConfig,
} from "../config/mod.ts";
import {
  authorityKeyOf,
  generateAuthority,
  generateTlsKey,
  renewOwnCertificate,
} from "../join/mod.ts";
import { readOwnSecret } from "./secret.ts";

/** While this file exists, the authority follows the node's secret, which may be a wrong one that is corrected later. */
const UNPROVEN_FILE = "unproven";

function pathOf({ node }: NodeConfig, name: string): string {
  return join(node.dataDir, AUTO_TLS_DIRECTORY, name);
}

function isAutomatic(
  config: NodeConfig,
  setting: keyof typeof AUTO_TLS_FILES,
): boolean {
  return config.raft[setting] === pathOf(config, AUTO_TLS_FILES[setting]);
}

async function deriveAuthority(config: NodeConfig): Promise<void> {
  const keyFile = pathOf(config, AUTO_TLS_FILES.tlsCaKey);
  const unproven = pathOf(config, UNPROVEN_FILE);
  const former = await readTextFileIfExists(keyFile);
  if (former !== null && !await pathExists(unproven)) return;
  const key = authorityKeyOf(await readOwnSecret(config));
  if (key === former) return;
  await writePrivateFile(unproven, "");
  const { certificate } = generateAuthority(key);
  await writePrivateFile(
    pathOf(config, AUTO_TLS_FILES.tlsCa),
    certificate.toString(),
  );
  await writePrivateFile(keyFile, key);
}

/** Makes the files of `auto_tls` that are missing, and issues the node's certificate if one is due. */
export async function makeOwnCertificate(config: NodeConfig): Promise<void> {
  if (isAutomatic(config, "tlsCert")) {
    await Deno.mkdir(pathOf(config, ""), { recursive: true, mode: 0o700 });
    const keyFile = pathOf(config, AUTO_TLS_FILES.tlsKey);
    if (isAutomatic(config, "tlsKey") && !await pathExists(keyFile)) {
      await writePrivateFile(keyFile, generateTlsKey());
    }
    if (isAutomatic(config, "tlsCaKey")) await deriveAuthority(config);
  }
  await renewOwnCertificate(config);
}

/** A member keeps its authority, whatever its `secret_file` holds later. */
export async function keepAuthority(config: NodeConfig): Promise<void> {
  // A node that has made up its secret may be given one when the cluster grows, and the new nodes follow that.
  if (config.cluster.secretFile === null) return;
  const path = pathOf(config, UNPROVEN_FILE);
  if (await pathExists(path)) await Deno.remove(path);
}

/** Leaves out the files of `auto_tls` if the first start has yet to make them, so that the rest can be checked. */
export async function withoutUnmadeTls(
  config: NodeConfig,
): Promise<NodeConfig> {
  const { raft, api, postgresql } = config;
  const own = pathOf(config, AUTO_TLS_FILES.tlsCert);
  if (raft.tlsCert !== own || await pathExists(own).catch(() => true)) {
    return config;
  }
  const none = { tlsCert: null, tlsKey: null, tlsCa: null };
  return {
    ...config,
    raft: { ...raft, ...none, tlsCaKey: null },
    api: { ...api, ...api.tlsCert === own && none },
    postgresql: { ...postgresql, ...postgresql.tlsCert === own && none },
  };
}
