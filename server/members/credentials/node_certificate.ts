import { createPrivateKey } from "node:crypto";
import { join } from "node:path";
import { messageOf, pathExists, present, readTextFileIfExists, writePrivateFile } from "../../../base/mod.ts";
import { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "../../platform/config/derived_defaults.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { parseCertificates } from "../../platform/tls/files.ts";
import {
  authorityKeyOf,
  type ClusterAuthority,
  generateAuthority,
  generateTlsKey,
  isCertificateCurrent,
  issueNodeCertificate,
  KEY_CURVE,
  limitObjection,
} from "../certificates.ts";
import { pinOf } from "../join_token.ts";
import { readOwnSecret } from "../secret.ts";

const DNS_NAME = /^[a-z][a-z\d]*([.-][a-z\d]+)*$/;
/**
 * While this file exists, the CA is derived from the node's secret, which may be a wrong one that is corrected later.
 */
const UNPROVEN_FILE = "unproven";

/** The CA with which a node issues certificates. */
export interface LocalAuthority extends ClusterAuthority {
  /** All of `tls_ca`: it holds two authorities while one replaces the other. */
  readonly trusted: string;
}

/** Reads the authority of `tls_ca_key`; null if that is not set. */
export async function readAuthority({ raft: { tlsCa, tlsCaKey } }: NodeConfig): Promise<LocalAuthority | null> {
  if (tlsCaKey === null || tlsCa === null) return null;
  const key = await readSecretFile(tlsCaKey);
  const trusted = await Deno.readTextFile(tlsCa);
  const parsed = createPrivateKey(key);
  const certificate = parseCertificates(trusted).find((one) => one.ca && one.checkPrivateKey(parsed));
  if (certificate && parsed.asymmetricKeyDetails?.namedCurve === KEY_CURVE) return { certificate, key, trusted };
  throw new Error(
    `${tlsCaKey} is not the P-256 key of an authority in ${tlsCa}: correct tls_ca_key in [raft], or add its certificate`,
  );
}

/** Returns the certificate that should replace the node's; null if none is due. Writes nothing. */
export async function dueCertificate(config: NodeConfig): Promise<string | null> {
  const { raft, api, postgresql } = config;
  const authority = await readAuthority(config);
  if (!authority || raft.tlsCert === null || raft.tlsKey === null) return null;
  // The API may have the operator's certificate, for a name that the authority may not sign for.
  const isApiApart = api.tlsCert !== null && api.tlsCert !== raft.tlsCert;
  const advertised = [raft, postgresql, ...isApiApart ? [] : [api]].map(({ advertise }) => advertise.host);
  // Clients may use the machine's own name, but a name that the authority may not sign for must not stop the node.
  const machine = [Deno.hostname().toLowerCase()].filter((name) =>
    DNS_NAME.test(name) && limitObjection(authority, [name]) === null
  );
  const node = {
    name: config.node.name,
    hosts: [...new Set([...advertised, ...raft.tlsNames, ...machine, "localhost", "127.0.0.1"])],
    key: await readSecretFile(raft.tlsKey),
  };
  const [own] = parseCertificates(await readTextFileIfExists(raft.tlsCert) ?? "");
  if (own && isCertificateCurrent(own, authority, node, Date.now())) return null;
  const objection = limitObjection(authority, node.hosts);
  if (objection !== null) throw new Error(objection);
  return issueNodeCertificate(authority, node, Date.now()).toString();
}

/** Issues the node's certificate if one is due. */
async function renewOwnCertificate(config: NodeConfig): Promise<void> {
  const due = await dueCertificate(config);
  if (due === null) return;
  await writePrivateFile(present(config.raft.tlsCert, "tls_cert"), due);
}

/** Reads the key pin by which a new node verifies this node's API; null if the API has no certificate. */
export async function readApiPin({ api }: NodeConfig): Promise<Uint8Array | null> {
  if (api.tlsCert === null) return null;
  const [own] = parseCertificates(await Deno.readTextFile(api.tlsCert));
  return own ? pinOf(own.raw) : null;
}

function pathOf({ node }: NodeConfig, name: string): string {
  return join(node.dataDir, AUTO_TLS_DIRECTORY, name);
}

function isAutomatic(config: NodeConfig, setting: keyof typeof AUTO_TLS_FILES): boolean {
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
  await writePrivateFile(pathOf(config, AUTO_TLS_FILES.tlsCa), certificate.toString());
  await writePrivateFile(keyFile, key);
}

/** Makes the files of `auto_tls` that are missing, and issues the node's certificate if one is due. */
export async function makeOwnCertificate(config: NodeConfig): Promise<void> {
  if (isAutomatic(config, "tlsCert")) {
    await Deno.mkdir(pathOf(config, ""), { recursive: true, mode: 0o700 });
    const keyFile = pathOf(config, AUTO_TLS_FILES.tlsKey);
    if (isAutomatic(config, "tlsKey") && !await pathExists(keyFile)) await writePrivateFile(keyFile, generateTlsKey());
    if (isAutomatic(config, "tlsCaKey")) await deriveAuthority(config);
  }
  await renewOwnCertificate(config);
}

/** A member keeps its CA, whatever its `secret_file` holds later. */
export async function keepAuthority(config: NodeConfig): Promise<void> {
  // A node that generated its own secret may be given another when the cluster grows, and the new nodes derive the CA
  // from that.
  if (config.cluster.secretFile === null) return;
  const path = pathOf(config, UNPROVEN_FILE);
  if (await pathExists(path)) await Deno.remove(path);
}

/** Leaves out the files of `auto_tls` if the first start has yet to make them, so that the rest can be checked. */
export async function withoutUnmadeTls(config: NodeConfig): Promise<NodeConfig> {
  const { raft, api, postgresql } = config;
  const own = pathOf(config, AUTO_TLS_FILES.tlsCert);
  if (raft.tlsCert !== own || await pathExists(own).catch(() => true)) return config;
  const none = { tlsCert: null, tlsKey: null, tlsCa: null };
  return {
    ...config,
    raft: { ...raft, ...none, tlsCaKey: null },
    api: { ...api, ...api.tlsCert === own && none },
    postgresql: { ...postgresql, ...postgresql.tlsCert === own && none },
  };
}

/** Returns why a due certificate could not be issued, or null. The current one may still be valid. */
export async function tryToRenewCertificate(config: NodeConfig): Promise<string | null> {
  if (config.raft.tlsCaKey === null) return null;
  try {
    await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
    await makeOwnCertificate(config);
    return null;
  } catch (error) {
    return `This node cannot issue its certificate with tls_ca_key: ${messageOf(error)}`;
  }
}
