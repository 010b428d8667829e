import { X509Certificate } from "node:crypto";
import type { Clock } from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { readSecretFile } from "../config/secret_file.ts";
import { logger } from "../observe/logger.ts";
import { checkCertificateName, verifyTls } from "./verify.ts";
import { FileWatcher } from "./file_watcher.ts";
import { openTlsStore, type TlsRequirement, type TlsStore } from "./store.ts";
import { readTlsFiles, TlsError } from "./files.ts";

const TLS_LOG = logger("tls");
/** The identifiers of Ed25519 and Ed448 where a signature begins. Such signatures have no hash. */
const EDDSA_SIGNATURE = /06032b65(?:700341|710373)00/;
/** The minimum interval between two log lines about failed handshakes. */
const LOG_INTERVAL_MS = 60_000;
const LOG = logger("api");

function tlsRequirement(config: NodeConfig, section: "raft" | "api"): TlsRequirement | null {
  const { tlsCert: cert, tlsKey: key, tlsCa: ca, advertise: { host } } = config[section];
  const isPeers = section === "raft";
  if (cert === null || key === null || (isPeers && ca === null)) return null;
  return {
    files: { section, cert, key, ca },
    use: { name: { host, setting: `${section}.advertise` }, isCaller: isPeers },
    asksCallers: isPeers || config.api.tlsVerifyClients,
  };
}

/** Standbys and routers check the name of PostgreSQL's certificate, and bind SCRAM to its hash. */
async function checkPostgresCertificate({ postgresql }: NodeConfig): Promise<void> {
  const { tlsCert: cert, advertise, managed } = postgresql;
  // An unreadable file is reported by the agent.
  const own = cert && managed &&
    await Deno.readTextFile(cert).then((pem) => new X509Certificate(pem)).catch(() => null);
  if (!own) return;
  checkCertificateName({ section: "postgresql", cert }, own, { host: advertise.host, setting: "postgresql.advertise" });
  if (!EDDSA_SIGNATURE.test(own.raw.subarray(-125).toString("hex"))) return;
  throw new TlsError(
    "postgresql.tls_cert",
    `the certificate in ${cert} is signed with EdDSA, which allows no channel binding; use an authority with an ECDSA or RSA key`,
  );
}

/** Checks the certificates that a configuration names. Returns the problems, each with its setting. */
export async function certificateProblems(config: NodeConfig): Promise<{ setting: string; message: string }[]> {
  const problems: { setting: string; message: string }[] = [];
  for (const section of ["raft", "api", "postgresql"] as const) {
    try {
      if (section === "postgresql") await checkPostgresCertificate(config);
      const wanted = section !== "postgresql" && tlsRequirement(config, section);
      if (wanted) await verifyTls(wanted.files, await readTlsFiles(wanted.files), wanted.use);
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
 * @param whose The name of the listener in log lines.
 */
export function logTlsFailures(whose: string, clock: Clock): (why: string) => void {
  let loggedAtMs = -Infinity;
  let suppressed = 0;
  return (why) => {
    // Peers probe a port by connecting and disconnecting.
    if (/hang up|ECONNRESET/.test(why)) return;
    const nowMs = clock.nowMs();
    if (nowMs - loggedAtMs < LOG_INTERVAL_MS) {
      suppressed += 1;
      return;
    }
    TLS_LOG.info(`An incoming TLS handshake for ${whose} failed`, { reason: why, more: suppressed || undefined });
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
    const wanted = tlsRequirement(config, section);
    return wanted && opened.adopt(await openTlsStore(wanted), (store) => store.stop());
  };
  const certificates = { peers: await open("raft"), api: await open("api") };
  const tokens = new FileWatcher(
    await readTokens(config.api),
    () => readTokens(config.api),
    (why) => LOG.error(`${why}; the tokens read before stay in use`),
  );
  tokens.onChange(() => LOG.info("New tokens are in use; the old ones are no longer accepted"));
  if (config.api.tokenFile ?? config.api.routeTokenFile) tokens.start();
  opened.defer(() => tokens.stop());
  const held = opened.move();
  return { certificates, tokens, [Symbol.asyncDispose]: () => held.disposeAsync() };
}
