/**
 * Loads the credentials that a node's configuration names: the certificates of its ports, and the API's token files.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { type Clock, messageOf } from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { readSecretFile } from "../config/secret_file.ts";
import { logger } from "../observe/logger.ts";
import { FileWatcher } from "./file_watcher.ts";
import { readTlsFiles, TlsError } from "./files.ts";
import { openTlsStore, type TlsRequirement, type TlsStore } from "./store.ts";
import { checkCertificateName, verifyTls } from "./verify.ts";

const TLS_LOG = logger("tls");
/** The identifiers of Ed25519 and Ed448 where a signature begins. Such signatures have no hash. */
const EDDSA_SIGNATURE = /06032b65(?:700341|710373)00/;
/** The end of a certificate that holds such an identifier, even before the longer signature of Ed448. */
const SIGNATURE_TAIL_BYTES = 125;
/** The minimum interval between two log lines about failed handshakes. */
const LOG_INTERVAL_MS = 60_000;
const LOG = logger("api");

/** Describes the certificate that a port needs; null if the port has no TLS. Peers always use mutual TLS. */
function tlsRequirement(config: NodeConfig, section: "raft" | "api"): TlsRequirement | null {
  const { tlsCert: cert, tlsKey: key, tlsCa: ca, advertise: { host } } = config[section];
  const isPeers = section === "raft";
  if (cert === null || key === null || (isPeers && ca === null)) return null;
  return {
    files: { section, cert, key, ca },
    use: { name: { host, setting: `${section}.advertise` }, isClientCertificate: isPeers },
    requiresClientCertificate: isPeers || config.api.tlsVerifyClients,
  };
}

/** Standbys and routers check the name of PostgreSQL's certificate, and bind SCRAM to its hash. */
async function checkPostgresCertificate({ postgresql }: NodeConfig): Promise<void> {
  const { tlsCert: cert, advertise, managed } = postgresql;
  if (!cert || !managed) return;

  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(await Deno.readTextFile(cert));
  } catch (error) {
    // The agent reports a file that is unreadable or malformed.
    TLS_LOG.debug("Could not check PostgreSQL's certificate", { reason: messageOf(error) });
    return;
  }

  checkCertificateName({ section: "postgresql", cert }, certificate, {
    host: advertise.host,
    setting: "postgresql.advertise",
  });
  if (!EDDSA_SIGNATURE.test(certificate.raw.subarray(-SIGNATURE_TAIL_BYTES).toString("hex"))) return;
  throw new TlsError(
    "postgresql.tls_cert",
    `the certificate in ${cert} is signed with EdDSA, which allows no channel binding; use an authority with an ECDSA or RSA key`,
  );
}

async function checkListenerCertificate(config: NodeConfig, section: "raft" | "api"): Promise<void> {
  const requirement = tlsRequirement(config, section);
  if (requirement === null) return;
  const { files, use } = requirement;
  await verifyTls(files, await readTlsFiles(files), use);
}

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

/**
 * Returns a function that logs failed TLS handshakes, rate-limited against floods.
 *
 * @param listenerName The name of the listener in log lines.
 */
export function logTlsFailures(listenerName: string, clock: Clock): (reason: string) => void {
  let loggedAtMs = -Infinity;
  let suppressed = 0;
  return (reason) => {
    // Peers probe a port by connecting and disconnecting. The text is that of `node:tls`.
    if (/hang up|ECONNRESET/.test(reason)) return;
    const nowMs = clock.nowMs();
    if (nowMs - loggedAtMs < LOG_INTERVAL_MS) {
      suppressed += 1;
      return;
    }

    TLS_LOG.info(`An incoming TLS handshake for ${listenerName} failed`, { reason, more: suppressed || undefined });
    loggedAtMs = nowMs;
    suppressed = 0;
  };
}

/** The API tokens from the node's files; null if not configured. */
export interface FileTokens {
  readonly admin: string | null;
  readonly route: string | null;
}

async function readTokens({ tokenFile, routeTokenFile }: NodeConfig["api"]): Promise<FileTokens> {
  return {
    admin: tokenFile === null ? null : await readSecretFile(tokenFile),
    route: routeTokenFile === null ? null : await readSecretFile(routeTokenFile),
  };
}

/** A node's TLS certificates and API tokens. Both are reloaded when their files change. */
export interface Credentials extends AsyncDisposable {
  /** Null if the node has none. */
  readonly certificates: Readonly<Record<"peers" | "api", TlsStore | null>>;
  readonly tokens: FileWatcher<FileTokens>;
}

/**
 * Loads a node's certificates and tokens, before anything starts. Only files that are configured are watched.
 *
 * @throws {Error} If a certificate or token is unusable.
 */
export async function openCredentials(config: NodeConfig): Promise<Credentials> {
  await checkPostgresCertificate(config);
  await using opened = new AsyncDisposableStack();
  const open = async (section: "raft" | "api"): Promise<TlsStore | null> => {
    const requirement = tlsRequirement(config, section);
    if (requirement === null) return null;
    return opened.adopt(await openTlsStore(requirement), (store) => store.stop());
  };

  const certificates = { peers: await open("raft"), api: await open("api") };
  const tokens = new FileWatcher(
    await readTokens(config.api),
    () => readTokens(config.api),
    (reason) => LOG.error(`${reason}; the tokens read before stay in use`),
  );
  tokens.onChange(() => LOG.info("New tokens are in use; the old ones are no longer accepted"));
  if (config.api.tokenFile ?? config.api.routeTokenFile) tokens.start();
  opened.defer(() => tokens.stop());
  const resources = opened.move();
  return { certificates, tokens, [Symbol.asyncDispose]: () => resources.disposeAsync() };
}
