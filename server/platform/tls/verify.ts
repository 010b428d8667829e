/**
 * Verifies a node's own certificate as its peers and clients will: key, chain, name, purpose and dates. A failed
 * handshake says little about its cause, so the node reports these problems itself, with their remedies.
 *
 * @module
 */
import { createPrivateKey, type X509Certificate } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, isIP } from "node:net";
import tls from "node:tls";
import { messageOf, present } from "../../../base/mod.ts";
import { leafCertificate, parseCertificates, TlsError, type TlsFiles, type TlsMaterial } from "./files.ts";

/** DER-encoded object identifiers. Deno does not parse the extendedKeyUsage extension. */
const PURPOSES_EXTENSION = "0603551d25";
const SERVER_PURPOSE = "06082b06010505070301";
const CLIENT_PURPOSE = "06082b06010505070302";
/** Real chains have two or three certificates. */
const MAX_CHAIN_LENGTH = 10;
/** The time limit for the test handshake. A busy machine must not keep a node from starting. */
const HANDSHAKE_TIMEOUT_MS = 60_000;

/** A certificate is outside its validity period. */
export class ValidityError extends TlsError {}

/** How a certificate is used. */
export interface CertificateUsage {
  /** The host by which others reach the node, and the setting that defines it. */
  readonly name: { readonly host: string; readonly setting: string };
  /** Whether the node also presents it as a client certificate. */
  readonly isClientCertificate: boolean;
}

/**
 * Runs the checks that peers and clients will run on a certificate, so that problems are reported before startup.
 *
 * @throws {TlsError} If the certificate would be rejected; the message gives the remedy.
 */
export async function verifyTls(
  files: TlsFiles,
  material: TlsMaterial,
  { name, isClientCertificate }: CertificateUsage,
): Promise<void> {
  const leaf = leafCertificate(material.cert);
  if (!leaf.checkPrivateKey(createPrivateKey(material.key))) {
    const { section, cert, key } = files;
    throw new TlsError(
      `${section}.tls_key`,
      `the key in ${key} is not that of the first certificate in ${cert}; name the two that were made together`,
    );
  }

  const path = certificationPath(material);
  if (material.ca !== null) checkChain(files, path, parseCertificates(material.ca));
  checkCertificateName(files, leaf, name);
  checkPurpose(files, leaf, isClientCertificate);

  // After the other static checks, because a start tolerates only this failure.
  for (const entry of path) checkDates(files, entry);
  // PostgreSQL's clients use OpenSSL, which unlike Deno accepts a self-signed certificate as its own CA.
  if (material.ca !== null && files.section !== "postgresql") {
    await testHandshake(files, material, material.ca, isClientCertificate);
  }
}

/** Formats a certificate's subject on one line. */
export function subjectOf({ subject }: X509Certificate): string {
  return subject.replaceAll("\n", ", ") || "no subject";
}

function formatUtc(date: Date): string {
  return `${date.toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

function checkDates(files: TlsFiles, { file, certificate }: PathEntry): void {
  const now = new Date();
  const setting = `${files.section}.tls_${file}`;
  const description = `the certificate of ${subjectOf(certificate)} in ${files[file]}`;
  const notAfter = new Date(certificate.validTo);
  if (notAfter <= now) {
    throw new ValidityError(
      setting,
      `${description} expired on ${formatUtc(notAfter)}; put a renewed one in its place`,
    );
  }

  const notBefore = new Date(certificate.validFrom);
  if (notBefore <= now) return;
  throw new ValidityError(
    setting,
    `${description} is not valid before ${formatUtc(notBefore)}; correct the clock of this machine, or issue one anew`,
  );
}

function isIssuedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
}

/** A certificate of a chain, and the file that it came from. */
interface PathEntry {
  readonly file: "cert" | "ca";
  readonly certificate: X509Certificate;
}

type Certificates = Pick<TlsMaterial, "cert" | "ca">;

/** Follows the issuers from the first certificate, as far as the files have them. Unused CAs are left out. */
function certificationPath(material: Certificates): PathEntry[] {
  const entriesOf = (file: PathEntry["file"]): PathEntry[] =>
    parseCertificates(material[file] ?? "").map((certificate) => ({ file, certificate }));
  const [leaf, ...intermediates] = entriesOf("cert");

  // While a CA is renewed with the same key, the file has both certificates. The later one counts.
  const authorities = entriesOf("ca").sort((a, b) => expiryOf(b) - expiryOf(a));
  const path: PathEntry[] = [];
  let next = leaf;
  while (next && path.length < MAX_CHAIN_LENGTH) {
    path.push(next);
    const { certificate, file } = next;
    const issuers = file === "ca" ? authorities : [...authorities, ...intermediates];
    next = issuers.find((entry) => isIssuedBy(certificate, entry.certificate));
    // A root is its own issuer.
    if (next && path.includes(next)) break;
  }
  return path;
}

function expiryOf({ certificate }: PathEntry): number {
  return Date.parse(certificate.validTo);
}

/** When a certificate stops being accepted, and the file that must be renewed by then. */
export interface CertificateExpiry {
  readonly file: PathEntry["file"];
  readonly expiresAtMs: number;
}

/** Finds the first expiry among a certificate and its issuers; null if the text has no certificate. */
export function firstExpiry(material: Certificates): CertificateExpiry | null {
  const [first] = certificationPath(material).sort((a, b) => expiryOf(a) - expiryOf(b));
  return first ? { file: first.file, expiresAtMs: expiryOf(first) } : null;
}

/** Checks that the certification path ends at a trusted CA. */
function checkChain(
  { section, cert, ca }: TlsFiles,
  path: readonly PathEntry[],
  authorities: readonly X509Certificate[],
): void {
  const { file, certificate: last } = present(path.at(-1), "a certificate");
  // PostgreSQL and the router use OpenSSL, which trusts an intermediate CA only through its root.
  const lacksRoot = section === "postgresql" && last.issuer !== last.subject;
  if (file === "ca" && !lacksRoot) return;

  const issuer = last.issuer.replaceAll("\n", ", ");
  const trusted = authorities.map(subjectOf).join(" and ");
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate of ${subjectOf(last)} in ${cert} is not trusted: its issuer ${issuer} is not in ${ca}, ` +
      `which holds ${trusted}; use one that an authority there has signed, or add what is missing to one of the files`,
  );
}

/** Throws a {@linkcode TlsError} unless a certificate names the host by which others reach this node. */
export function checkCertificateName(
  { section, cert }: Pick<TlsFiles, "section" | "cert">,
  leaf: X509Certificate,
  { host, setting }: CertificateUsage["name"],
): void {
  const isIp = isIP(host) !== 0;
  const isNamed = isIp
    ? leaf.checkIP(host) !== undefined
    // Clients check only the subject alternative names.
    : leaf.checkHost(host, { subject: "never" }) !== undefined;
  if (isNamed) return;

  const names = leaf.subjectAltName ?? "";
  const description = names === ""
    ? "has no subject alternative names"
    : `is for ${names.replaceAll("IP Address:", "IP:")}`;
  const kind = isIp ? "IP" : "DNS";
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate in ${cert} ${description}, and others reach this node as ${host} (${setting}); ` +
      `issue one for ${kind}:${host}, or correct ${setting}`,
  );
}

/** Checks the extended key usage. A certificate without that extension is valid for all purposes. */
function checkPurpose({ section, cert }: TlsFiles, leaf: X509Certificate, isClientCertificate: boolean): void {
  const bytes = leaf.raw.toString("hex");
  if (!bytes.includes(PURPOSES_EXTENSION)) return;

  const missing: string[] = [];
  if (!bytes.includes(SERVER_PURPOSE)) missing.push("serverAuth");
  if (isClientCertificate && !bytes.includes(CLIENT_PURPOSE)) missing.push("clientAuth");
  if (missing.length === 0) return;
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate in ${cert} may not be used for ${missing.join(" and ")}; ` +
      "issue one whose extendedKeyUsage allows it, or that has none",
  );
}

/** Runs a real handshake on loopback. It finds problems that the static checks miss, such as a weak signature. */
async function testHandshake(
  { section, cert, ca }: TlsFiles,
  { cert: chain, key }: TlsMaterial,
  authorities: string,
  isClientCertificate: boolean,
): Promise<void> {
  const server = tls.createServer({
    cert: chain,
    key,
    ca: authorities,
    requestCert: isClientCertificate,
    rejectUnauthorized: isClientCertificate,
  });
  const accepted = Promise.withResolvers<void>();
  server.on("secureConnection", (socket) => {
    socket.on("error", () => {});
    socket.end();
    accepted.resolve();
  });
  server.on("tlsClientError", accepted.reject);
  const timer = setTimeout(() => accepted.reject(new Error("the handshake timed out")), HANDSHAKE_TIMEOUT_MS);
  using cleanup = new DisposableStack();
  const connect = async (): Promise<void> => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    const clientCertificate = isClientCertificate ? { cert: chain, key } : {};
    const conn = await Deno.connectTls({
      hostname: "127.0.0.1",
      port: (server.address() as AddressInfo).port,
      caCerts: [authorities],
      // The name was checked already, and the test can only connect to loopback.
      unsafelyDisableHostnameVerification: true,
      ...clientCertificate,
    });
    cleanup.defer(() => conn.close());
    await conn.handshake();
  };
  try {
    await Promise.all([connect(), accepted.promise]);
  } catch (error) {
    throw new TlsError(
      `${section}.tls_cert`,
      `the certificate in ${cert} would not be accepted by a client that trusts ${ca} (${messageOf(error)}); ` +
        "issue one anew, with a key and a signature that TLS 1.2 takes",
      { cause: error },
    );
  } finally {
    clearTimeout(timer);
    server.close();
  }
}
