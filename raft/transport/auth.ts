/**
 * Mutual authentication of peers, by challenge and response.
 *
 * The caller signs its request together with a single-use challenge from the server. The server signs its response
 * together with the request, which includes the caller's nonce. So neither can be replayed.
 *
 * A member is "listed" if it is in this node's Raft configuration. Its incarnation identifies its data directory, so a
 * node that returns with a new disk is not the listed member, even under the same ID.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHmac, hash, randomBytes, timingSafeEqual } from "node:crypto";
import type { Clock } from "../../base/mod.ts";
import type { Incarnation, Index, NodeId } from "../core/mod.ts";
import { isSignedBy, type MemberKeys } from "./member_keys.ts";

/** The fields of a request that are signed. */
export interface SignedRequest {
  readonly method: string;
  readonly path: string;
  readonly clusterId: string;
  readonly from: NodeId;
  readonly incarnation: Incarnation;
  readonly bootId: string;
  readonly to: NodeId;
  /** Chosen at random by the caller, so that an old response cannot be replayed. */
  readonly nonce: string;
  /** Issued by the server for this request. */
  readonly challenge: string;
  /** The version of the protocol that the sender has chosen. */
  readonly version: number;
  /** The index of the caller's latest configuration if that lists the caller, otherwise 0. */
  readonly configurationIndex: Index;
  readonly body: Uint8Array;
}

/** The fields of a response that are signed. */
export interface Responder {
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** A random id, new at every process start. */
  readonly bootId: string;
  /** The response body; null for a streamed one. */
  readonly content: Uint8Array | null;
}

/** The authentication tags of a request or a response. */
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
  /** Too many challenges have been used recently. */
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
    return this.#sign(requestData(request));
  }

  signResponse(request: SignedRequest, responder: Responder): AuthProof {
    return this.#sign(responseData(request, responder));
  }

  /** Authenticates a request, and consumes its challenge. */
  verifyRequest(request: SignedRequest, proof: AuthProof): PeerAuthResult {
    const verdict = this.#identify(request, proof);
    if (verdict === "unknown_member") this.#options.keys?.onUnknownPeer();
    if (verdict !== "member" && verdict !== "newcomer") return verdict;
    // Consume the challenge only now, so that unauthenticated callers cannot fill the table of used ones.
    const outcome = this.#consume(request.challenge);
    return outcome === "consumed" ? verdict : outcome;
  }

  /** Authenticates a response: by signature if the responder is a listed member, and otherwise by the secret. */
  verifyResponse(request: SignedRequest, responder: Responder, proof: AuthProof): boolean {
    const { secret, keys } = this.#options;
    const data = responseData(request, responder);
    const member = keys?.memberOf(responder.nodeId);
    if (!member) return constantTimeEqual(proof.mac, mac(secret(), data));
    const isAuthentic = member.incarnation === responder.incarnation && isSignedBy(member.key, data, proof.signature);
    if (!isAuthentic) keys?.onUnknownPeer();
    return isAuthentic;
  }

  #sign(data: Uint8Array): AuthProof {
    const { secret, keys } = this.#options;
    return { mac: mac(secret(), data), signature: keys?.sign(data) ?? "" };
  }

  /** Classifies the caller. The secret is checked last, so that it can never substitute for a listed key. */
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
    const claimsMembership = request.configurationIndex > 0;
    if (knowsMembers && claimsMembership) {
      // The caller claims membership, but is not listed here. It was removed only if this node's configuration is
      // committed and at least as new. Otherwise this node may be the one that is behind.
      const isUpToDate = keys.index() >= request.configurationIndex;
      return isUpToDate && keys.isCommitted() ? "removed" : "unknown_member";
    }
    if (!constantTimeEqual(proof.mac, mac(secret(), data))) return "wrong_secret";
    return keys === null ? "member" : "newcomer";
  }

  /** Marks a challenge as used, or returns why it cannot be used. */
  #consume(challenge: string): "consumed" | "stale_challenge" | "busy" {
    const { clock, challengeMs, maxUsedChallenges } = this.#options;
    const nowMs = clock.nowMs();
    const [nonce = "", issued = "", tag = ""] = challenge.split(".");
    const isIssuedHere = constantTimeEqual(tag, mac(this.#processKey, encode([nonce, issued])));
    const isFresh = nowMs - Number(issued) <= challengeMs;
    if (!isIssuedHere || !isFresh) return "stale_challenge";

    // The map is in order of expiry.
    for (const [used, expiresAtMs] of this.#expiryOfUsed) {
      if (expiresAtMs >= nowMs) break;
      this.#expiryOfUsed.delete(used);
    }
    if (this.#expiryOfUsed.has(challenge)) return "stale_challenge";
    if (this.#expiryOfUsed.size >= maxUsedChallenges) return "busy";
    this.#expiryOfUsed.set(challenge, nowMs + challengeMs);
    return "consumed";
  }
}

function constantTimeEqual(actual: string, expected: string): boolean {
  const a = Buffer.from(actual);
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
