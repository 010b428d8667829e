import { Buffer } from "node:buffer";
import {
  createHash,
  createHmac,
  createPublicKey,
  generateKeyPairSync,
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
  /** The {@linkcode WIRE_VERSION} of the request. */
  readonly version: number;
  /** The index of the caller's latest configuration if that lists the caller, otherwise 0. */
  readonly configurationIndex: Index;
  readonly body: Uint8Array;
}

/** The fields of a response that its proof covers. */
export interface Responder {
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  readonly bootId: string;
  /** The response body; absent for a stream's hello. */
  readonly content?: Uint8Array;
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
 *
 * @param claim The node's request.
 */
export function removedContent(
  { configurationIndex }: SignedRequest,
): Uint8Array {
  return encode(["removed", configurationIndex]);
}

/** Authenticates requests and responses between peers. */
export interface Authenticator {
  /** The index of this node's latest configuration if that lists this node, otherwise 0. */
  configurationIndex(): Index;
  /** Issues a short-lived, single-use challenge. */
  challenge(): string;
  /** Signs a request. */
  signRequest(signedRequest: SignedRequest): AuthProof;
  /** Verifies a request's proof and consumes its challenge. */
  verifyRequest(signedRequest: SignedRequest, proof: AuthProof): PeerAuthResult;
  /** Signs the response to an authenticated request. */
  signResponse(signedRequest: SignedRequest, responder: Responder): AuthProof;
  /**
   * Signs the response to an unauthenticated caller, with the keys only. An HMAC would let the caller test guesses of
   * the secret offline.
   */
  signWithKeysOnly(
    signedRequest: SignedRequest,
    responder: Responder,
  ): AuthProof;
  /** Verifies a response's proof. */
  verifyResponse(
    signedRequest: SignedRequest,
    responder: Responder,
    proof: AuthProof,
  ): boolean;
}

/** Options for {@linkcode createAuthenticator}. */
interface AuthenticatorOptions {
  /** Returns the cluster secret. */
  readonly secret: () => Uint8Array;
  /** Null if members authenticate by the secret alone. */
  readonly keys: MemberKeys | null;
  readonly clock: Clock;
  readonly challengeMs: number;
  readonly maxUsedChallenges: number;
}

function equal(given: string, expected: string): boolean {
  const a = Buffer.from(given);
  const b = Buffer.from(expected);
  return a.length === b.length && timingSafeEqual(a, b);
}

type Parts = readonly (string | number)[];

function mac(key: Uint8Array, parts: Parts): string {
  // JSON delimits the parts unambiguously.
  return createHmac("sha256", key).update(JSON.stringify(parts)).digest("hex");
}

function encode(parts: Parts): Uint8Array {
  return new TextEncoder().encode(JSON.stringify(parts));
}

function partsOf(signedRequest: SignedRequest): (string | number)[] {
  return [
    signedRequest.method,
    signedRequest.path,
    signedRequest.clusterId,
    signedRequest.from,
    signedRequest.incarnation,
    signedRequest.bootId,
    signedRequest.to,
    signedRequest.nonce,
    signedRequest.challenge,
    signedRequest.version,
    signedRequest.configurationIndex,
    createHash("sha256").update(signedRequest.body).digest("hex"),
  ];
}

function requestParts(signedRequest: SignedRequest): Parts {
  return ["pgraft request", ...partsOf(signedRequest)];
}

function responseParts(
  signedRequest: SignedRequest,
  responder: Responder,
): Parts {
  const { nodeId, incarnation, bootId, content } = responder;
  const said = content ? createHash("sha256").update(content) : null;
  const parts = [nodeId, incarnation, bootId, ...partsOf(signedRequest)];
  return ["pgraft answer", ...parts, said?.digest("hex") ?? ""];
}

/**
 * Creates the issuer of single-use challenges.
 *
 * A challenge carries its issue time and an HMAC under a per-process key. Issuing needs no memory, so a flood cannot
 * evict other callers' challenges. Only used challenges are stored, until they expire, and only an authenticated
 * caller can use one.
 */
function createChallenges(
  { clock, challengeMs, maxUsedChallenges }: AuthenticatorOptions,
): {
  issue(): string;
  use(challenge: string): "fresh" | "stale_challenge" | "busy";
} {
  const processKey = randomBytes(32);
  const expiryOfUsed = new Map<string, number>();

  function isFresh(challenge: string): boolean {
    const [nonce = "", issued = "", seal = ""] = challenge.split(".");
    if (!equal(seal, mac(processKey, [nonce, issued]))) return false;
    return clock.nowMs() - Number(issued) <= challengeMs;
  }

  function forgetExpired(): void {
    for (const [challenge, expiresAtMs] of expiryOfUsed) {
      if (expiresAtMs >= clock.nowMs()) return;
      expiryOfUsed.delete(challenge);
    }
  }

  function use(challenge: string): "fresh" | "stale_challenge" | "busy" {
    if (!isFresh(challenge)) return "stale_challenge";
    forgetExpired();
    if (expiryOfUsed.has(challenge)) return "stale_challenge";
    if (expiryOfUsed.size >= maxUsedChallenges) return "busy";
    expiryOfUsed.set(challenge, clock.nowMs() + challengeMs);
    return "fresh";
  }

  return {
    issue: () => {
      const nonce = randomBytes(16).toString("hex");
      const issued = String(Math.ceil(clock.nowMs()));
      return `${nonce}.${issued}.${mac(processKey, [nonce, issued])}`;
    },
    use,
  };
}

/**
 * Creates an authenticator that uses HMAC-SHA-256 with the cluster secret and, if members have keys, signatures.
 * A listed member is believed by its signature alone. The HMAC serves only where no key is known yet: in founding and
 * joining. The sender cannot know whether it is listed, so it sends both.
 *
 * A request answers a challenge from the server, so the clocks need not be synchronized.
 *
 * @param options The secret, the keys and the limits.
 * @returns The authenticator.
 */
export function createAuthenticator(
  options: AuthenticatorOptions,
): Authenticator {
  const { secret, keys } = options;
  const challenges = createChallenges(options);

  function prove(parts: Parts): AuthProof {
    const signature = keys?.sign(encode(parts)) ?? "";
    return { mac: mac(secret(), parts), signature };
  }

  return {
    configurationIndex: () => keys?.ownIndex() ?? 0,
    challenge: challenges.issue,
    signRequest: (signedRequest) => prove(requestParts(signedRequest)),
    verifyRequest: (signedRequest, proof) => {
      const verdict = identifyPeer(options, signedRequest, proof);
      if (verdict === "unknown_member") keys?.onUnknownPeer();
      if (verdict !== "member" && verdict !== "newcomer") return verdict;
      const used = challenges.use(signedRequest.challenge);
      return used === "fresh" ? verdict : used;
    },
    signResponse: (signedRequest, responder) =>
      prove(responseParts(signedRequest, responder)),
    signWithKeysOnly: (signedRequest, responder) => {
      const signature =
        keys?.sign(encode(responseParts(signedRequest, responder))) ?? "";
      return { mac: "", signature };
    },
    verifyResponse: (signedRequest, responder, proof) => {
      const parts = responseParts(signedRequest, responder);
      const member = keys?.memberOf(responder.nodeId) ?? null;
      if (member === null) return hasValidMac(secret(), proof, parts);
      const isOwn = member.incarnation === responder.incarnation &&
        isSignedBy(member.key, encode(parts), proof.signature);
      if (!isOwn) keys?.onUnknownPeer();
      return isOwn;
    },
  };
}

function identifyPeer(
  { secret, keys }: AuthenticatorOptions,
  signedRequest: SignedRequest,
  proof: AuthProof,
): PeerAuthResult {
  const member = keys?.memberOf(signedRequest.from) ?? null;
  const parts = requestParts(signedRequest);
  // Former members know the secret too, so a member must sign.
  if (member?.incarnation === signedRequest.incarnation) {
    const isOwn = isSignedBy(member.key, encode(parts), proof.signature);
    return isOwn ? "member" : "wrong_key";
  }
  // A joining node does not know the members yet, so it checks them by the secret, like newcomers.
  const knowsMembers = keys !== null && keys.index() > 0;
  if (knowsMembers && signedRequest.configurationIndex > 0) {
    const isNewer = keys.index() >= signedRequest.configurationIndex;
    return isNewer && keys.isCommitted() ? "removed" : "unknown_member";
  }
  if (!hasValidMac(secret(), proof, parts)) return "wrong_secret";
  return keys === null ? "member" : "newcomer";
}

function hasValidMac(
  secret: Uint8Array,
  proof: AuthProof,
  parts: Parts,
): boolean {
  return equal(proof.mac, mac(secret, parts));
}

/** A member's incarnation and key in the configuration. */
export interface ListedMember {
  readonly incarnation: Incarnation;
  /** Its public key. */
  readonly key: string;
}

/**
 * Per-member keys for authentication. With them, the secret only lets new nodes join. A member must
 * sign with its listed key, and an unlisted node cannot use streams, messages or downloads.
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

/**
 * Signs with several key pairs.
 *
 * @param pairs The pairs.
 * @param data The data to sign.
 * @returns The signatures as one text.
 */
export function signWith(pairs: readonly KeyPair[], data: Uint8Array): string {
  return pairs
    .map(({ privateKey }) => sign(null, data, privateKey).toString("base64url"))
    .join(",");
}

/**
 * Whether one of the signatures is valid for a key.
 *
 * @param key The public key.
 * @param data The signed data.
 * @param signatures Untrusted text in the format of {@linkcode signWith}.
 */
function isSignedBy(
  key: string,
  data: Uint8Array,
  signatures: string,
): boolean {
  try {
    const jwk = { kty: "OKP", crv: "Ed25519", x: key };
    const publicKey = createPublicKey({ key: jwk, format: "jwk" });
    return signatures.split(",", MAX_KEY_PAIRS).some((text) =>
      verify(null, data, publicKey, fromBase64(text))
    );
  } catch {
    // The key or a signature is malformed.
    return false;
  }
}

function fromBase64(text: string): Uint8Array {
  return Uint8Array.fromBase64(text, { alphabet: "base64url" });
}
