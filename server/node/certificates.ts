import { X509Certificate } from "node:crypto";
import type { Clock } from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import {
  type CertificateUsage,
  checkCertificateName,
  openTlsStore,
  readTlsFiles,
  TlsError,
  type TlsFiles,
  type TlsStore,
  verifyTls,
} from "../http/mod.ts";
import { logger } from "../observe/mod.ts";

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

const LOG = logger("tls");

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

/** The identifiers of Ed25519 and Ed448 where a signature begins. Such signatures have no hash. */
const EDDSA_SIGNATURE = /06032b65(?:700341|710373)00/;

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
        LOG.info(`New certificates for ${whose} are in use`, {
          subject,
          until: expiresAt.toISOString(),
        }),
      failed: (why) =>
        LOG.error(
          `${why}; until then the certificates read before stay in use`,
        ),
      ending: (subject, expiresAt, isOver) => {
        const details = { subject, until: expiresAt.toISOString() };
        if (isOver) {
          LOG.error(
            `The certificate for ${whose} has expired: established connections continue, new ones fail; put a renewed one in its place`,
            details,
          );
        } else {
          LOG.warning(
            `The certificate for ${whose} expires soon; put a renewed one in its place`,
            details,
          );
        }
      },
    },
  });
}

/** The minimum interval between two log lines about failed handshakes. */
const LOG_INTERVAL_MS = 60_000;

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
    LOG.info(`An incoming TLS handshake for ${whose} failed`, {
      reason: why,
      ...suppressed === 0 ? {} : { more: suppressed },
    });
    loggedAtMs = nowMs;
    suppressed = 0;
  };
}
