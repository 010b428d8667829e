/**
 * Derives from a node's configuration what each of its certificates must satisfy, and checks them: those of the peer
 * port, the API and PostgreSQL.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { messageOf } from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { logger } from "../observe/logger.ts";
import { readTlsFiles, TlsError } from "./files.ts";
import type { TlsRequirement } from "./store.ts";
import { checkCertificateName, verifyTls } from "./verify.ts";

const LOG = logger("tls");
/** The DER object identifiers of Ed25519 and Ed448, followed by the header of the signature's bit string. */
const EDDSA_SIGNATURE = /06032b65(?:700341|710373)00/;
/** Enough bytes to cover that identifier and the longer of the two signatures, Ed448's. */
const SIGNATURE_TAIL_BYTES = 125;

/** Checks the certificates that a configuration names. Returns the problems, each with its setting. */
export async function certificateProblems(config: NodeConfig): Promise<{ setting: string; message: string }[]> {
  const problems: { setting: string; message: string }[] = [];
  for (const section of ["raft", "api", "postgresql"] as const) {
    try {
      if (section === "postgresql") await checkPostgresCertificate(config);
      else await checkListenerCertificate(config, section);
    } catch (error) {
      if (!(error instanceof TlsError)) throw error;
      problems.push({ setting: error.setting, message: error.message });
    }
  }
  return problems;
}

/** Describes the certificate that a port needs; null if the port has no TLS. Peers always use mutual TLS. */
export function tlsRequirement(config: NodeConfig, section: "raft" | "api"): TlsRequirement | null {
  const { tlsCert: cert, tlsKey: key, tlsCa: ca, advertise } = config[section];
  const isPeers = section === "raft";
  if (cert === null || key === null) return null;
  // Mutual TLS needs a CA to verify the other side.
  if (isPeers && ca === null) return null;
  return {
    files: { section, cert, key, ca },
    use: { name: { host: advertise.host, setting: `${section}.advertise` }, isClientCertificate: isPeers },
    requiresClientCertificate: isPeers || config.api.tlsVerifyClients,
  };
}

async function checkListenerCertificate(config: NodeConfig, section: "raft" | "api"): Promise<void> {
  const requirement = tlsRequirement(config, section);
  if (requirement === null) return;
  const { files, use } = requirement;
  await verifyTls(files, await readTlsFiles(files), use);
}

/**
 * Checks that standbys and routers can use PostgreSQL's certificate: they verify its name, and bind SCRAM to its hash.
 *
 * @throws {TlsError} If it does not name the advertised host, or does not allow channel binding.
 */
export async function checkPostgresCertificate({ postgresql }: NodeConfig): Promise<void> {
  const { tlsCert: cert, advertise, managed } = postgresql;
  if (!cert || !managed) return;

  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(await Deno.readTextFile(cert));
  } catch (error) {
    // The agent reports a file that is unreadable or malformed.
    LOG.debug("Could not check PostgreSQL's certificate", { reason: messageOf(error) });
    return;
  }

  checkCertificateName({ section: "postgresql", cert }, certificate, {
    host: advertise.host,
    setting: "postgresql.advertise",
  });

  // SCRAM's channel binding uses the hash function of the certificate's signature, and EdDSA names none.
  if (!isSignedWithEdDsa(certificate)) return;
  throw new TlsError(
    "postgresql.tls_cert",
    `the certificate in ${cert} is signed with EdDSA, which does not support channel binding; use a CA with an ECDSA or RSA key`,
  );
}

/** Searches only the end of the DER encoding, where the signature follows the identifier of its algorithm. */
function isSignedWithEdDsa(certificate: X509Certificate): boolean {
  return EDDSA_SIGNATURE.test(certificate.raw.subarray(-SIGNATURE_TAIL_BYTES).toString("hex"));
}
