import { type HostPort, invariant, splitHostPort } from "../../base/mod.ts";
import type { Incarnation, NodeId } from "../core/mod.ts";
import type { AuthProof, SignedRequest } from "./auth.ts";
import { isNodeId } from "./frame.ts";

/** The number of the protocol: of all that peers send each other, the replicated state included. */
export const WIRE_VERSION = 5;
/** The two channels between a pair of nodes. Snapshot chunks use `bulk`, so they never delay other messages. */
export const CHANNELS = ["main", "bulk"] as const;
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

const STATUS: Readonly<Record<HandshakeRefusal, number>> = {
  malformed: 400,
  wrong_secret: 401,
  stale_challenge: 401,
  unproven: 401,
  wrong_key: 401,
  unknown_member: 403,
  removed: 410,
  other_protocol: 400,
  foreign_cluster: 403,
  wrong_node: 421,
  wrong_name: 421,
  untrusted: 421,
  unavailable: 503,
};

/** Creates the response that refuses a request from a peer. */
export function refusalResponse(
  reason: HandshakeRefusal,
  detail: string,
  proof: Readonly<Record<string, string>> = {},
): Response {
  const body = { status: STATUS[reason], title: reason, detail };
  return Response.json(body, {
    status: STATUS[reason],
    headers: {
      "content-type": "application/problem+json",
      [REFUSAL_HEADER]: reason,
      ...proof,
    },
  });
}

/**
 * Refuses requests from web pages. Peers send no `Origin`, and use an IP address or one of the node's own host names.
 * Refusing other names prevents DNS rebinding.
 */
export function refuseBrowserRequest(
  { headers, url }: Request,
  names: ReadonlySet<string>,
): Response | null {
  if (headers.has("origin")) {
    return refusalResponse(
      "malformed",
      "Only nodes are served here, no web pages",
    );
  }
  const hostname = URL.parse(url)?.hostname ?? "";
  const isAddress = /^\[|^\d+(\.\d+){3}$/.test(hostname);
  if (isAddress || names.has(hostname)) return null;
  return refusalResponse(
    "wrong_name",
    `This node is not called "${hostname}"; use its raft.advertise or IP address`,
  );
}

/** The transport's limits. Times are in milliseconds, sizes in bytes. */
export interface HttpTransportLimits {
  /** The largest frame that is sent or accepted. @default {8388608} */
  readonly maxFrameBytes: number;
  /** The total size of ordered messages queued per peer on the main channel. @default {16777216} */
  readonly maxQueueBytes: number;
  /** The number of ordered messages queued per peer on the main channel. @default {4096} */
  readonly maxQueueMessages: number;
  /** The number of queued heartbeats, votes and other urgent frames; the oldest is dropped. @default {1024} */
  readonly maxUrgentMessages: number;
  /** The total size of messages queued per peer on the bulk channel. @default {16777216} */
  readonly maxBulkQueueBytes: number;
  /** The number of snapshot chunks queued per peer. @default {64} */
  readonly maxBulkQueueMessages: number;
  /** The size of one write to a stream, unless a single frame is larger. @default {65536} */
  readonly maxChunkBytes: number;
  /** The largest note. @default {65536} */
  readonly maxNoteBytes: number;
  /** The largest request body; above 1 KiB Deno's client stalls for 40 ms. @default {1000} */
  readonly maxRequestBytes: number;
  /** How many requests may be under way to one peer. @default {4} */
  readonly maxRequestsInFlight: number;
  /** How many requests of one address are served at once, streams that stand not counted. @default {256} */
  readonly maxServedRequests: number;
  /** How many nodes outside the peer list may have a stream. @default {32} */
  readonly maxStrangers: number;
  /** How many used challenges are stored; beyond that, requests are refused. @default {4096} */
  readonly maxUsedChallenges: number;
  /** How long a challenge can be answered. @default {5000} */
  readonly challengeMs: number;
  /** The timeout of a stream's handshake, up to its first frame. @default {1000} */
  readonly openTimeoutMs: number;
  /** How long any other request may take, at either end. @default {500} */
  readonly requestTimeoutMs: number;
  /** How long a probe waits for a refused connection before it reports the peer as present. @default {50} */
  readonly probeTimeoutMs: number;
  /** The interval between pings on an idle stream. @default {250} */
  readonly pingIntervalMs: number;
  /** How often the round trip is measured, also on a busy stream. @default {1000} */
  readonly rttIntervalMs: number;
  /** A stream that receives nothing for this long is reopened. @default {1000} */
  readonly silenceMs: number;
  /** A stream whose receiver reads nothing for this long is closed. @default {2000} */
  readonly stallMs: number;
  /** How long a bulk stream stays open without a message. @default {10000} */
  readonly bulkIdleMs: number;
  /** How long snapshot chunks wait for the peer to open a bulk stream. @default {2000} */
  readonly bulkOpenMs: number;
  /** The initial backoff between reconnects; the first reconnect is immediate. @default {10} */
  readonly retryMinMs: number;
  /** The longest delay between attempts. @default {500} */
  readonly retryMaxMs: number;
  /** The longest delay in the first seconds in which the peer refuses connections. @default {100} */
  readonly retryRefusedMs: number;
  /** A stream that lasted this long resets the backoff. @default {1000} */
  readonly stableMs: number;
}

/** The default limits. */
export const DEFAULT_LIMITS: HttpTransportLimits = {
  maxFrameBytes: 8 * 1024 * 1024,
  maxQueueBytes: 16 * 1024 * 1024,
  maxQueueMessages: 4096,
  maxUrgentMessages: 1024,
  maxBulkQueueBytes: 16 * 1024 * 1024,
  maxBulkQueueMessages: 64,
  maxChunkBytes: 64 * 1024,
  maxNoteBytes: 64 * 1024,
  maxRequestBytes: 1000,
  maxRequestsInFlight: 4,
  maxServedRequests: 256,
  maxStrangers: 32,
  maxUsedChallenges: 4096,
  challengeMs: 5000,
  openTimeoutMs: 1000,
  requestTimeoutMs: 500,
  probeTimeoutMs: 50,
  pingIntervalMs: 250,
  rttIntervalMs: 1000,
  silenceMs: 1000,
  stallMs: 2000,
  bulkIdleMs: 10_000,
  bulkOpenMs: 2000,
  retryMinMs: 10,
  retryMaxMs: 500,
  retryRefusedMs: 100,
  stableMs: 1000,
};

/**
 * Applies the defaults to the limits and validates them.
 *
 * @param given The overrides.
 * @returns The complete limits.
 * @throws {InvariantError} If a limit is invalid or conflicts with another.
 */
export function limitsFrom(
  given: Partial<HttpTransportLimits> = {},
): HttpTransportLimits {
  const limits = { ...DEFAULT_LIMITS, ...given };
  for (const [name, value] of Object.entries(limits)) {
    invariant(
      Number.isSafeInteger(value) && value > 0,
      `the limit ${name} is a whole number above 0, got ${value}`,
    );
  }
  invariant(
    limits.maxQueueBytes >= limits.maxFrameBytes &&
      limits.maxBulkQueueBytes >= limits.maxFrameBytes,
    "the largest frame fits in an empty queue",
  );
  invariant(
    limits.silenceMs >= 2 * limits.pingIntervalMs,
    "silenceMs is at least twice pingIntervalMs",
  );
  return limits;
}

/**
 * Parses `host:port`. An IPv6 address must be in brackets.
 *
 * @param address The text.
 * @returns Its parts, the host without brackets.
 * @throws {TypeError} If the text is not `host:port`.
 *
 * @example Usage
 * ```ts
 * import { parseAddress } from "./peer_protocol.ts";
 *
 * if (parseAddress("[::1]:7400").host !== "::1") throw new Error("No host");
 * ```
 */
export function parseAddress(address: string): HostPort {
  const parts = splitHostPort(address);
  if (parts !== null) return parts;
  throw new TypeError(`Address "${address}" is not host:port`);
}
