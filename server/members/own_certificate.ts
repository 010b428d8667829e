import { createPrivateKey } from "node:crypto";
import {
  present,
  readTextFileIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { readSecretFile } from "../platform/config/secret_file.ts";
import { parseCertificates } from "../platform/http/tls_files.ts";
import {
  type ClusterAuthority,
  isCertificateCurrent,
  issueNodeCertificate,
  KEY_CURVE,
  limitObjection,
} from "./authority.ts";
import { pinOf } from "./join_token.ts";

/** The authority that a node issues with. */
export interface LocalAuthority extends ClusterAuthority {
  /** All of `tls_ca`: it holds two authorities while one replaces the other. */
  readonly trusted: string;
}

/** Reads the authority of `tls_ca_key`; null if that is not set. */
export async function readAuthority(
  { raft: { tlsCa, tlsCaKey } }: NodeConfig,
): Promise<LocalAuthority | null> {
  if (tlsCaKey === null || tlsCa === null) return null;
  const key = await readSecretFile(tlsCaKey);
  const trusted = await Deno.readTextFile(tlsCa);
  const parsed = createPrivateKey(key);
  const certificate = parseCertificates(trusted).find((one) =>
    one.ca && one.checkPrivateKey(parsed)
  );
  if (certificate && parsed.asymmetricKeyDetails?.namedCurve === KEY_CURVE) {
    return { certificate, key, trusted };
  }
  throw new Error(
    `${tlsCaKey} is not the P-256 key of an authority in ${tlsCa}: correct tls_ca_key in [raft], or add its certificate`,
  );
}

/** Returns the certificate that should replace the node's; null if none is due. Writes nothing. */
export async function dueCertificate(
  config: NodeConfig,
): Promise<string | null> {
  const { raft, api, postgresql } = config;
  const authority = await readAuthority(config);
  if (!authority || raft.tlsCert === null || raft.tlsKey === null) return null;
  // The API may have the operator's certificate, for a name that the authority may not sign for.
  const isApiApart = api.tlsCert !== null && api.tlsCert !== raft.tlsCert;
  const advertised = [raft, postgresql, ...isApiApart ? [] : [api]].map((
    { advertise },
  ) => advertise.host);
  const node = {
    name: config.node.name,
    hosts: [
      ...new Set([...advertised, ...raft.tlsNames, "localhost", "127.0.0.1"]),
    ],
    key: await readSecretFile(raft.tlsKey),
  };
  const [own] = parseCertificates(
    await readTextFileIfExists(raft.tlsCert) ?? "",
  );
  if (own && isCertificateCurrent(own, authority, node, Date.now())) {
    return null;
  }
  const objection = limitObjection(authority, node.hosts);
  if (objection !== null) throw new Error(objection);
  return issueNodeCertificate(authority, node, Date.now()).toString();
}

/** Issues the node's certificate if one is due. */
export async function renewOwnCertificate(config: NodeConfig): Promise<void> {
  const due = await dueCertificate(config);
  if (due === null) return;
  await writePrivateFile(present(config.raft.tlsCert, "tls_cert"), due);
}

/** Reads the pin by which a new node knows this node's API; null if that has no certificate. */
export async function readApiPin(
  { api }: NodeConfig,
): Promise<Uint8Array | null> {
  if (api.tlsCert === null) return null;
  const [own] = parseCertificates(await Deno.readTextFile(api.tlsCert));
  return own ? pinOf(own.raw) : null;
}
