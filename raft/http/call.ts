import type { NodeId } from "../core/mod.ts";
import { formatAddress, type HostAndPort } from "./address.ts";
import {
  type Answerer,
  type Authenticator,
  type Claim,
  removedContent,
} from "./auth.ts";
import type { PeerWire } from "./dialer.ts";
import type { PeerLine } from "./peer_connection.ts";
import {
  ANSWER_HEADERS,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  claimHeaders,
  isOpeningRefusal,
  NODE_HEADER,
  OPENING_REFUSALS,
  OpeningRefusedError,
  proofIn,
  randomToken,
  REFUSAL_HEADER,
  type Self,
  versionIn,
  WIRE_VERSION,
} from "./peer_protocol.ts";

/** The two ends of a call, and how to connect and authenticate. */
export interface PeerCall {
  readonly self: Self;
  readonly peer: NodeId;
  readonly address: HostAndPort;
  readonly authenticator: Authenticator;
  readonly wire: PeerWire;
}

/** One request. */
export interface PeerRequest {
  readonly method: "GET" | "POST";
  readonly path: string;
  readonly body?: Uint8Array<ArrayBuffer>;
}

/** The response to an accepted request. */
export interface PeerAnswer {
  readonly response: Response;
  /** The request, needed to verify the response's proof. */
  readonly claim: Claim;
}

/**
 * Runs a connect or a request, and distinguishes a rejected certificate from a network failure.
 *
 * @param wire The dialer.
 * @param address The peer's address.
 * @param run The operation.
 * @returns The result of `run`.
 * @throws {OpeningRefusedError} If either end rejects the other's certificate.
 */
export async function orUntrusted<T>(
  wire: PeerWire,
  address: HostAndPort,
  run: () => Promise<T>,
): Promise<T> {
  try {
    return await run();
  } catch (error) {
    const why = wire.whyUntrusted(error);
    if (why === null) throw error;
    const where = formatAddress(address);
    throw new OpeningRefusedError("untrusted", `${where}: ${why}`);
  }
}

async function ensureLetIn(response: Response, what: string): Promise<void> {
  if (response.ok) return;
  await response.body?.cancel();
  const named = response.headers.get(REFUSAL_HEADER);
  const reason = isOpeningRefusal(named) ? named : "malformed";
  throw new OpeningRefusedError(
    reason,
    `${what} was refused with ${response.status}: ${OPENING_REFUSALS[reason]}`,
  );
}

/**
 * Asks the node at an address for its id. A later call verifies the id.
 *
 * @param wire The dialer.
 * @param address The node's address.
 * @param line The connection.
 * @param signal Ends the request.
 * @returns The unverified id.
 */
export async function askNodeId(
  wire: PeerWire,
  address: HostAndPort,
  line: PeerLine,
  signal: AbortSignal,
): Promise<NodeId> {
  const headers = await askChallenge(wire, address, line, signal);
  return Number(headers.get(NODE_HEADER));
}

async function fetchChallenge(
  { wire, address }: PeerCall,
  line: PeerLine,
  signal: AbortSignal,
): Promise<string> {
  const headers = await askChallenge(wire, address, line, signal);
  return headers.get(CHALLENGE_HEADER) ?? "";
}

async function askChallenge(
  wire: PeerWire,
  address: HostAndPort,
  line: PeerLine,
  signal: AbortSignal,
): Promise<Headers> {
  const request = { method: "GET", headers: new Headers() } as const;
  const response = await orUntrusted(
    wire,
    address,
    () => line.ask(CHALLENGE_PATH, request, signal),
  );
  await ensureLetIn(response, "A request for a challenge");
  await response.body?.cancel();
  ensureUnderstood(response.headers);
  return response.headers;
}

function ensureUnderstood(headers: Headers): void {
  const version = versionIn(headers);
  if (version <= WIRE_VERSION) return;
  throw new OpeningRefusedError(
    "newer_version",
    `Node ${headers.get(NODE_HEADER)} speaks version ${version}, ` +
      `this program knows up to ${WIRE_VERSION}: upgrade this node first`,
  );
}

/** A "removed" refusal must be authenticated, because the agent may close PostgreSQL in response. */
function ensureRemovalProved(
  { authenticator }: PeerCall,
  claim: Claim,
  headers: Headers,
): void {
  if (headers.get(REFUSAL_HEADER) !== "removed") return;
  const content = removedContent(claim);
  const answerer = { ...answererIn(claim, headers), content };
  if (authenticator.checkAnswer(claim, answerer, proofIn(headers))) return;
  throw new OpeningRefusedError(
    "unproven",
    `Node ${claim.to} did not prove that this node was removed`,
  );
}

/**
 * Reads the responder's identity from a response.
 *
 * @param claim The request.
 * @param headers The response headers.
 */
export function answererIn(claim: Claim, headers: Headers): Answerer {
  return {
    nodeId: claim.to,
    incarnation: Number(headers.get(ANSWER_HEADERS.incarnation)),
    bootId: headers.get(ANSWER_HEADERS.bootId) ?? "",
  };
}

/**
 * Fetches a challenge and sends an authenticated request.
 *
 * @param call The two ends.
 * @param request The request.
 * @param line The connection.
 * @param signal Aborts the request and the reading of its response.
 * @returns The response, with its body unread.
 * @throws {OpeningRefusedError} If the peer refused the request, or either end rejects the other.
 * @throws {TypeError} When the connection failed.
 */
export async function callPeer(
  call: PeerCall,
  request: PeerRequest,
  line: PeerLine,
  signal: AbortSignal,
): Promise<PeerAnswer> {
  const { self, peer, authenticator, wire, address } = call;
  const { method, path, body } = request;
  const challenge = await fetchChallenge(call, line, signal);
  const claim: Claim = {
    method,
    path,
    clusterId: self.clusterId,
    from: self.nodeId,
    incarnation: self.incarnation,
    bootId: self.bootId,
    to: peer,
    nonce: randomToken(),
    challenge,
    version: WIRE_VERSION,
    configurationIndex: authenticator.configurationIndex(),
    body: body ?? new Uint8Array(0),
  };
  const headers = claimHeaders(claim, authenticator.prove(claim));
  const asked = { method, headers, ...(body === undefined ? {} : { body }) };
  const response = await orUntrusted(
    wire,
    address,
    () => line.ask(path, asked, signal),
  );
  ensureRemovalProved(call, claim, response.headers);
  await ensureLetIn(response, `${method} ${path} to node ${peer}`);
  return { response, claim };
}
