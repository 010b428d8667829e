/**
 * Verifies a node's own certificate as its peers and clients will: key, chain, name, purpose and dates. A failed
 * handshake says little about its cause, so the node reports these problems itself, with their remedies.
 *
 * @module
 */
import { createPrivateKey, type X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { present } from "../../../base/mod.ts";
import { certificationPath, type PathEntry } from "./chain.ts";
import { type ConfiguredTlsFiles, leafCertificate, parseCertificates, TlsError, type TlsMaterial } from "./files.ts";
import { testHandshake } from "./loopback_handshake.ts";

/**
 * The object identifiers of extendedKeyUsage, serverAuth and clientAuth, as DER in hex. Deno does not parse that
 * extension, so the raw certificate is searched for them.
 */
const PURPOSES_EXTENSION = "0603551d25";
const SERVER_PURPOSE = "06082b06010505070301";
const CLIENT_PURPOSE = "06082b06010505070302";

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
  files: ConfiguredTlsFiles,
  material: TlsMaterial,
  { name, isClientCertificate }: CertificateUsage,
): Promise<void> {
  const leaf = leafCertificate(material.cert);
  if (!leaf.checkPrivateKey(createPrivateKey(material.key))) {
    const { section, cert, key } = files;
    throw new TlsError(
      `${section}.tls_key`,
      `the key in ${key} does not match the first certificate in ${cert}; specify a matching key and certificate`,
    );
  }

  const path = certificationPath(material);
  // Without a CA file, clients use their system's CAs, against which this node cannot check.
  if (material.ca !== null) checkChain(files, path, parseCertificates(material.ca));
  checkCertificateName(files, leaf, name);
  checkPurpose(files, leaf, isClientCertificate);

  // A node starts despite a `ValidityError`, so check the dates late, or they would hide a fatal error above.
  for (const entry of path) checkDates(files, entry);
  // Skip the handshake for PostgreSQL's certificate, where it could fail needlessly: its clients use OpenSSL, which
  // unlike Deno accepts a self-signed certificate as its own CA.
  if (material.ca !== null && files.section !== "postgresql") {
    await testHandshake(files, material, material.ca, { isClientCertificate });
  }
}

/** Formats a certificate's subject on one line. */
export function subjectOf({ subject }: X509Certificate): string {
  return subject.replaceAll("\n", ", ") || "no subject";
}

function formatUtc(date: Date): string {
  return `${date.toISOString().slice(0, 16).replace("T", " ")} UTC`;
}

function checkDates(files: ConfiguredTlsFiles, { file, certificate }: PathEntry): void {
  const now = new Date();
  const setting = `${files.section}.tls_${file}`;
  const description = `the certificate of ${subjectOf(certificate)} in ${files[file]}`;
  const notAfter = new Date(certificate.validTo);
  if (notAfter <= now) {
    throw new ValidityError(
      setting,
      `${description} expired on ${formatUtc(notAfter)}; renew the certificate`,
    );
  }

  const notBefore = new Date(certificate.validFrom);
  if (notBefore <= now) return;
  throw new ValidityError(
    setting,
    `${description} is not valid before ${formatUtc(notBefore)}; check the system clock, or reissue the certificate`,
  );
}

/** Checks that the certification path ends at a trusted CA. */
function checkChain(
  { section, cert, ca }: ConfiguredTlsFiles,
  path: readonly PathEntry[],
  authorities: readonly X509Certificate[],
): void {
  const end = present(path.at(-1), "a certificate");
  const last = end.certificate;
  const endsInCaFile = end.file === "ca";
  // PostgreSQL and the router use OpenSSL, which trusts an intermediate CA only through its root.
  const lacksRoot = section === "postgresql" && last.issuer !== last.subject;
  if (endsInCaFile && !lacksRoot) return;

  const issuer = last.issuer.replaceAll("\n", ", ");
  const trusted = authorities.map(subjectOf).join(" and ");
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate of ${subjectOf(last)} in ${cert} is not trusted: its issuer ${issuer} is not in ${ca}, ` +
      `which contains ${trusted}; use a certificate signed by a trusted CA, or add the missing CA certificate to either file`,
  );
}

/** Throws a {@linkcode TlsError} unless a certificate names the host by which others reach this node. */
export function checkCertificateName(
  { section, cert }: Pick<ConfiguredTlsFiles, "section" | "cert">,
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
    `the certificate in ${cert} ${description}, but this node's advertised address is ${host} (${setting}); ` +
      `issue one for ${kind}:${host}, or correct ${setting}`,
  );
}

/** Checks the extended key usage. A certificate without that extension is valid for all purposes. */
function checkPurpose(
  { section, cert }: ConfiguredTlsFiles,
  leaf: X509Certificate,
  isClientCertificate: boolean,
): void {
  const bytes = leaf.raw.toString("hex");
  if (!bytes.includes(PURPOSES_EXTENSION)) return;

  const missing: string[] = [];
  if (!bytes.includes(SERVER_PURPOSE)) missing.push("serverAuth");
  if (isClientCertificate && !bytes.includes(CLIENT_PURPOSE)) missing.push("clientAuth");
  if (missing.length === 0) return;
  throw new TlsError(
    `${section}.tls_cert`,
    `the certificate in ${cert} is not valid for ${missing.join(" and ")}; ` +
      "issue one whose extendedKeyUsage allows this usage, or one without that extension",
  );
}
