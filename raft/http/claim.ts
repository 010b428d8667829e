import type { Incarnation, NodeId } from "../core/mod.ts";
import type { Claim, Proof } from "./auth.ts";
import { isNodeId } from "./bytes.ts";

/**
 * The version of what peers say to each other. 1 is that of pgraft 0.1.0, which does not say it; 2 has signatures.
 * A program speaks a new one only when all members understand it.
 */
export const WIRE_VERSION = 2;

/** Who a node is, for its peers. */
export interface Self {
  readonly clusterId: string;
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** Drawn anew by every process. */
  readonly bootId: string;
}

/** The two streams between a pair of nodes: pieces of snapshots never hold up the rest. */
export const LANES = ["main", "bulk"] as const;

/** One of {@linkcode LANES}. */
export type LaneName = typeof LANES[number];

/** Why a peer did not let us in, or was not believed. */
export type OpeningRefusal =
  /** It belongs to another cluster. */
  | "foreign_cluster"
  /** Another node answers at that address. */
  | "wrong_node"
  /** It has another name than the one by which it was called. */
  | "wrong_name"
  /** The two do not share a secret. */
  | "wrong_secret"
  /** The challenge was used or has expired. */
  | "stale_challenge"
  /** The request was not understood. */
  | "malformed"
  /** It does not serve now, or has no room. */
  | "unavailable"
  /** It did not prove who it is. */
  | "unproven"
  /** It does not know this node as a member, or not yet. */
  | "unknown_member"
  /** It knows this node by another key. */
  | "wrong_key"
  /** This node was removed from the cluster. */
  | "removed"
  /** One of the two speaks a version that the other does not know. */
  | "newer_version"
  /** One of the two does not accept the other's certificate. */
  | "untrusted";

/** Every {@linkcode OpeningRefusal}, in words for whoever was refused. */
export const OPENING_REFUSALS: Readonly<Record<OpeningRefusal, string>> = {
  foreign_cluster: "it belongs to another cluster",
  wrong_node: "another node answers there",
  wrong_name:
    "it has another name; call it by its raft.advertise or its IP address",
  wrong_secret: "the secrets of the two differ",
  stale_challenge: "its challenge had expired",
  malformed: "it did not understand the request",
  unavailable: "the peer is not accepting requests now",
  unproven: "the peer failed authentication",
  unknown_member: "it does not know this node as a member yet",
  wrong_key: "it knows this node by another key",
  removed: "this node was removed from the cluster",
  newer_version:
    "it does not know the version that this node speaks; upgrade it first",
  untrusted: "one of the two does not accept the other's certificate",
};

/**
 * Tells whether a text names an {@linkcode OpeningRefusal}.
 *
 * @param text The text.
 * @returns Whether it does.
 */
export function isOpeningRefusal(text: string | null): text is OpeningRefusal {
  return text !== null && Object.hasOwn(OPENING_REFUSALS, text);
}

/** Where the challenges are issued. */
export const CHALLENGE_PATH = "/raft/v1/challenge";
/** Where single messages are taken while no stream stands. */
export const MESSAGE_PATH = "/raft/v1/message";
/** Below this, with a lane's name, streams are opened. */
export const STREAM_PATH = "/raft/v1/stream/";
/** Below this, with a name, a node answers calls of its peers. */
export const CALL_PATH = "/raft/v1/call/";
/** Below this, with a name, a node sends a peer more than fits into an answer. */
export const FEED_PATH = "/raft/v1/feed/";
/**
 * Tells whether a GET opens a stream, or is what is asked over the same connection before.
 *
 * @param path The path.
 * @returns Whether it is.
 */
export function isStreamPath(path: string): boolean {
  return path === CHALLENGE_PATH || path.startsWith(STREAM_PATH);
}

/** The header in which a node says its id, to those that know its address only. */
export const NODE_HEADER = "raft-node";
/** The headers in which an answer says who gave it. */
export const ANSWER_HEADERS = {
  incarnation: "raft-incarnation",
  bootId: "raft-boot",
} as const;
/** The header that carries a challenge, both ways. */
export const CHALLENGE_HEADER = "raft-challenge";
/** The header that carries a proof made with the secret. */
export const PROOF_HEADER = "raft-proof";
/** The header that carries signatures. */
const SIGNATURE_HEADER = "raft-signature";
/** The header that says the {@linkcode WIRE_VERSION} of a request or an answer. */
export const VERSION_HEADER = "raft-version";
/** The header that names an {@linkcode OpeningRefusal}. */
export const REFUSAL_HEADER = "raft-refusal";

/** Thrown when a peer turned us away, or was not believed. */
export class OpeningRefusedError extends Error {
  override readonly name = "OpeningRefusedError";
  /** Why. */
  readonly reason: OpeningRefusal;

  /**
   * @param reason Why.
   * @param message The same in words.
   */
  constructor(reason: OpeningRefusal, message: string) {
    super(message);
    this.reason = reason;
  }
}

/**
 * Writes a claim and its proof as headers.
 *
 * @param claim What the request says about itself.
 * @param proof Its proof.
 * @returns The headers. A web page cannot send them across origins unasked.
 */
export function claimHeaders(claim: Claim, proof: Proof): Headers {
  return new Headers({
    "raft-cluster": encodeURIComponent(claim.clusterId),
    "raft-from": String(claim.from),
    "raft-incarnation": String(claim.incarnation),
    "raft-boot": claim.bootId,
    "raft-to": String(claim.to),
    "raft-nonce": claim.nonce,
    "raft-configuration": String(claim.configurationIndex),
    [VERSION_HEADER]: String(claim.version),
    [CHALLENGE_HEADER]: claim.challenge,
    ...proofHeaders(proof),
  });
}

/**
 * Writes a proof as headers.
 *
 * @param proof The proof of a request or an answer.
 */
export function proofHeaders(
  { mac, signature }: Proof,
): Readonly<Record<string, string>> {
  return { [PROOF_HEADER]: mac, [SIGNATURE_HEADER]: signature };
}

/**
 * Reads the proof of a request or an answer.
 *
 * @param headers Its headers.
 */
export function proofIn(headers: Headers): Proof {
  return {
    mac: headers.get(PROOF_HEADER) ?? "",
    signature: headers.get(SIGNATURE_HEADER) ?? "",
  };
}

/**
 * Returns the version that a peer speaks.
 *
 * @param headers The headers of a request or an answer.
 */
export function versionIn(headers: Headers): number {
  return numberIn(headers, VERSION_HEADER) || 1;
}

function numberIn(headers: Headers, name: string): number {
  const text = headers.get(name) ?? "";
  return /^\d{1,16}$/.test(text) ? Number(text) : NaN;
}

function clusterIn(headers: Headers): string | null {
  try {
    return decodeURIComponent(headers.get("raft-cluster") ?? "") || null;
  } catch {
    return null;
  }
}

/**
 * Reads the claim of a request.
 *
 * @param request The request; its body is handed in beside it.
 * @param body The body's bytes.
 * @returns The claim, or null when there is none.
 */
export function claimOf(request: Request, body: Uint8Array): Claim | null {
  const { headers } = request;
  const clusterId = clusterIn(headers);
  const from = numberIn(headers, "raft-from");
  const to = numberIn(headers, "raft-to");
  const incarnation = numberIn(headers, "raft-incarnation");
  const bootId = headers.get("raft-boot") ?? "";
  const nonce = headers.get("raft-nonce") ?? "";
  if (clusterId === null || !isNodeId(from) || !isNodeId(to)) return null;
  if (!Number.isSafeInteger(incarnation)) return null;
  if (!isToken(bootId) || !isToken(nonce)) return null;
  return {
    method: request.method,
    path: pathOf(request),
    clusterId,
    from,
    incarnation,
    bootId,
    to,
    nonce,
    challenge: headers.get(CHALLENGE_HEADER) ?? "",
    version: versionIn(headers),
    configurationIndex: numberIn(headers, "raft-configuration") || 0,
    body,
  };
}

/**
 * Reads the path of a request as it came. The URL around it is none where the caller's `Host` is none, and
 * then can't be parsed.
 *
 * @param request The request.
 * @returns The path, without what follows a `?`.
 */
export function pathOf({ url }: Pick<Request, "url">): string {
  const start = url.indexOf("/", url.indexOf("//") + 2);
  return start < 0 ? "/" : url.slice(start).replace(/[?#].*$/s, "");
}

function isToken(text: string): boolean {
  return /^[0-9a-f]{32}$/.test(text);
}

/**
 * Draws 128 random bits as text.
 *
 * @returns 32 hexadecimal digits.
 */
export function randomToken(): string {
  return crypto.getRandomValues(new Uint8Array(16)).toHex();
}
