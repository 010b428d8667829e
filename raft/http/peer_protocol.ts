import type { Incarnation, NodeId } from "../core/mod.ts";
import type { AuthProof, SignedRequest } from "./auth.ts";
import { isNodeId } from "./bytes.ts";

/** The number of the protocol: of all that peers send each other, the replicated state included. */
export const WIRE_VERSION = 5;

/**
 * Says why a peer of another protocol is refused.
 *
 * @param peer The peer's id.
 * @param version The protocol that it speaks.
 */
export function describeOtherProtocol(peer: NodeId, version: number): string {
  const what = version > WIRE_VERSION
    ? `a newer pgraft, which speaks protocol ${version} instead of ${WIRE_VERSION}`
    : `an earlier commit of pgraft, which does not speak protocol ${WIRE_VERSION}`;
  return `Node ${peer} runs ${what}: run the same pgraft on all nodes`;
}

/** The identity that a node presents to its peers. */
export interface PeerIdentity {
  readonly clusterId: string;
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** A random id, new at every process start. */
  readonly bootId: string;
}

/** The two channels between a pair of nodes. Snapshot chunks use `bulk`, so they never delay other messages. */
export const CHANNELS = ["main", "bulk"] as const;

/** One of {@linkcode CHANNELS}. */
export type ChannelName = typeof CHANNELS[number];

/** Why a peer refused this node, or failed authentication itself. */
export type HandshakeRefusal =
  /** The peer belongs to another cluster. */
  | "foreign_cluster"
  /** Another node answers at that address. */
  | "wrong_node"
  /** The peer does not accept the host name in the request. */
  | "wrong_name"
  /** The cluster secrets differ. */
  | "wrong_secret"
  /** The challenge was used or has expired. */
  | "stale_challenge"
  /** The request was not understood. */
  | "malformed"
  /** The peer is not serving, or is at a limit. */
  | "unavailable"
  /** The peer's proof is invalid. */
  | "unproven"
  /** The peer does not list this node as a member, or not yet. */
  | "unknown_member"
  /** The peer lists another key for this node. */
  | "wrong_key"
  /** This node was removed from the cluster. */
  | "removed"
  /** The two ends speak different protocols. */
  | "other_protocol"
  /** One end rejects the other's certificate. */
  | "untrusted";

/** The text of each {@linkcode HandshakeRefusal}, for the refused node. */
export const HANDSHAKE_REFUSALS: Readonly<Record<HandshakeRefusal, string>> = {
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
  other_protocol:
    "it speaks another protocol; run the same pgraft on all nodes",
  untrusted: "one of the two does not accept the other's certificate",
};

/**
 * Whether a text is a {@linkcode HandshakeRefusal}.
 *
 * @param text The text.
 * @returns True for a known reason.
 */
export function isHandshakeRefusal(
  text: string | null,
): text is HandshakeRefusal {
  return text !== null && Object.hasOwn(HANDSHAKE_REFUSALS, text);
}

/** The path that issues challenges. */
export const CHALLENGE_PATH = "/raft/v1/challenge";
/** The path that accepts single messages while no stream is established. */
export const MESSAGE_PATH = "/raft/v1/message";
/** The path prefix of streams; the channel's name follows. */
export const STREAM_PATH = "/raft/v1/stream/";
/** The path prefix of named calls. */
export const CALL_PATH = "/raft/v1/call/";
/** The path prefix of downloads, whose bodies are too large for a call. */
export const DOWNLOAD_PATH = "/raft/v1/feed/";
/** The protocol in `Upgrade`: frames in both directions. A node that serves it says so with each challenge. */
export const UPGRADE_PROTOCOL = "pgraft-raft";
/** The headers that offer, request and confirm the upgrade. */
export const UPGRADE_HEADERS = {
  connection: "upgrade",
  upgrade: UPGRADE_PROTOCOL,
} as const;
/** The status that confirms the upgrade. */
export const SWITCHING_PROTOCOLS = 101;

/** The header with the responder's id, for callers that know only its address. */
export const NODE_HEADER = "raft-node";
/** The headers that identify the responder. */
export const RESPONDER_HEADERS = {
  incarnation: "raft-incarnation",
  bootId: "raft-boot",
} as const;
/** The header that carries a challenge, both ways. */
export const CHALLENGE_HEADER = "raft-challenge";
/** The header that carries the HMAC. */
export const PROOF_HEADER = "raft-proof";
/** The header that carries signatures. */
const SIGNATURE_HEADER = "raft-signature";
/** The header that carries the {@linkcode WIRE_VERSION} of a request or response. */
export const VERSION_HEADER = "raft-version";
/** The header that carries a {@linkcode HandshakeRefusal}. */
export const REFUSAL_HEADER = "raft-refusal";

/** Thrown when a peer refused this node, or failed authentication itself. */
export class HandshakeRefusedError extends Error {
  override readonly name = "HandshakeRefusedError";
  /** The reason code. */
  readonly reason: HandshakeRefusal;

  /**
   * @param reason The reason code.
   * @param message The error text.
   */
  constructor(reason: HandshakeRefusal, message: string) {
    super(message);
    this.reason = reason;
  }
}

/**
 * Encodes a request's signed fields and proof as headers.
 *
 * @param signedRequest The signed fields.
 * @param proof Its proof.
 * @returns The headers. A web page cannot send them across origins without a CORS preflight.
 */
export function signedRequestHeaders(
  signedRequest: SignedRequest,
  proof: AuthProof,
): Headers {
  return new Headers({
    "raft-cluster": encodeURIComponent(signedRequest.clusterId),
    "raft-from": String(signedRequest.from),
    "raft-incarnation": String(signedRequest.incarnation),
    "raft-boot": signedRequest.bootId,
    "raft-to": String(signedRequest.to),
    "raft-nonce": signedRequest.nonce,
    "raft-configuration": String(signedRequest.configurationIndex),
    [VERSION_HEADER]: String(signedRequest.version),
    [CHALLENGE_HEADER]: signedRequest.challenge,
    ...proofHeaders(proof),
  });
}

/**
 * Writes a proof as headers.
 *
 * @param proof The proof of a request or an answer.
 */
export function proofHeaders(
  { mac, signature }: AuthProof,
): Readonly<Record<string, string>> {
  return { [PROOF_HEADER]: mac, [SIGNATURE_HEADER]: signature };
}

/**
 * Reads the proof of a request or an answer.
 *
 * @param headers Its headers.
 */
export function readProof(headers: Headers): AuthProof {
  return {
    mac: headers.get(PROOF_HEADER) ?? "",
    signature: headers.get(SIGNATURE_HEADER) ?? "",
  };
}

/**
 * Returns the protocol that a peer speaks; 0 if it names none.
 *
 * @param headers The headers of a request or an answer.
 */
export function readWireVersion(headers: Headers): number {
  return numberIn(headers, VERSION_HEADER) || 0;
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
 * Parses the signed fields of a request.
 *
 * @param request The request; its body is passed separately.
 * @param body The body's bytes.
 * @returns The fields, or null if one is missing or invalid.
 */
export function signedRequestOf(
  request: Request,
  body: Uint8Array,
): SignedRequest | null {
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
    version: readWireVersion(headers),
    configurationIndex: numberIn(headers, "raft-configuration") || 0,
    body,
  };
}

/**
 * Returns a request's raw path. It avoids the URL parser, which fails if the caller sent an invalid `Host`.
 *
 * @param request The request.
 * @returns The path without the query.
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
