import { Buffer } from "node:buffer";
import {
  createHash,
  createPrivateKey,
  createPublicKey,
  ECDH,
  generateKeyPairSync,
  type KeyObject,
  randomBytes,
  sign,
  X509Certificate,
} from "node:crypto";
import { ipBytes } from "../../base/mod.ts";
import { der, DER_TAG as TAG, derElement, derTime } from "./der.ts";

/** The cluster's certificate authority. */
export interface ClusterAuthority {
  readonly certificate: X509Certificate;
  /** The private key, PEM. */
  readonly key: string;
}

/** What a node's certificate certifies. */
export interface CertifiedNode {
  readonly name: string;
  /** Host names and IP addresses. */
  readonly hosts: readonly string[];
  /** The node's private key, PEM. */
  readonly key: string;
}

/** The curve of all keys: P-256, which every TLS library takes. */
export const KEY_CURVE = "prime256v1";
const POINT_BYTES = 65;
const SERIAL_BYTES = 16;
const SUBJECT_POSITION = 5;
const LIFETIME_MS = 3650 * 86_400_000;
/** A clock that is behind must not cut a member off. */
const VALID_FROM = new Date(0);
/** RFC 5280's date for "does not expire". */
const NO_EXPIRY = new Date("9999-12-31T23:59:59Z");

/** Object identifiers, encoded. */
const OID = {
  ecdsaWithSha256: "2a8648ce3d040302",
  commonName: "550403",
  subjectKeyId: "551d0e",
  keyUsage: "551d0f",
  subjectAltName: "551d11",
  basicConstraints: "551d13",
  authorityKeyId: "551d23",
  extendedKeyUsage: "551d25",
  serverAuth: "2b06010505070301",
  clientAuth: "2b06010505070302",
} as const;

const TRUE = der(TAG.boolean, Uint8Array.of(0xff));
const SIGNS_CERTIFICATES = der(TAG.bits, Uint8Array.of(1, 0x06));
const SIGNS_DATA = der(TAG.bits, Uint8Array.of(7, 0x80));
const VERSION_3 = der(TAG.version, der(TAG.integer, Uint8Array.of(2)));

function sequence(...parts: Uint8Array[]): Buffer {
  return der(TAG.sequence, ...parts);
}

function oid(name: keyof typeof OID): Buffer {
  return der(TAG.oid, Uint8Array.fromHex(OID[name]));
}

function extension(name: keyof typeof OID, value: Buffer): Buffer {
  const isCritical = name === "basicConstraints" || name === "keyUsage";
  return sequence(
    oid(name),
    ...isCritical ? [TRUE] : [],
    der(TAG.octets, value),
  );
}

function commonName(name: string): Buffer {
  return sequence(
    der(TAG.set, sequence(oid("commonName"), der(TAG.text, Buffer.from(name)))),
  );
}

function publicKeyOf(key: string): Buffer {
  return createPublicKey(key).export({ type: "spki", format: "der" });
}

function pointOf(key: string): Buffer {
  return publicKeyOf(key).subarray(-POINT_BYTES);
}

function keyIdOf(key: string): Buffer {
  return createHash("sha1").update(pointOf(key)).digest();
}

interface Party {
  readonly name: Buffer;
  readonly key: string;
}

function certify(
  issuer: Party,
  subject: Party,
  until: Date,
  extensions: Buffer[],
): X509Certificate {
  const algorithm = sequence(oid("ecdsaWithSha256"));
  const content = sequence(
    VERSION_3,
    // The first byte keeps the number positive.
    der(TAG.integer, Uint8Array.of(1), randomBytes(SERIAL_BYTES)),
    algorithm,
    issuer.name,
    sequence(derTime(VALID_FROM), derTime(until)),
    subject.name,
    publicKeyOf(subject.key),
    der(TAG.extensions, sequence(...extensions)),
  );
  const signature = sign("sha256", content, issuer.key);
  return new X509Certificate(
    sequence(content, algorithm, der(TAG.bits, Uint8Array.of(0), signature)),
  );
}

/** Generates a private key, as PEM. */
export function generateTlsKey(): string {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: KEY_CURVE });
  return privateKey.export({ type: "pkcs8", format: "pem" }).toString();
}

/** Generates a certificate authority with a name of its own. */
export function generateAuthority(): ClusterAuthority {
  const key = generateTlsKey();
  const id = keyIdOf(key);
  const self = { name: commonName(`pgraft CA ${id.toString("hex")}`), key };
  const certificate = certify(self, self, NO_EXPIRY, [
    extension("basicConstraints", sequence(TRUE)),
    extension("keyUsage", SIGNS_CERTIFICATES),
    extension("subjectKeyId", der(TAG.octets, id)),
  ]);
  return { certificate, key };
}

/** Issues a certificate that a node can show as a server and as a client. */
export function issueNodeCertificate(
  authority: ClusterAuthority,
  { name, hosts, key }: CertifiedNode,
  nowMs: number,
): X509Certificate {
  const issuer = {
    name: derElement(
      derElement(authority.certificate.raw, 0),
      SUBJECT_POSITION,
    ),
    key: authority.key,
  };
  const names = hosts.map((host) => {
    const ip = ipBytes(host);
    return ip ? der(TAG.ipAddress, ip) : der(TAG.dnsName, Buffer.from(host));
  });
  const until = new Date(nowMs + LIFETIME_MS);
  return certify(issuer, { name: commonName(name), key }, until, [
    extension("basicConstraints", sequence()),
    extension("keyUsage", SIGNS_DATA),
    extension(
      "extendedKeyUsage",
      sequence(oid("serverAuth"), oid("clientAuth")),
    ),
    extension("subjectAltName", sequence(...names)),
    extension("authorityKeyId", sequence(der(TAG.keyId, keyIdOf(issuer.key)))),
  ]);
}

/** Whether a certificate fits the authority and the node, and has half of its lifetime left. */
export function isCertificateCurrent(
  certificate: X509Certificate,
  authority: ClusterAuthority,
  { hosts, key }: CertifiedNode,
  nowMs: number,
): boolean {
  return Date.parse(certificate.validTo) - nowMs > LIFETIME_MS / 2 &&
    certificate.verify(authority.certificate.publicKey) &&
    certificate.checkPrivateKey(createPrivateKey(key)) &&
    hosts.every((host) =>
      ipBytes(host)
        ? certificate.checkIP(host)
        : certificate.checkHost(host, { subject: "never" })
    );
}

/** Returns the authority's public key in its shortest form, 33 bytes. */
export function authorityPin({ key }: ClusterAuthority): Uint8Array {
  return Buffer.from(
    ECDH.convertKey(
      pointOf(key),
      KEY_CURVE,
      undefined,
      undefined,
      "compressed",
    ),
  );
}

function pinnedKey(pin: Uint8Array): KeyObject {
  const point = Buffer.from(ECDH.convertKey(pin, KEY_CURVE));
  const middle = Math.ceil(POINT_BYTES / 2);
  const x = point.toString("base64url", 1, middle);
  const y = point.toString("base64url", middle);
  return createPublicKey({
    format: "jwk",
    key: { kty: "EC", crv: "P-256", x, y },
  });
}

/** Whether the pinned authority has signed a certificate, given as DER. */
export function isSignedByPin(
  certificate: Uint8Array,
  pin: Uint8Array,
): boolean {
  try {
    return new X509Certificate(certificate).verify(pinnedKey(pin));
  } catch {
    return false;
  }
}
