import { Buffer } from "node:buffer";
import {
  createHash,
  createHmac,
  randomBytes,
  timingSafeEqual,
} from "node:crypto";
import type { Clock } from "../../base/mod.ts";
import type { Incarnation, Index, NodeId } from "../core/mod.ts";
import { isSignedBy, type MemberKeys } from "./keys.ts";

/** The fields of a request that its proof covers. */
export interface Claim {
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
export interface Answerer {
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  readonly bootId: string;
  /** The response body; absent for a stream's hello. */
  readonly content?: Uint8Array;
}

/** The proof that authenticates a request or a response. */
export interface Proof {
  /** The HMAC under the cluster secret. */
  readonly mac: string;
  /** The signatures by the sender's keys; empty if it has none. */
  readonly signature: string;
}

/** The result of authenticating a caller. */
export type Verdict =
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
export function removedContent({ configurationIndex }: Claim): Uint8Array {
  return encode(["removed", configurationIndex]);
}

/** Authenticates requests and responses between peers. */
export interface Authenticator {
  /** The index of this node's latest configuration if that lists this node, otherwise 0. */
  configurationIndex(): Index;
  /** Issues a short-lived, single-use challenge. */
  challenge(): string;
  /** Signs a request. */
  prove(claim: Claim): Proof;
  /** Verifies a request's proof and consumes its challenge. */
  check(claim: Claim, proof: Proof): Verdict;
  /** Signs the response to an authenticated request. */
  proveAnswer(claim: Claim, answerer: Answerer): Proof;
  /**
   * Signs the response to an unauthenticated caller, with the keys only. An HMAC would let the caller test guesses of
   * the secret offline.
   */
  proveToStranger(claim: Claim, answerer: Answerer): Proof;
  /** Verifies a response's proof. */
  checkAnswer(claim: Claim, answerer: Answerer, proof: Proof): boolean;
}

/** Options for {@linkcode createAuthenticator}. */
export interface AuthenticatorOptions {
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

function partsOf(claim: Claim): (string | number)[] {
  return [
    claim.method,
    claim.path,
    claim.clusterId,
    claim.from,
    claim.incarnation,
    claim.bootId,
    claim.to,
    claim.nonce,
    claim.challenge,
    createHash("sha256").update(claim.body).digest("hex"),
  ];
}

function requestParts(claim: Claim): Parts {
  return ["pgraft request", ...partsOf(claim)];
}

/** The HMAC must stay compatible with version 0.1.0, so only the signature covers the newer fields. */
function signedParts(claim: Claim): Parts {
  const { version, configurationIndex } = claim;
  return [...requestParts(claim), version, configurationIndex];
}

function answerParts(claim: Claim, answerer: Answerer): Parts {
  const { nodeId, incarnation, bootId, content } = answerer;
  const said = content ? createHash("sha256").update(content) : null;
  const parts = [nodeId, incarnation, bootId, ...partsOf(claim)];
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
 * Version 0.1.0 knows only the HMAC, so both are always sent, and the verifier decides which it requires.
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

  function prove(parts: Parts, signed: Parts): Proof {
    const signature = keys?.sign(encode(signed)) ?? "";
    return { mac: mac(secret(), parts), signature };
  }

  function isByMac({ mac: given }: Proof, parts: Parts): boolean {
    return equal(given, mac(secret(), parts));
  }

  function identify(claim: Claim, proof: Proof): Verdict {
    const member = keys?.memberOf(claim.from) ?? null;
    // A member list from version 0.1.0 has no incarnations.
    const isListed = member !== null &&
      [0, claim.incarnation].includes(member.incarnation);
    // Former members know the secret too, so a member with a key must sign.
    if (isListed && member.key !== undefined) {
      const isOwn = isSignedBy(
        member.key,
        encode(signedParts(claim)),
        proof.signature,
      );
      return isOwn ? "member" : "wrong_key";
    }
    // A joining node does not know the members yet, so it checks them by the secret, like newcomers.
    const knowsMembers = keys !== null && keys.index() > 0;
    if (knowsMembers && !isListed && claim.configurationIndex > 0) {
      const isNewer = keys.index() >= claim.configurationIndex;
      return isNewer && keys.isCommitted() ? "removed" : "unknown_member";
    }
    if (!isByMac(proof, requestParts(claim))) return "wrong_secret";
    return keys === null || isListed ? "member" : "newcomer";
  }

  return {
    configurationIndex: () => keys?.ownIndex() ?? 0,
    challenge: challenges.issue,
    prove: (claim) => prove(requestParts(claim), signedParts(claim)),
    check: (claim, proof) => {
      const verdict = identify(claim, proof);
      if (verdict === "unknown_member") keys?.onStranger();
      if (verdict !== "member" && verdict !== "newcomer") return verdict;
      const used = challenges.use(claim.challenge);
      return used === "fresh" ? verdict : used;
    },
    proveAnswer: (claim, answerer) => {
      const parts = answerParts(claim, answerer);
      return prove(parts, parts);
    },
    proveToStranger: (claim, answerer) => {
      const signature = keys?.sign(encode(answerParts(claim, answerer))) ?? "";
      return { mac: "", signature };
    },
    checkAnswer: (claim, answerer, proof) => {
      const parts = answerParts(claim, answerer);
      const member = keys?.memberOf(answerer.nodeId);
      if (member?.key === undefined) return isByMac(proof, parts);
      const isOwn = member.incarnation === answerer.incarnation &&
        isSignedBy(member.key, encode(parts), proof.signature);
      if (!isOwn) keys?.onStranger();
      return isOwn;
    },
  };
}
