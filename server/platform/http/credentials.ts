import type { Buffer } from "node:buffer";
import { createHash, timingSafeEqual, X509Certificate } from "node:crypto";
import { type Clock, formatHostPort, systemClock } from "../../../base/mod.ts";
import type { NodeConfig } from "../config/node_config.ts";
import { readSecretFile } from "../config/secret_file.ts";
import { logger } from "../observe/logger.ts";
import type { AccessRules } from "./access.ts";
import type { CallerIdentity } from "./problem.ts";
import {
  type CertificateUsage,
  checkCertificateName,
  readTlsFiles,
  TlsError,
  type TlsFiles,
} from "./tls_files.ts";
import {
  type FileWatcher,
  openTlsStore,
  type TlsStore,
  verifyTls,
  watchFiles,
} from "./tls_store.ts";
import { findToken, type TokenTable } from "./tokens.ts";

const TLS_LOG = logger("tls");
/** The identifiers of Ed25519 and Ed448 where a signature begins. Such signatures have no hash. */
const EDDSA_SIGNATURE = /06032b65(?:700341|710373)00/;
/** The minimum interval between two log lines about failed handshakes. */
const LOG_INTERVAL_MS = 60_000;
const LOG = logger("api");

/** A node's certificates; null where it has none. */
export interface Certificates {
  readonly peers: TlsStore | null;
  readonly api: TlsStore | null;
}

interface TlsRequirement {
  readonly files: TlsFiles;
  readonly use: CertificateUsage;
  readonly asksCallers: boolean;
  /** The name of the listener in log lines. */
  readonly whose: string;
}

function peerTlsRequirement({ raft }: NodeConfig): TlsRequirement | null {
  const { tlsCert, tlsKey, tlsCa, advertise } = raft;
  if (tlsCert === null || tlsKey === null || tlsCa === null) return null;
  return {
    files: { section: "raft", cert: tlsCert, key: tlsKey, ca: tlsCa },
    use: {
      name: { host: advertise.host, setting: "raft.advertise" },
      isCaller: true,
    },
    asksCallers: true,
    whose: "peers",
  };
}

function apiTlsRequirement({ api }: NodeConfig): TlsRequirement | null {
  const { tlsCert, tlsKey, tlsCa, tlsVerifyClients, advertise } = api;
  if (tlsCert === null || tlsKey === null) return null;
  return {
    files: { section: "api", cert: tlsCert, key: tlsKey, ca: tlsCa },
    use: {
      name: { host: advertise.host, setting: "api.advertise" },
      isCaller: false,
    },
    asksCallers: tlsVerifyClients,
    whose: "the API",
  };
}

/** Standbys and routers check the name of PostgreSQL's certificate, and bind SCRAM to its hash. */
async function checkPostgresCertificate(
  { postgresql }: NodeConfig,
): Promise<void> {
  const { tlsCert: cert, advertise, managed } = postgresql;
  // The agent says why a file can't be read.
  const own = cert && managed &&
    await Deno.readTextFile(cert).then((pem) => new X509Certificate(pem)).catch(
      () => null,
    );
  if (!own) return;
  checkCertificateName({ section: "postgresql", cert }, own, {
    host: advertise.host,
    setting: "postgresql.advertise",
  });
  if (!EDDSA_SIGNATURE.test(own.raw.subarray(-125).toString("hex"))) return;
  throw new TlsError(
    `postgresql.tls_cert: the certificate in ${cert} is signed with EdDSA, which allows no channel binding; use an authority with an ECDSA or RSA key`,
  );
}

/**
 * Checks the certificates that a configuration names.
 *
 * @param config The configuration.
 * @returns The problems, each with its setting.
 */
export async function certificateProblems(
  config: NodeConfig,
): Promise<{ setting: string; message: string }[]> {
  const problems: { setting: string; message: string }[] = [];
  const checks = [peerTlsRequirement(config), apiTlsRequirement(config)].map(
    (wanted) => async () => {
      if (wanted) {
        await verifyTls(
          wanted.files,
          await readTlsFiles(wanted.files),
          wanted.use,
          new Date(),
        );
      }
    },
  );
  for (const check of [...checks, () => checkPostgresCertificate(config)]) {
    try {
      await check();
    } catch (error) {
      if (!(error instanceof TlsError)) throw error;
      const { message } = error;
      const setting = message.slice(0, message.indexOf(":"));
      problems.push({ setting, message });
    }
  }
  return problems;
}

/**
 * Loads a node's certificates and watches their files for changes.
 *
 * @param config The node's configuration.
 * @param clock The time source.
 * @throws {TlsError} If peers or clients would reject a certificate.
 */
export async function openCertificates(
  config: NodeConfig,
  clock: Clock,
): Promise<Certificates> {
  await checkPostgresCertificate(config);
  const peers = await open(peerTlsRequirement(config), clock);
  try {
    return { peers, api: await open(apiTlsRequirement(config), clock) };
  } catch (error) {
    await peers?.stop();
    throw error;
  }
}

/** Stops watching the certificate files. */
export async function closeCertificates(
  { peers, api }: Certificates,
): Promise<void> {
  await peers?.stop();
  await api?.stop();
}

async function open(
  wanted: TlsRequirement | null,
  clock: Clock,
): Promise<TlsStore | null> {
  if (wanted === null) return null;
  const { whose, files, use, asksCallers } = wanted;
  return await openTlsStore({
    files,
    use,
    asksCallers,
    clock,
    events: {
      renewed: (subject, expiresAt) =>
        TLS_LOG.info(`New certificates for ${whose} are in use`, {
          subject,
          until: expiresAt.toISOString(),
        }),
      failed: (why) =>
        TLS_LOG.error(
          `${why}; until then the certificates read before stay in use`,
        ),
      ending: (subject, expiresAt, isOver) => {
        const details = { subject, until: expiresAt.toISOString() };
        if (isOver) {
          TLS_LOG.error(
            `The certificate for ${whose} has expired: established connections continue, new ones fail; put a renewed one in its place`,
            details,
          );
        } else {
          TLS_LOG.warning(
            `The certificate for ${whose} expires soon; put a renewed one in its place`,
            details,
          );
        }
      },
    },
  });
}

/**
 * Returns a function that logs failed TLS handshakes, rate-limited against floods.
 *
 * @param whose The name of the listener in log lines.
 * @param clock The time source.
 */
export function logTlsFailures(
  whose: string,
  clock: Clock,
): (why: string) => void {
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
    TLS_LOG.info(`An incoming TLS handshake for ${whose} failed`, {
      reason: why,
      ...suppressed === 0 ? {} : { more: suppressed },
    });
    loggedAtMs = nowMs;
    suppressed = 0;
  };
}

/** The API tokens from the node's files; null if not configured. */
interface FileTokens {
  readonly admin: string | null;
  readonly read: string | null;
}

/** A node's tokens, reloaded when their files change. */
export interface FileTokenStore {
  current(): FileTokens;
  /** Calls `listener` after every change. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void;
  stop(): Promise<void>;
}

/**
 * Loads a node's tokens and watches their files.
 *
 * @param config The node's configuration.
 * @param clock The time source.
 * @throws {Error} If a token is unusable.
 */
export async function openTokens(
  { api }: NodeConfig,
  clock: Clock,
): Promise<FileTokenStore> {
  const read = async (): Promise<FileTokens> => ({
    admin: await readIfNamed(api.tokenFile),
    read: await readIfNamed(api.readTokenFile),
  });
  const listeners = new Set<() => void>();
  let tokens = await read();
  const renewal: FileWatcher | null = api.tokenFile === null
    ? null
    : watchFiles({
      clock,
      initial: tokens,
      read,
      isSame: (a, b) => a.admin === b.admin && a.read === b.read,
      take: (found) => {
        tokens = found;
        for (const listener of listeners) listener();
        LOG.info("New tokens are in use; the old ones are no longer accepted");
      },
      failed: (why) => LOG.error(`${why}; the tokens read before stay in use`),
    });
  return {
    current: () => tokens,
    onChange: (listener) => {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    stop: async () => {
      await renewal?.stop();
    },
  };
}

async function readIfNamed(path: string | null): Promise<string | null> {
  return path === null ? null : await readSecretFile(path);
}

/**
 * Builds the rules that authenticate API clients over TCP.
 *
 * @param config The node's configuration.
 * @param store The tokens from the node's files.
 * @param named The cluster's tokens, as this node knows them.
 */
export function accessRules(
  { api: { listen, advertise, socket, trustLoopback } }: NodeConfig,
  store: FileTokenStore,
  named: () => TokenTable,
): AccessRules {
  const names = ["localhost", "127.0.0.1", "[::1]"];
  const hosts = new Set([
    ...names.map((name) => `${name}:${listen.port}`),
    formatHostPort(listen),
    formatHostPort(advertise),
  ]);
  let known = digestsOf(store.current());
  store.onChange(() => known = digestsOf(store.current()));
  return {
    identify: (token) => {
      const asked = digest(token);
      const one = findToken(named(), asked.toString("hex"), Date.now());
      return one
        ? { caller: `token ${one.name}`, right: one.right, prefix: one.prefix }
        : identify(known, asked);
    },
    trustsLoopback: trustLoopback,
    hosts,
    wayIn:
      `send Authorization: Bearer and a token. On a node "pgraft ctl token create NAME --right read" makes one: its socket needs none, also with curl --unix-socket ${socket}`,
  };
}

/** A valid token and the identity of its holder. */
interface KnownToken {
  readonly digest: Uint8Array;
  readonly identity: CallerIdentity;
}

function digestsOf({ admin, read }: FileTokens): KnownToken[] {
  const rows = [
    ["token_file", admin, "administer"],
    ["read_token_file", read, "read"],
  ] as const;
  return rows.flatMap(([name, token, right]) =>
    token === null ? [] : [{
      digest: digest(token),
      identity: { caller: `token ${name}`, right },
    }]
  );
}

/** Compares the digests of all tokens, so that timing reveals nothing about them. */
function identify(
  known: readonly KnownToken[],
  asked: Uint8Array,
): CallerIdentity | null {
  let found: CallerIdentity | null = null;
  for (const { digest, identity } of known) {
    if (timingSafeEqual(asked, digest)) found ??= identity;
  }
  return found;
}

function digest(token: string): Buffer {
  return createHash("sha256").update(token).digest();
}

/** A node's TLS certificates and API tokens. Both are reloaded when their files change. */
export interface Credentials {
  readonly certificates: Certificates;
  readonly tokens: FileTokenStore;
}

/**
 * Loads a node's certificates and tokens, before anything starts.
 *
 * @param config The node's configuration.
 * @throws {Error} If a certificate or token is unusable.
 */
export async function openCredentials(
  config: NodeConfig,
): Promise<Credentials> {
  const certificates = await openCertificates(config, systemClock());
  try {
    return { certificates, tokens: await openTokens(config, systemClock()) };
  } catch (error) {
    await closeCertificates(certificates);
    throw error;
  }
}

/** Stops watching the certificate and token files. */
export async function closeCredentials(
  { certificates, tokens }: Credentials,
): Promise<void> {
  await closeCertificates(certificates);
  await tokens.stop();
}
