/**
 * Join tokens, which admit one node each without revealing the cluster secret in advance.
 *
 * The text is `pgraft_join_BYTES@HOST:PORT`, where the bytes are the ID, the key and the pin in base64url. The key is
 * derived from the cluster secret, so rotating that revokes all tokens.
 *
 * ```text
 * | ID: expiry (6 bytes), random (8) | key (16) | pin: SHA-256 of the member's public key (32) |
 * ```
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createCipheriv, createDecipheriv, createHash, createHmac, randomBytes, X509Certificate } from "node:crypto";
import { formatHostPort, type HostPort, parseHostPort } from "../../../base/mod.ts";

const EXPIRY_BYTES = 6;
const ID_BYTES = 14;
const KEY_BYTES = 16;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const CIPHER = "aes-128-gcm";
/** The 62 bytes of a token take 83 characters in base64url. */
const TOKEN_TEXT = /^pgraft_join_([\w-]{83})@(\S+)$/;

/** Admits one node. Any member can check it with the cluster secret, so only its use is stored. */
export interface JoinToken {
  /** The public part, in hex: the expiry, then random bytes. */
  readonly id: string;
  /** Encrypts the request and the response. It is never sent. */
  readonly key: Uint8Array;
  /** The digest of the public key of the member's API certificate, whoever issued it. */
  readonly pin: Uint8Array;
  /** The API of a member. */
  readonly address: HostPort;
}

/** Derives the key of a token. It depends on the ID, so nobody can change the expiry. */
export function joinTokenKey(secret: string, id: string): Uint8Array {
  return createHmac("sha256", secret).update(`pgraft join token ${id}`).digest().subarray(0, KEY_BYTES);
}

/** Reads the expiry from a token's ID. */
export function joinTokenExpiryMs(id: string): number {
  return Buffer.from(id, "hex").readUIntBE(0, EXPIRY_BYTES);
}

/** Computes the pin of a certificate, given as DER. */
export function pinOf(certificate: Uint8Array): Buffer {
  const { publicKey } = new X509Certificate(certificate);
  return createHash("sha256").update(publicKey.export({ type: "spki", format: "der" })).digest();
}

/** Creates the text of a token. */
export function createJoinToken(
  { secret, pin, address, expiresAtMs }: {
    readonly secret: string;
    readonly pin: Uint8Array;
    readonly address: HostPort;
    readonly expiresAtMs: number;
  },
): string {
  const id = randomBytes(ID_BYTES);
  id.writeUIntBE(expiresAtMs, 0, EXPIRY_BYTES);
  const key = joinTokenKey(secret, id.toString("hex"));
  const bytes = Buffer.concat([id, key, pin]);
  return `pgraft_join_${bytes.toString("base64url")}@${formatHostPort(address)}`;
}

/** Parses the text of a token. The error does not quote the text, which may contain a valid key. */
export function parseJoinToken(text: string): JoinToken {
  // Text that does not match yields an empty address, which is rejected below.
  const [, encoded = "", hostPort = ""] = TOKEN_TEXT.exec(text) ?? [];
  const address = parseHostPort(hostPort);
  if (address === null) {
    throw new Error(
      "Invalid join token. Copy the complete token (pgraft_join_…@HOST:PORT) from the output of pgraft ctl token join",
    );
  }

  const bytes = Buffer.from(encoded, "base64url");
  return {
    id: bytes.toString("hex", 0, ID_BYTES),
    key: bytes.subarray(ID_BYTES, ID_BYTES + KEY_BYTES),
    pin: bytes.subarray(ID_BYTES + KEY_BYTES),
    address,
  };
}

/** Encrypts and authenticates a message. TLS does not prove that the other end knows the token. */
export function encryptJoinMessage(key: Uint8Array, message: object): string {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, key, nonce);
  const data = [cipher.update(JSON.stringify(message), "utf8"), cipher.final()];
  return Buffer.concat([nonce, ...data, cipher.getAuthTag()]).toString("base64url");
}

/** Decrypts a message; null if it was changed or has another key. */
export function decryptJoinMessage(key: Uint8Array, text: string): unknown {
  const bytes = Buffer.from(text, "base64url");
  if (bytes.length <= NONCE_BYTES + TAG_BYTES) return null;
  try {
    const cipher = createDecipheriv(CIPHER, key, bytes.subarray(0, NONCE_BYTES));
    cipher.setAuthTag(bytes.subarray(-TAG_BYTES));
    const data = cipher.update(bytes.subarray(NONCE_BYTES, -TAG_BYTES));
    return JSON.parse(Buffer.concat([data, cipher.final()]).toString());
  } catch {
    // The input is untrusted, and `node:crypto` reports a wrong tag as a plain `Error`. All failures mean the same.
    return null;
  }
}
