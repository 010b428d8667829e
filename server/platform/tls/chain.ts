/**
 * Builds the certification path from a node's certificate to its root CA. The certificate is accepted only while every
 * certificate on that path is valid.
 *
 * @module
 */
import type { X509Certificate } from "node:crypto";
import { parseCertificates, type TlsMaterial } from "./files.ts";

/** Real chains have two or three certificates. */
const MAX_CHAIN_LENGTH = 10;

/** A certificate of a chain, and the file that it came from. */
export interface PathEntry {
  readonly file: "cert" | "ca";
  readonly certificate: X509Certificate;
}

type Certificates = Pick<TlsMaterial, "cert" | "ca">;

/** Follows the issuers from the first certificate, as far as the files have them. Unused CAs are left out. */
export function certificationPath(material: Certificates): PathEntry[] {
  const entriesOf = (file: PathEntry["file"]): PathEntry[] =>
    parseCertificates(material[file] ?? "").map((certificate) => ({ file, certificate }));
  const [leaf, ...intermediates] = entriesOf("cert");

  // While a CA is renewed with the same key, the file has both certificates. Prefer the one that expires last.
  const authorities = entriesOf("ca").sort((a, b) => expiryOf(b) - expiryOf(a));
  const path: PathEntry[] = [];
  let next = leaf;
  while (next && path.length < MAX_CHAIN_LENGTH) {
    path.push(next);
    const { certificate, file } = next;
    // Trusted CAs take precedence over intermediates, and a path that has reached the CA file stays in it.
    const issuers = file === "ca" ? authorities : [...authorities, ...intermediates];
    next = issuers.find((entry) => isIssuedBy(certificate, entry.certificate));
    // A root is its own issuer.
    if (next && path.includes(next)) break;
  }
  return path;
}

function isIssuedBy(certificate: X509Certificate, issuer: X509Certificate): boolean {
  return certificate.checkIssued(issuer) && certificate.verify(issuer.publicKey);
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

/** When the last CA of a file expires. No peer can be verified after that. */
export function lastExpiryMs(ca: string): number {
  const expiries = parseCertificates(ca).map((certificate) => expiryOf({ certificate }));
  return expiries.length > 0 ? Math.max(...expiries) : Infinity;
}

function expiryOf({ certificate }: Pick<PathEntry, "certificate">): number {
  return Date.parse(certificate.validTo);
}
