import { createPrivateKey, X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import tls from "node:tls";
import {
  explainReadPermission,
  messageOf,
  type TlsErrorCode,
  tlsErrorCodeOf,
} from "../../../base/mod.ts";

/** A certificate chain has a few kB. A larger file was named by mistake. */
const MAX_FILE_BYTES = 1024 * 1024;
const WORLD_MODE = 0o007;
const CERTIFICATE =
  /-----BEGIN CERTIFICATE-----[\s\S]+?-----END CERTIFICATE-----/g;
const PRIVATE_KEY = /-----BEGIN (?:[A-Z]+ )?PRIVATE KEY-----/;
const ENCRYPTED_KEY =
  /-----BEGIN ENCRYPTED PRIVATE KEY-----|^Proc-Type:.*ENCRYPTED/m;
/** DER-encoded object identifiers. Deno does not parse the extendedKeyUsage extension. */
const PURPOSES_EXTENSION = "0603551d25";
const SERVER_PURPOSE = "06082b06010505070301";
const CLIENT_PURPOSE = "06082b06010505070302";
/** Real chains have two or three certificates. */
const MAX_CHAIN = 10;
/** The time limit for the test handshake. A busy machine must not keep a node from starting. */
const HANDSHAKE_TIMEOUT_MS = 60_000;

/** The paths of the TLS files, and the section that configures them. */
export interface TlsFiles {
  /** The section of the settings, such as `raft`. */
  readonly section: string;
  readonly cert: string;
  readonly key: string;
  /** Null to use the system's CAs. */
  readonly ca: string | null;
}

/** The contents of the TLS files, as valid PEM. */
export interface TlsMaterial {
  readonly cert: string;
  readonly key: string;
  readonly ca: string | null;
}

/** A certificate or key is unusable. The message gives the remedy. */
export class TlsError extends Error {
  override readonly name = "TlsError";
}

/**
 * Reads the configured TLS files.
 *
 * @param files The file paths.
 * @returns The file contents.
 * @throws {TlsError} If a file is unreadable or invalid.
 */
export async function readTlsFiles(files: TlsFiles): Promise<TlsMaterial> {
  const { section, cert, key, ca } = files;
  return {
    cert: await readCertificates(`${section}.tls_cert`, cert),
    key: await readKey(`${section}.tls_key`, key),
    ca: ca === null ? null : await readCertificates(`${section}.tls_ca`, ca),
  };
}

/**
 * Parses all certificates in a PEM text.
 *
 * @param text The text.
 */
export function parseCertificates(text: string): X509Certificate[] {
  return (text.match(CERTIFICATE) ?? []).map((pem) => new X509Certificate(pem));
}

async function readCertificates(name: string, path: string): Promise<string> {
  const text = await readText(name, path);
  try {
    if (parseCertificates(text).length > 0) return text;
  } catch (error) {
    throw new TlsError(
      `${name}: the certificate in ${path} can't be read (${
        messageOf(error)
      }); put a whole PEM certificate there`,
      { cause: error },
    );
  }
  throw new TlsError(
    `${name}: the file ${path} holds no PEM certificate; name one that begins with -----BEGIN CERTIFICATE-----`,
  );
}

async function readKey(name: string, path: string): Promise<string> {
  const text = await readText(name, path);
  await checkMode(name, path);
  if (ENCRYPTED_KEY.test(text)) {
    throw new TlsError(
      `${name}: the key in ${path} is under a passphrase, which nobody can type when the node starts; write it without one: openssl pkey -in ${path} -out NEW`,
    );
  }
  if (!PRIVATE_KEY.test(text)) {
    throw new TlsError(
      `${name}: the file ${path} holds no PEM private key; name the one that belongs to tls_cert`,
    );
  }
  try {
    createPrivateKey(text);
    return text;
  } catch (error) {
    throw new TlsError(
      `${name}: the key in ${path} can't be read; put a whole PEM key there`,
      { cause: error },
    );
  }
}

async function readText(name: string, path: string): Promise<string> {
  try {
    const { size } = await Deno.stat(path);
    if (size <= MAX_FILE_BYTES) return await Deno.readTextFile(path);
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? `can't be read; ${explainReadPermission(path)}`
      : `can't be read (${messageOf(error)}); correct the path`;
    throw new TlsError(`${name}: the file ${path} ${why}`, { cause: error });
  }
  throw new TlsError(
    `${name}: the file ${path} is larger than ${MAX_FILE_BYTES} bytes; name a PEM file`,
  );
}

async function checkMode(name: string, path: string): Promise<void> {
  const { mode } = await Deno.stat(path);
  if (mode === null || (mode & WORLD_MODE) === 0) return;
  const shown = (mode & 0o777).toString(8).padStart(3, "0");
  throw new TlsError(
    `${name}: the key ${path} has mode ${shown}, so everybody on this machine can use it; run chmod 640 ${path}`,
  );
}

/** The host by which others reach a node, and the setting that defines it. */
interface TlsName {
  readonly host: string;
  readonly setting: string;
}

/** How a certificate is used. */
export interface CertificateUsage {
  readonly name: TlsName;
  /** Whether the node also presents it as a client certificate. */
  readonly isCaller: boolean;
}

/**
 * Runs the checks that peers and clients will run on a certificate, so that problems are reported before startup.
 *
 * @param files The file paths.
 * @param material The file contents.
 * @param use How the certificate is used.
 * @param now The date.
 * @returns The certificate.
 * @throws {TlsError} If the certificate would be rejected; the message gives the remedy.
 */
export function checkCertificate(
  files: TlsFiles,
  material: TlsMaterial,
  { name, isCaller }: CertificateUsage,
  now: Date,
): X509Certificate {
  const chain = parseCertificates(material.cert);
  const [own] = chain;
  if (!own) {
    throw new TlsError(
      `${files.section}.tls_cert: the file holds no certificate`,
    );
  }
  checkKey(files, own, material.key);
  checkDates(files, own, now);
  if (material.ca !== null) {
    checkChain(files, own, chain, parseCertificates(material.ca), now);
  }
  checkCertificateName(files, own, name);
  checkPurpose(files, own, isCaller);
  return own;
}

/**
 * Formats a certificate's subject on one line.
 *
 * @param certificate The certificate.
 */
export function subjectOf({ subject }: X509Certificate): string {
  return subject.replaceAll("\n", ", ") || "no subject";
}

function formatUtc(date: Date): string {
  return `${date.toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

function checkKey(
  { section, cert, key }: TlsFiles,
  own: X509Certificate,
  pem: string,
): void {
  if (own.checkPrivateKey(createPrivateKey(pem))) return;
  throw new TlsError(
    `${section}.tls_key: the key in ${key} is not that of the first certificate in ${cert}; name the two that were made together`,
  );
}

function checkDates(
  { section, cert }: TlsFiles,
  own: X509Certificate,
  now: Date,
): void {
  const what = `${section}.tls_cert: the certificate of ${
    subjectOf(own)
  } in ${cert}`;
  const ends = new Date(own.validTo);
  if (ends <= now) {
    throw new TlsError(
      `${what} expired on ${formatUtc(ends)}; put a renewed one in its place`,
    );
  }
  const begins = new Date(own.validFrom);
  if (begins <= now) return;
  throw new TlsError(
    `${what} is not valid before ${
      formatUtc(begins)
    }; correct the clock of this machine, or issue one anew`,
  );
}

function isIssuedBy(one: X509Certificate, issuer: X509Certificate): boolean {
  return one.checkIssued(issuer) && one.verify(issuer.publicKey);
}

/** Follows the chain from the node's certificate through the intermediates to a CA. */
function checkChain(
  { section, cert, ca }: TlsFiles,
  own: X509Certificate,
  chain: readonly X509Certificate[],
  authorities: readonly X509Certificate[],
  now: Date,
): void {
  let last = own;
  for (let length = 0; length < MAX_CHAIN; length++) {
    const authority = authorities.find((one) => isIssuedBy(last, one));
    if (authority) return checkAuthority(section, ca, authority, now);
    const next = chain.find((one) => one !== last && isIssuedBy(last, one));
    if (!next) break;
    last = next;
  }
  const issuer = last.issuer.replaceAll("\n", ", ");
  throw new TlsError(
    `${section}.tls_cert: the certificate of ${
      subjectOf(own)
    } in ${cert} is not trusted: its issuer ${issuer} is not in ${ca}, which holds ${
      authorities.map(subjectOf).join(" and ")
    }; use one that an authority there has signed, or add what is missing to one of the files`,
  );
}

function checkAuthority(
  section: string,
  path: string | null,
  authority: X509Certificate,
  now: Date,
): void {
  const ends = new Date(authority.validTo);
  if (ends > now) return;
  throw new TlsError(
    `${section}.tls_ca: the authority ${
      subjectOf(authority)
    } in ${path} expired on ${
      formatUtc(ends)
    }; add its successor, and issue the certificates anew`,
  );
}

/** Throws a {@linkcode TlsError} unless a certificate names the host by which others reach this node. */
export function checkCertificateName(
  { section, cert }: Pick<TlsFiles, "section" | "cert">,
  own: X509Certificate,
  { host, setting }: TlsName,
): void {
  const isIp = isIP(host) !== 0;
  const isNamed = isIp
    ? own.checkIP(host) !== undefined
    // Clients check only the subject alternative names.
    : own.checkHost(host, { subject: "never" }) !== undefined;
  if (isNamed) return;
  const names = own.subjectAltName ?? "";
  const whom = names === ""
    ? "has no subject alternative names"
    : `is for ${names.replaceAll("IP Address:", "IP:")}`;
  throw new TlsError(
    `${section}.tls_cert: the certificate in ${cert} ${whom}, and others reach this node as ${host} (${setting}); issue one for ${
      isIp ? "IP" : "DNS"
    }:${host}, or correct ${setting}`,
  );
}

function checkPurpose(
  { section, cert }: TlsFiles,
  own: X509Certificate,
  isCaller: boolean,
): void {
  const bytes = own.raw.toString("hex");
  if (!bytes.includes(PURPOSES_EXTENSION)) return;
  const missing = [
    ...bytes.includes(SERVER_PURPOSE) ? [] : ["serverAuth"],
    ...isCaller && !bytes.includes(CLIENT_PURPOSE) ? ["clientAuth"] : [],
  ];
  if (missing.length === 0) return;
  throw new TlsError(
    `${section}.tls_cert: the certificate in ${cert} may not be used for ${
      missing.join(" and ")
    }; issue one whose extendedKeyUsage allows it, or that has none`,
  );
}

const UNTRUSTED =
  "its certificate is not signed by an authority that this node trusts; compare tls_ca of the two, or with auto_tls the secret";
const REFUSED =
  "it does not accept this node's certificate; compare tls_ca of the two, or with auto_tls the secret";

const EXPLANATIONS: Readonly<Record<TlsErrorCode, string | null>> = {
  unknown_issuer: UNTRUSTED,
  ca_as_server: UNTRUSTED,
  expired: "its certificate has expired; renew it there",
  not_yet_valid:
    "its certificate is not valid yet; compare the clocks of the two",
  wrong_name:
    "its certificate is for another name; issue one for the address that it is reached by",
  wrong_purpose: "its certificate may not be used by a server",
  invalid_certificate: "its certificate is not accepted",
  client_certificate_required: REFUSED,
  client_certificate_refused: REFUSED,
  closed:
    "it ended the TLS handshake; if it does so again, compare tls_ca of the two",
  not_tls:
    "it does not speak TLS; set tls_cert, tls_key and tls_ca there, or tls_optional here until it does",
  unexpected_tls: null,
};

/**
 * Explains a TLS error.
 *
 * @param error The error thrown by `fetch` or a connection.
 * @returns The explanation; null if it is not a TLS error.
 */
export function describeTlsError(error: unknown): string | null {
  const code = tlsErrorCodeOf(error);
  return code && EXPLANATIONS[code];
}

/**
 * Runs a real handshake on loopback. It finds problems that the static checks miss, such as a weak signature.
 *
 * @param files The file paths.
 * @param material The file contents, including the CAs.
 * @param isCaller Whether the node also presents its certificate as a client.
 * @throws {TlsError} If the handshake fails.
 */
export async function testHandshake(
  { section, cert, ca }: TlsFiles,
  material: TlsMaterial & { readonly ca: string },
  isCaller: boolean,
): Promise<void> {
  const server = tls.createServer({
    cert: material.cert,
    key: material.key,
    ca: material.ca,
    requestCert: isCaller,
    rejectUnauthorized: isCaller,
  });
  try {
    await runHandshake(server, material, isCaller);
  } catch (error) {
    throw new TlsError(
      `${section}.tls_cert: the certificate in ${cert} would not be accepted by a client that trusts ${ca} (${
        messageOf(error)
      }); issue one anew, with a key and a signature that TLS 1.2 takes`,
      { cause: error },
    );
  } finally {
    server.close();
  }
}

async function runHandshake(
  server: tls.Server,
  { cert, key, ca }: TlsMaterial & { readonly ca: string },
  isCaller: boolean,
): Promise<void> {
  const listening = Promise.withResolvers<void>();
  const greeted = Promise.withResolvers<void>();
  server.on("secureConnection", (socket) => {
    socket.on("error", () => {});
    socket.end();
    greeted.resolve();
  });
  server.on("tlsClientError", greeted.reject);
  server.on("error", listening.reject);
  server.listen(0, "127.0.0.1", listening.resolve);
  await listening.promise;
  const address = server.address();
  const port = typeof address === "object" ? address?.port ?? 0 : 0;
  const timer = setTimeout(
    () => greeted.reject(new Error("the handshake timed out")),
    HANDSHAKE_TIMEOUT_MS,
  );
  try {
    const [conn] = await Promise.all([
      connectClient(port, ca, isCaller ? { cert, key } : null),
      greeted.promise,
    ]);
    conn.close();
  } finally {
    clearTimeout(timer);
  }
}

async function connectClient(
  port: number,
  ca: string,
  shown: { readonly cert: string; readonly key: string } | null,
): Promise<Deno.TlsConn> {
  const conn = await Deno.connectTls({
    hostname: "127.0.0.1",
    port,
    caCerts: [ca],
    // The name was checked already, and the test can only connect to loopback.
    unsafelyDisableHostnameVerification: true,
    ...(shown ?? {}),
  });
  try {
    await conn.handshake();
    return conn;
  } catch (error) {
    conn.close();
    throw error;
  }
}
