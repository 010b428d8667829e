import { createPrivateKey, type X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import {
  parseCertificates,
  TlsError,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";

/** The host by which others reach a node, and the setting that defines it. */
export interface TlsName {
  readonly host: string;
  readonly setting: string;
}

/** How a certificate is used. */
export interface CertificateUsage {
  readonly name: TlsName;
  /** Whether the node also presents it as a client certificate. */
  readonly isCaller: boolean;
}

/** DER-encoded object identifiers. Deno does not parse the extendedKeyUsage extension. */
const PURPOSES_EXTENSION = "0603551d25";
const SERVER_PURPOSE = "06082b06010505070301";
const CLIENT_PURPOSE = "06082b06010505070302";
/** Real chains have two or three certificates. */
const MAX_CHAIN = 10;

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
