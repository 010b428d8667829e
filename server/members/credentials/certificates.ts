/**
 * Creates the cluster's certificate authority (CA) and the nodes' X.509 certificates (RFC 5280). It does no I/O.
 *
 * The CA's key is derived from the cluster secret, so every node that knows the secret can issue its own certificate,
 * and the nodes trust each other without exchanging files.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import {
  createECDH,
  createHash,
  createPrivateKey,
  createPublicKey,
  generateKeyPairSync,
  randomBytes,
  scryptSync,
  sign,
  X509Certificate,
} from "node:crypto";
import { ipBytes, present } from "../../../base/mod.ts";
import { isInNetwork, netmaskOf } from "../../../pg/protocol/mod.ts";
import { der, DER_TAG, derContent, derElements, derTime, sequence } from "./der.ts";

/** The curve of all keys: P-256, which every TLS library supports. */
export const KEY_CURVE = "prime256v1";
const POINT_BYTES = 65;
const SCALAR_BYTES = 32;
const SERIAL_BYTES = 16;
/** The index of `subject` among the fields of a `TBSCertificate`. */
const SUBJECT_POSITION = 5;
const LIFETIME_MS = 3650 * 86_400_000;
/** Backdated, so that a clock that is behind does not cut a member off. */
const VALID_FROM = new Date(0);
/** RFC 5280's date for "does not expire". */
const NO_EXPIRY = new Date("9999-12-31T23:59:59Z");
/** The suffix of a rotated secret, which carries the CA's private key. */
const EMBEDDED_CA_KEY = /\.ca\.([0-9a-f]{64})$/;

/** The cluster's certificate authority. */
export interface ClusterCa {
  readonly certificate: X509Certificate;
  /** The private key, PEM. */
  readonly key: string;
}

/** What a node's certificate certifies. */
interface CertifiedNode {
  readonly name: string;
  /** Host names and IP addresses. */
  readonly hosts: readonly string[];
  /** The node's private key, PEM. */
  readonly key: string;
}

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

const TRUE = der(DER_TAG.boolean, Uint8Array.of(0xff));
/** The key usages keyCertSign and cRLSign. The first byte of a bit string counts its unused bits. */
const SIGNS_CERTIFICATES = der(DER_TAG.bits, Uint8Array.of(1, 0x06));
/** The key usage digitalSignature. */
const SIGNS_DATA = der(DER_TAG.bits, Uint8Array.of(7, 0x80));
/** Forbids intermediate CAs. */
const PATH_LENGTH_ZERO = der(DER_TAG.integer, Uint8Array.of(0));
const VERSION_3 = der(DER_TAG.version, der(DER_TAG.integer, Uint8Array.of(2)));

function oid(name: keyof typeof OID): Buffer {
  return der(DER_TAG.oid, Uint8Array.fromHex(OID[name]));
}

function extension(name: keyof typeof OID, value: Buffer): Buffer {
  const isCritical = name.endsWith("Constraints") || name === "keyUsage";
  const content = der(DER_TAG.octets, value);
  return isCritical ? sequence(oid(name), TRUE, content) : sequence(oid(name), content);
}

function commonName(name: string): Buffer {
  return sequence(der(DER_TAG.set, sequence(oid("commonName"), der(DER_TAG.text, Buffer.from(name)))));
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

/** The issuer or subject of a certificate: its encoded name and its private key. */
interface Party {
  readonly name: Buffer;
  readonly key: string;
}

/** Builds a certificate, and signs it with the issuer's key. */
function signCertificate(issuer: Party, subject: Party, notAfter: Date, extensions: Buffer[]): X509Certificate {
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
  return new X509Certificate(sequence(content, algorithm, der(DER_TAG.bits, Uint8Array.of(0), signature)));
}

/** Generates a private key, as PEM. */
export function generateTlsKey(): string {
  const { privateKey } = generateKeyPairSync("ec", { namedCurve: KEY_CURVE });
  return privateKey.export({ type: "pkcs8", format: "pem" }).toString();
}

function caNameOf(key: string): string {
  return `pgraft CA ${keyIdOf(key).toString("hex")}`;
}

/** Encodes a domain, an IP address, or a network such as `10.0.0.0/24`. */
function subtree(constraint: string): Buffer {
  const [host = "", length] = constraint.split("/");
  const ip = ipBytes(host);
  if (!ip) return sequence(der(DER_TAG.dnsName, Buffer.from(host)));
  const mask = netmaskOf(ip.length, Number(length ?? 8 * ip.length));
  const network = ip.map((byte, index) => byte & (mask[index] ?? 0));
  return sequence(der(DER_TAG.ipAddress, network, mask));
}

/**
 * Creates a CA. All CAs with the same key accept each other's certificates.
 *
 * @param key Its private key, PEM.
 * @param constraints The domains and networks that it may sign for. Without a domain it may sign for any name, and
 * without a network for any address.
 */
export function generateCa(
  key: string = generateTlsKey(),
  constraints: readonly string[] = [],
): ClusterCa {
  const self = { name: commonName(caNameOf(key)), key };
  const extensions = [
    extension("basicConstraints", sequence(TRUE, PATH_LENGTH_ZERO)),
    extension("keyUsage", SIGNS_CERTIFICATES),
    extension("subjectKeyId", der(DER_TAG.octets, keyIdOf(key))),
  ];
  if (constraints.length > 0) {
    const permitted = der(DER_TAG.permitted, ...constraints.map(subtree));
    extensions.push(extension("nameConstraints", sequence(permitted)));
  }
  return { certificate: signCertificate(self, self, NO_EXPIRY, extensions), key };
}

/** Derives the CA's private key from the cluster's secret, as PEM. */
export function deriveCaKey(secret: string): string {
  const embedded = EMBEDDED_CA_KEY.exec(secret)?.[1];
  // Anybody who sees a certificate can test guesses of the secret, so each guess must be slow.
  const scalar = embedded === undefined
    ? scryptSync(secret, "pgraft authority", SCALAR_BYTES)
    : Buffer.from(embedded, "hex");

  // A private key can be imported only with its public point, which is a format byte followed by x and y.
  const curve = createECDH(KEY_CURVE);
  curve.setPrivateKey(scalar);
  const point = curve.getPublicKey();
  const x = point.toString("base64url", 1, 1 + SCALAR_BYTES);
  const y = point.toString("base64url", 1 + SCALAR_BYTES);
  const d = scalar.toString("base64url");
  const key = createPrivateKey({ format: "jwk", key: { kty: "EC", crv: "P-256", x, y, d } });
  return key.export({ type: "pkcs8", format: "pem" }).toString();
}

/**
 * Appends the CA's key to a new secret, so that the CA can still be derived from it. An operator's own CA is never
 * derived, so the secret is then returned unchanged.
 */
export function secretWithCaKey(secret: string, { certificate, key }: ClusterCa): string {
  if (certificate.subject !== `CN=${caNameOf(key)}`) return secret;
  const { d = "" } = createPrivateKey(key).export({ format: "jwk" });
  return `${secret}.ca.${Buffer.from(d, "base64url").toString("hex")}`;
}

/** Returns the encoded fields of a certificate's `TBSCertificate`. */
function fieldsOf({ raw }: X509Certificate): Buffer[] {
  return derElements(derElements(raw)[0]);
}

/** The encoded value of a certificate's extension, if it has that. */
function extensionOf(certificate: X509Certificate, name: Parameters<typeof oid>[0]): Buffer | undefined {
  const [extensions] = derElements(fieldsOf(certificate).find(([tag]) => tag === DER_TAG.extensions));
  const match = derElements(extensions).map(derElements).find(([id]) => id?.equals(oid(name)));
  return derElements(match?.at(-1))[0];
}

/** Returns a CA's encoded name constraints: the domains and networks that it may sign for. */
function nameConstraintsOf(certificate: X509Certificate): Buffer[] {
  const permitted = derElements(extensionOf(certificate, "nameConstraints")).find(([tag]) => tag === DER_TAG.permitted);
  return derElements(permitted).flatMap((entry) => derElements(entry).slice(0, 1));
}

/** Whether a host satisfies a name constraint: a domain, or an address followed by its netmask. */
function isWithin(host: string, constraint: Buffer): boolean {
  const ip = ipBytes(host);
  if (!ip) return `.${host}`.endsWith(`.${constraint.toString().replace(/^\./, "")}`);
  const half = constraint.length / 2;
  return isInNetwork(ip, constraint.subarray(0, half), constraint.subarray(half));
}

/** Describes a host that the CA's name constraints exclude; null if there is none. */
export function checkNameConstraints({ certificate }: ClusterCa, hosts: readonly string[]): string | null {
  const allConstraints = nameConstraintsOf(certificate);
  const excluded = hosts.find((host) => {
    const kind = ipBytes(host) ? DER_TAG.ipAddress : DER_TAG.dnsName;
    const constraints = allConstraints.filter(([tag]) => tag === kind).map(derContent);
    return constraints.length > 0 && !constraints.some((constraint) => isWithin(host, constraint));
  });
  if (excluded === undefined) return null;
  return `The cluster's certificate authority may not sign for ${excluded}: ` +
    'stay within the networks and domains that its first node was given, or see "Certificates" in docs/start/init.md';
}

/** Issues a certificate that is valid for both server and client authentication. */
export function issueNodeCertificate(
  ca: ClusterCa,
  { name, hosts, key }: CertifiedNode,
  nowMs: number,
): X509Certificate {
  const issuer = { name: present(fieldsOf(ca.certificate)[SUBJECT_POSITION], "a subject"), key: ca.key };
  const names = hosts.map((host) => {
    const ip = ipBytes(host);
    return ip ? der(DER_TAG.ipAddress, ip) : der(DER_TAG.dnsName, Buffer.from(host));
  });

  // Tools derive this in different ways, and a verifier compares it with the CA's own.
  const keyId = extensionOf(ca.certificate, "subjectKeyId");
  const notAfter = new Date(nowMs + LIFETIME_MS);
  return signCertificate(issuer, { name: commonName(name), key }, notAfter, [
    extension("basicConstraints", sequence()),
    extension("keyUsage", SIGNS_DATA),
    extension("extendedKeyUsage", sequence(oid("serverAuth"), oid("clientAuth"))),
    extension("subjectAltName", sequence(...names)),
    extension("authorityKeyId", sequence(der(DER_TAG.keyId, keyId ? derContent(keyId) : keyIdOf(issuer.key)))),
  ]);
}

/** Whether a certificate matches the CA and the node, and has half of its lifetime left. */
export function isCertificateCurrent(
  certificate: X509Certificate,
  ca: ClusterCa,
  { hosts, key }: CertifiedNode,
  nowMs: number,
): boolean {
  const remainingMs = Date.parse(certificate.validTo) - nowMs;
  const isFresh = remainingMs > LIFETIME_MS / 2;
  if (!isFresh || !certificate.verify(ca.certificate.publicKey)) return false;
  if (!certificate.checkPrivateKey(createPrivateKey(key))) return false;
  return hosts.every((host) =>
    ipBytes(host) ? certificate.checkIP(host) : certificate.checkHost(host, { subject: "never" })
  );
}
