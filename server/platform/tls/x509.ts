/**
 * The structure of an X.509 certificate (RFC 5280). `node:crypto` can neither create certificates nor read arbitrary
 * extensions, so this module does both on top of der.ts.
 *
 * ```text
 * Certificate    = TBSCertificate ("to be signed"), algorithm, signature
 * TBSCertificate = version, serial, algorithm, issuer, validity, subject, public key, extensions
 * ```
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createPublicKey, randomBytes, sign, X509Certificate } from "node:crypto";
import { present } from "../../../base/mod.ts";
import { der, DER_TAG, derElements, derTime, sequence } from "./der.ts";

const SERIAL_BYTES = 16;
/** The index of `subject` among the fields of a `TBSCertificate`. */
const SUBJECT_POSITION = 5;
/** Backdated, so that a clock that is behind does not cut a member off. */
const VALID_FROM = new Date(0);

/** Object identifiers, encoded. */
const OID = {
  ecdsaWithSha256: "2a8648ce3d040302",
  commonName: "550403",
  subjectKeyId: "551d0e",
  keyUsage: "551d0f",
  subjectAltName: "551d11",
  basicConstraints: "551d13",
  nameConstraints: "551d1e",
  authorityKeyId: "551d23",
  extendedKeyUsage: "551d25",
  serverAuth: "2b06010505070301",
  clientAuth: "2b06010505070302",
} as const;

export const TRUE = der(DER_TAG.boolean, Uint8Array.of(0xff));
const VERSION_3 = der(DER_TAG.version, der(DER_TAG.integer, Uint8Array.of(2)));

/** Encodes an object identifier. */
export function oid(name: keyof typeof OID): Buffer {
  return der(DER_TAG.oid, Uint8Array.fromHex(OID[name]));
}

/** Encodes an extension. Those that restrict the key are critical: a verifier must enforce them or reject it. */
export function extension(name: keyof typeof OID, value: Buffer): Buffer {
  const isCritical = name === "basicConstraints" || name === "nameConstraints" || name === "keyUsage";
  const content = der(DER_TAG.octets, value);
  return isCritical ? sequence(oid(name), TRUE, content) : sequence(oid(name), content);
}

/** Encodes the distinguished name `CN=name`. */
export function commonName(name: string): Buffer {
  return sequence(der(DER_TAG.set, sequence(oid("commonName"), der(DER_TAG.text, Buffer.from(name)))));
}

/** Encodes the public half of a PEM private key as a `SubjectPublicKeyInfo`. */
export function publicKeyOf(key: string): Buffer {
  return createPublicKey(key).export({ type: "spki", format: "der" });
}

/** The issuer or subject of a certificate: its encoded name and its private key. */
interface Party {
  readonly name: Buffer;
  readonly key: string;
}

/** Builds a certificate, and signs it with the issuer's key. */
export function signCertificate(issuer: Party, subject: Party, notAfter: Date, extensions: Buffer[]): X509Certificate {
  const algorithm = sequence(oid("ecdsaWithSha256"));
  const content = sequence(
    VERSION_3,
    // The leading byte keeps the serial number positive.
    der(DER_TAG.integer, Uint8Array.of(1), randomBytes(SERIAL_BYTES)),
    algorithm,
    issuer.name,
    sequence(derTime(VALID_FROM), derTime(notAfter)),
    subject.name,
    publicKeyOf(subject.key),
    der(DER_TAG.extensions, sequence(...extensions)),
  );
  const signature = sign("sha256", content, issuer.key);
  // The first byte of a bit string counts its unused bits.
  return new X509Certificate(sequence(content, algorithm, der(DER_TAG.bits, Uint8Array.of(0), signature)));
}

/** Returns the encoded fields of a certificate's `TBSCertificate`. */
function fieldsOf({ raw }: X509Certificate): Buffer[] {
  return derElements(derElements(raw)[0]);
}

/** The encoded value of a certificate's extension, if it has that. */
export function extensionOf(certificate: X509Certificate, name: keyof typeof OID): Buffer | undefined {
  const [extensions] = derElements(fieldsOf(certificate).find(([tag]) => tag === DER_TAG.extensions));
  // An extension is a sequence: its OID, an optional "critical" flag, and the value wrapped in an octet string.
  const match = derElements(extensions).map(derElements).find(([id]) => id?.equals(oid(name)));
  return derElements(match?.at(-1))[0];
}

/** Returns a certificate's subject as it is encoded. The certificates that it issues must repeat these bytes. */
export function encodedSubjectOf(certificate: X509Certificate): Buffer {
  return present(fieldsOf(certificate)[SUBJECT_POSITION], "a subject");
}
