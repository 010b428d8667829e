/**
 * The Ed25519 keys that identify members. A removed member still knows the cluster secret, so only a key of its own can
 * show that a peer is a current member.
 *
 * @module
 */
import { createPublicKey, generateKeyPairSync, sign, verify } from "node:crypto";
import type { Incarnation, Index, NodeId } from "../core/mod.ts";

/** The number of key pairs that a node keeps. It limits how many key rotations an offline peer may miss. */
export const MAX_KEY_PAIRS = 4;

/** A member's incarnation and key in the configuration. */
export interface ListedMember {
  readonly incarnation: Incarnation;
  /** Its public key. */
  readonly key: string;
}

/**
 * Per-member keys for authentication. With them, the secret only lets new nodes join. A member must sign with its
 * listed key, and an unlisted node cannot use streams, messages or downloads.
 */
export interface MemberKeys {
  /** Returns a node's entry, or null if it is not a member. */
  memberOf(id: NodeId): ListedMember | null;
  /** The index of the configuration that the entries come from. */
  index(): Index;
  /** The same index if that configuration lists this node, otherwise 0. */
  ownIndex(): Index;
  /** Whether that configuration is committed, so that its removals are final. */
  isCommitted(): boolean;
  /** Signs with every key pair that this node still has: a peer that was offline may know only an older one. */
  sign(data: Uint8Array): string;
  /** Called on contact with an unknown member or an unknown key. */
  onUnknownPeer(): void;
}

/** A member's key pair in its stored form. */
export interface KeyPair {
  /** The public key, in base64url. */
  readonly publicKey: string;
  /** PKCS #8, as PEM. */
  readonly privateKey: string;
}

/** Generates an Ed25519 key pair. */
export function createKeyPair(): KeyPair {
  const { publicKey, privateKey } = generateKeyPairSync("ed25519");
  const { x } = publicKey.export({ format: "jwk" });
  if (x === undefined) throw new Error("The public key is empty");
  const pem = privateKey.export({ format: "pem", type: "pkcs8" });
  return { publicKey: x, privateKey: pem.toString() };
}

/** Whether an untrusted value has the form of a public key: 32 bytes, which are 43 characters of base64url. */
export function isPublicKey(value: unknown): boolean {
  return typeof value === "string" && /^[\w-]{43}$/.test(value);
}

/** Returns the signatures of several key pairs in base64url, separated by commas. */
export function signWith(pairs: readonly KeyPair[], data: Uint8Array): string {
  return pairs.map(({ privateKey }) => sign(null, data, privateKey).toString("base64url")).join(",");
}

/** Whether an untrusted text of {@linkcode signWith} has a signature that is valid for a public key. */
export function isSignedBy(key: string, data: Uint8Array, signatures: string): boolean {
  try {
    const jwk = { kty: "OKP", crv: "Ed25519", x: key };
    const publicKey = createPublicKey({ key: jwk, format: "jwk" });
    // The limit bounds the work that an unauthenticated caller can cause.
    return signatures.split(",", MAX_KEY_PAIRS).some((text) =>
      verify(null, data, publicKey, Uint8Array.fromBase64(text, { alphabet: "base64url" }))
    );
  } catch {
    // The key and the signatures are untrusted input, and each parser throws its own kind of error. Fail closed.
    return false;
  }
}
