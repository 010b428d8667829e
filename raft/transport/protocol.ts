/**
 * The HTTP layer of the peer protocol, shared by `client.ts` and `handler.ts`: paths, headers, version negotiation and
 * the reasons for refusing a peer.
 *
 * @module
 */
import { type Clock, type HostPort, type Random, randomHex, splitHostPort } from "../../base/mod.ts";
import type { Authenticator, AuthProof, Responder, SignedRequest } from "./auth.ts";
import type { MemberKeys } from "./member_keys.ts";
import { isNodeId } from "./codec.ts";
import type { HttpTransportLimits } from "./limits.ts";

/** The versions of a protocol that a node speaks. */
export interface VersionRange {
  readonly min: number;
  readonly max: number;
}

/** The path that issues challenges. */
export const CHALLENGE_PATH = "/raft/v1/challenge";
/** The path that accepts single messages while no stream is established. */
export const MESSAGE_PATH = "/raft/v1/message";
/** The path whose response is the stream of the responder's frames. */
export const STREAM_PATH = "/raft/v1/stream";
/** The path prefix of named calls. */
export const CALL_PATH = "/raft/v1/call/";
/** The path prefix of downloads, whose bodies are too large for a call. */
export const DOWNLOAD_PATH = "/raft/v1/feed/";

/** The responder's id, for callers that know only its address. */
export const NODE_HEADER = "raft-node";
/** The identity of the sender's data directory. */
export const INCARNATION_HEADER = "raft-incarnation";
/** A random ID of the sender's process, which reveals a restart. */
export const BOOT_HEADER = "raft-boot";
export const CHALLENGE_HEADER = "raft-challenge";
/** The HMAC. */
export const PROOF_HEADER = "raft-proof";
const CLUSTER_HEADER = "raft-cluster";
const FROM_HEADER = "raft-from";
const TO_HEADER = "raft-to";
const NONCE_HEADER = "raft-nonce";
const CONFIGURATION_HEADER = "raft-configuration";
const SIGNATURE_HEADER = "raft-signature";
/** A challenge has the responder's range, as `MIN-MAX`. A request has the version that its sender has chosen. */
export const VERSION_HEADER = "raft-version";
/** A {@linkcode HandshakeRefusal}. */
export const REFUSAL_HEADER = "raft-refusal";

/** What all parts of a transport share. */
export interface PeerContext {
  /** The identity that this node presents. */
  readonly self: Omit<Responder, "content"> & { readonly clusterId: string };
  readonly versions: VersionRange;
  readonly authenticator: Authenticator;
  /** Null if members authenticate by the secret alone. */
  readonly keys: Pick<MemberKeys, "memberOf" | "ownIndex"> | null;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  readonly random: Random;
}

/** Why a peer refused this node or failed authentication itself, as messages for this node's log. */
export const HANDSHAKE_REFUSALS = {
  foreign_cluster: "the peer belongs to another cluster",
  wrong_node: "a different node is listening on that address",
  wrong_name: "the peer does not recognize that host name; use its raft.advertise or its IP address",
  wrong_secret: "the cluster secrets do not match",
  stale_challenge: "the authentication challenge expired",
  malformed: "the peer could not parse the request",
  unavailable: "the peer is not accepting requests now",
  unproven: "the peer failed authentication",
  unknown_member: "the peer does not recognize this node as a member yet",
  wrong_key: "the peer has a different key registered for this node",
  removed: "this node was removed from the cluster",
  other_protocol: "the nodes have no protocol version in common; run adjacent versions of pgraft",
  untrusted: "TLS certificate verification failed on one of the two nodes",
} as const;

export type HandshakeRefusal = keyof typeof HANDSHAKE_REFUSALS;

export function isHandshakeRefusal(text: string): text is HandshakeRefusal {
  return Object.hasOwn(HANDSHAKE_REFUSALS, text);
}

/** Thrown when a peer refused this node, or failed authentication itself. */
export class HandshakeRefusedError extends Error {
  override readonly name = "HandshakeRefusedError";
  readonly reason: HandshakeRefusal;

  constructor(reason: HandshakeRefusal, message: string) {
    super(message);
    this.reason = reason;
  }
}

/**
 * Chooses the highest version that this node and the sender of a challenge both speak.
 *
 * @throws {HandshakeRefusedError} If there is none.
 */
export function chooseVersion(local: VersionRange, challenge: Headers): number {
  const range = /^(\d{1,9})-(\d{1,9})$/.exec(challenge.get(VERSION_HEADER) ?? "");
  // A missing or malformed range counts as version 0, so such a peer is reported as too old.
  const min = Number(range?.[1] ?? 0);
  const max = Number(range?.[2] ?? 0);
  const version = Math.min(local.max, max);
  if (version >= Math.max(local.min, min)) return version;
  const age = min > local.max ? "new" : "old";
  throw new HandshakeRefusedError(
    "other_protocol",
    `The pgraft version on node ${numberIn(challenge, NODE_HEADER)} is too ${age} for this node; run ` +
      "adjacent versions of pgraft",
  );
}

/** The headers with which the sender of a request or a response proves who it is. */
export function identityHeaders(
  { incarnation, bootId }: Pick<Responder, "incarnation" | "bootId">,
  { mac, signature }: AuthProof,
): Record<string, string> {
  return {
    [INCARNATION_HEADER]: String(incarnation),
    [BOOT_HEADER]: bootId,
    [PROOF_HEADER]: mac,
    [SIGNATURE_HEADER]: signature,
  };
}

/** Encodes a request's signed fields and proof. A web page can't send them across origins without a CORS preflight. */
export function signedRequestHeaders(request: SignedRequest, proof: AuthProof): Record<string, string> {
  return {
    [CLUSTER_HEADER]: encodeURIComponent(request.clusterId),
    [FROM_HEADER]: String(request.from),
    [TO_HEADER]: String(request.to),
    [NONCE_HEADER]: request.nonce,
    [CONFIGURATION_HEADER]: String(request.configurationIndex),
    [VERSION_HEADER]: String(request.version),
    [CHALLENGE_HEADER]: request.challenge,
    ...identityHeaders(request, proof),
  };
}

/** Reads the HMAC and the signature. A missing one is empty, and so fails verification. */
export function readProof(headers: Headers): AuthProof {
  return { mac: headers.get(PROOF_HEADER) ?? "", signature: headers.get(SIGNATURE_HEADER) ?? "" };
}

/** Parses a header as an unsigned integer. Returns NaN if it is missing or malformed. */
function numberIn(headers: Headers, name: string): number {
  const text = headers.get(name) ?? "";
  return /^\d{1,16}$/.test(text) ? Number(text) : NaN;
}

function clusterIn(headers: Headers): string | null {
  try {
    return decodeURIComponent(headers.get(CLUSTER_HEADER) ?? "") || null;
  } catch (error) {
    if (error instanceof URIError) return null;
    throw error;
  }
}

/** Parses the signed fields of a request. Returns null if it does not validly identify its sender and receiver. */
export function signedRequestOf(request: Request, body: Uint8Array): SignedRequest | null {
  const { headers } = request;
  const clusterId = clusterIn(headers);
  const from = numberIn(headers, FROM_HEADER);
  const to = numberIn(headers, TO_HEADER);
  const incarnation = numberIn(headers, INCARNATION_HEADER);
  const bootId = headers.get(BOOT_HEADER) ?? "";
  const nonce = headers.get(NONCE_HEADER) ?? "";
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
    // These defaults grant nothing: an empty challenge and version 0 are refused later, with a specific reason, and
    // index 0 claims no membership.
    challenge: headers.get(CHALLENGE_HEADER) ?? "",
    version: numberIn(headers, VERSION_HEADER) || 0,
    configurationIndex: numberIn(headers, CONFIGURATION_HEADER) || 0,
    body,
  };
}

/** Returns a request's raw path. It avoids the URL parser, which fails if the caller sent an invalid `Host`. */
export function pathOf({ url }: Pick<Request, "url">): string {
  const start = url.indexOf("/", url.indexOf("//") + 2);
  return start < 0 ? "/" : url.slice(start).replace(/[?#].*$/s, "");
}

function isToken(text: string): boolean {
  return /^[0-9a-f]{32}$/.test(text);
}

/** Draws 128 random bits as hexadecimal digits. */
export function randomToken(): string {
  return randomHex(16);
}

/**
 * Parses `host:port`. An IPv6 address must be in brackets.
 *
 * @throws {TypeError} For any other text.
 */
export function parseAddress(address: string): HostPort {
  const parts = splitHostPort(address);
  if (parts !== null) return parts;
  throw new TypeError(`Invalid address "${address}": expected host:port`);
}

/** Serves a request on the peer port. */
export type ServePeer = (request: Request, caller: {
  readonly host: string;
  /** Called once the request has shown a valid credential. */
  readonly trust?: () => void;
}) => Promise<Response>;
