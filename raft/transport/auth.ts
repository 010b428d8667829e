import { Buffer } from "node:buffer";
import {
  createHmac,
  createPublicKey,
  generateKeyPairSync,
  hash,
  randomBytes,
  sign,
  timingSafeEqual,
  verify,
} from "node:crypto";
import type { Clock } from "../../base/mod.ts";
import type { Incarnation, Index, NodeId } from "../core/mod.ts";

/** The number of key pairs that a node keeps. It limits how many key rotations an offline peer may miss. */
export const MAX_KEY_PAIRS = 4;

/** The fields of a request that its proof covers. */
export interface SignedRequest {
  readonly method: string;
  readonly path: string;
  readonly clusterId: string;
  readonly from: NodeId;
  readonly incarnation: Incarnation;
  readonly bootId: string;
  readonly to: NodeId;
  /** Chosen at random by the caller. The response's proof covers it. */
  readonly nonce: string;
  /** Issued by the server for this request. */
  readonly challenge: string;
  /** The version of the protocol that the sender has chosen. */
  readonly version: number;
  /** The index of the caller's latest configuration if that lists the caller, otherwise 0. */
  readonly configurationIndex: Index;
  readonly body: Uint8Array;
}

/** The fields of a response that its proof covers. */
export interface Responder {
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** A random id, new at every process start. */
  readonly bootId: string;
  /** The response body; null for a streamed one. */
  readonly content: Uint8Array | null;
}

/** The proof that authenticates a request or a response. */
export interface AuthProof {
  /** The HMAC under the cluster secret. */
  readonly mac: string;
  /** The signatures by the sender's keys; empty if it has none. */
  readonly signature: string;
}

/** The result of authenticating a caller. */
type PeerAuthResult =
  /** A member. */
  | "member"
  /** The caller knows the secret but is not a member. */
  | "newcomer"
  /** The caller is a former member. */
  | "removed"
  /** The caller may be a member that this node does not know yet. */
  | "unknown_member"
  /** The caller claims to be a member but lacks that member's key. */
  | "wrong_key"
  | "wrong_secret"
  | "stale_challenge"
  | "busy";

/**
 * The signed content of the response to a removed node. It includes the configuration index of the request, so an
 * attacker who alters that index cannot convince a member that it was removed.
 */
export function removedContent({ configurationIndex }: SignedRequest): Uint8Array {
  return encode(["removed", configurationIndex]);
}

interface AuthenticatorOptions {
  /** Returns the cluster secret. */
  readonly secret: () => Uint8Array;
  /** Null if members authenticate by the secret alone. */
  readonly keys: MemberKeys | null;
  readonly clock: Clock;
  readonly challengeMs: number;
  readonly maxUsedChallenges: number;
}

/**
 * Authenticates requests and responses by HMAC-SHA-256 with the cluster secret and, if members have keys, signatures. A
 * listed member is authenticated by its signature alone. The HMAC is needed only while no key is known yet: during
 * bootstrap and join. The sender cannot know whether it is listed, so it sends both.
 *
 * A request answers a challenge from the server, so the clocks need not be synchronized.
 */
export class Authenticator {
  readonly #options: AuthenticatorOptions;
  readonly #processKey = randomBytes(32);
  /** The used challenges, until they expire. Only an authenticated caller can use one. */
  readonly #expiryOfUsed = new Map<string, number>();

  constructor(options: AuthenticatorOptions) {
    this.#options = options;
  }

  /**
   * Issues a short-lived, single-use challenge. It carries its time and an HMAC under a key of this process. So issuing
   * needs no memory, and a flood cannot evict other callers' challenges.
   */
  challenge(): string {
    const nonce = randomBytes(16).toString("hex");
    const issued = String(Math.ceil(this.#options.clock.nowMs()));
    return `${nonce}.${issued}.${mac(this.#processKey, encode([nonce, issued]))}`;
  }

  signRequest(request: SignedRequest): AuthProof {
    return this.#prove(requestData(request));
  }

  signResponse(request: SignedRequest, responder: Responder): AuthProof {
    return this.#prove(responseData(request, responder));
  }

  /** Verifies a request's proof and consumes its challenge. */
  verifyRequest(request: SignedRequest, proof: AuthProof): PeerAuthResult {
    const verdict = this.#identify(request, proof);
    if (verdict === "unknown_member") this.#options.keys?.onUnknownPeer();
    if (verdict !== "member" && verdict !== "newcomer") return verdict;
    return this.#consume(request.challenge) ?? verdict;
  }

  verifyResponse(request: SignedRequest, responder: Responder, proof: AuthProof): boolean {
    const { secret, keys } = this.#options;
    const data = responseData(request, responder);
    const member = keys?.memberOf(responder.nodeId);
    if (!member) return equal(proof.mac, mac(secret(), data));
    const isOwn = member.incarnation === responder.incarnation && isSignedBy(member.key, data, proof.signature);
    if (!isOwn) keys?.onUnknownPeer();
    return isOwn;
  }

  #prove(data: Uint8Array): AuthProof {
    const { secret, keys } = this.#options;
    return { mac: mac(secret(), data), signature: keys?.sign(data) ?? "" };
  }

  #identify(request: SignedRequest, proof: AuthProof): PeerAuthResult {
    const { secret, keys } = this.#options;
    const member = keys?.memberOf(request.from);
    const data = requestData(request);
    // Former members know the secret too, so a member must sign.
    if (member?.incarnation === request.incarnation) {
      return isSignedBy(member.key, data, proof.signature) ? "member" : "wrong_key";
    }
    // A joining node does not know the members yet, so it checks them by the secret, like newcomers.
    const knowsMembers = keys !== null && keys.index() > 0;
    if (knowsMembers && request.configurationIndex > 0) {
      const isNewer = keys.index() >= request.configurationIndex;
      return isNewer && keys.isCommitted() ? "removed" : "unknown_member";
    }
    if (!equal(proof.mac, mac(secret(), data))) return "wrong_secret";
    return keys === null ? "member" : "newcomer";
  }

  /** Returns why a challenge can't be used, or null. */
  #consume(challenge: string): "stale_challenge" | "busy" | null {
    const { clock, challengeMs, maxUsedChallenges } = this.#options;
    const nowMs = clock.nowMs();
    const [nonce = "", issued = "", seal = ""] = challenge.split(".");
    const isFresh = equal(seal, mac(this.#processKey, encode([nonce, issued]))) &&
      nowMs - Number(issued) <= challengeMs;
    if (!isFresh) return "stale_challenge";
    for (const [used, expiresAtMs] of this.#expiryOfUsed) {
      if (expiresAtMs >= nowMs) break;
      this.#expiryOfUsed.delete(used);
    }
    if (this.#expiryOfUsed.has(challenge)) return "stale_challenge";
    if (this.#expiryOfUsed.size >= maxUsedChallenges) return "busy";
    this.#expiryOfUsed.set(challenge, nowMs + challengeMs);
    return null;
  }
}

function equal(given: string, expected: string): boolean {
  const a = Buffer.from(given);
  const b = Buffer.from(expected);
  return a.length === b.length && timingSafeEqual(a, b);
}

function mac(key: Uint8Array, data: Uint8Array): string {
  return createHmac("sha256", key).update(data).digest("hex");
}

/** JSON delimits the parts unambiguously. */
function encode(parts: readonly (string | number)[]): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(parts));
}

function requestData(request: SignedRequest): Uint8Array {
  return encode([
    "pgraft request",
    request.method,
    request.path,
    request.clusterId,
    request.from,
    request.incarnation,
    request.bootId,
    request.to,
    request.nonce,
    request.challenge,
    request.version,
    request.configurationIndex,
    hash("sha256", request.body),
  ]);
}

function responseData(request: SignedRequest, { nodeId, incarnation, bootId, content }: Responder): Uint8Array {
  return encode([
    "pgraft answer",
    nodeId,
    incarnation,
    bootId,
    hash("sha256", requestData(request)),
    content ? hash("sha256", content) : "",
  ]);
}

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
  if (x === undefined) throw new Error("The public key has no content");
  const pem = privateKey.export({ format: "pem", type: "pkcs8" });
  return { publicKey: x, privateKey: pem.toString() };
}

/** Whether an untrusted value has the form of a public key. */
export function isPublicKey(value: unknown): boolean {
  return typeof value === "string" && /^[\w-]{43}$/.test(value);
}

/** Returns the signatures of several key pairs as one text. */
export function signWith(pairs: readonly KeyPair[], data: Uint8Array): string {
  return pairs.map(({ privateKey }) => sign(null, data, privateKey).toString("base64url")).join(",");
}

/** Whether an untrusted text of {@linkcode signWith} has a signature that is valid for a public key. */
function isSignedBy(key: string, data: Uint8Array, signatures: string): boolean {
  try {
    const jwk = { kty: "OKP", crv: "Ed25519", x: key };
    const publicKey = createPublicKey({ key: jwk, format: "jwk" });
    return signatures.split(",", MAX_KEY_PAIRS).some((text) =>
      verify(null, data, publicKey, Uint8Array.fromBase64(text, { alphabet: "base64url" }))
    );
  } catch {
    // The key or a signature is malformed.
    return false;
  }
}
