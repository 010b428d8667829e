import { formatHostPort, type HostPort } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import {
  type Authenticator,
  removedContent,
  type Responder,
  type SignedRequest,
} from "./auth.ts";
import type { PeerDialer } from "./dialer.ts";
import type { PeerConnection } from "./peer_connection.ts";
import {
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  describeOtherProtocol,
  HANDSHAKE_REFUSALS,
  HandshakeRefusedError,
  isHandshakeRefusal,
  NODE_HEADER,
  type PeerIdentity,
  randomToken,
  readProof,
  readWireVersion,
  REFUSAL_HEADER,
  RESPONDER_HEADERS,
  signedRequestHeaders,
  SWITCHING_PROTOCOLS,
  WIRE_VERSION,
} from "./peer_protocol.ts";

/** The two ends of a call, and how to connect and authenticate. */
export interface PeerCall {
  readonly self: PeerIdentity;
  readonly peer: NodeId;
  readonly address: HostPort;
  readonly authenticator: Authenticator;
  readonly wire: PeerDialer;
}

/** One request. */
export interface PeerRequest {
  readonly method: "GET" | "POST";
  readonly path: string;
  readonly body?: Uint8Array<ArrayBuffer>;
}

/** The response to an accepted request. */
export interface PeerResponse {
  readonly response: Response;
  /** The request, needed to verify the response's proof. */
  readonly signedRequest: SignedRequest;
}

/**
 * Runs a connect or a request, and distinguishes a rejected certificate from a network failure.
 *
 * @param wire The dialer.
 * @param address The peer's address.
 * @param run The operation.
 * @returns The result of `run`.
 * @throws {HandshakeRefusedError} If either end rejects the other's certificate.
 */
export async function withTlsErrors<T>(
  wire: PeerDialer,
  address: HostPort,
  run: () => Promise<T>,
): Promise<T> {
  try {
    return await run();
  } catch (error) {
    const why = wire.describeTlsError(error);
    if (why === null) throw error;
    const where = formatHostPort(address);
    throw new HandshakeRefusedError("untrusted", `${where}: ${why}`);
  }
}

async function ensureAccepted(response: Response, what: string): Promise<void> {
  if (response.ok || response.status === SWITCHING_PROTOCOLS) return;
  await response.body?.cancel();
  const named = response.headers.get(REFUSAL_HEADER);
  const reason = isHandshakeRefusal(named) ? named : "malformed";
  throw new HandshakeRefusedError(
    reason,
    `${what} was refused with ${response.status}: ${
      HANDSHAKE_REFUSALS[reason]
    }`,
  );
}

/**
 * Asks the node at an address for its id. A later call verifies the id.
 *
 * @param wire The dialer.
 * @param address The node's address.
 * @param connection The connection.
 * @param signal Ends the request.
 * @returns The unverified id.
 */
export async function fetchNodeId(
  wire: PeerDialer,
  address: HostPort,
  connection: PeerConnection,
  signal: AbortSignal,
): Promise<NodeId> {
  const headers = await requestChallenge(wire, address, connection, signal);
  return Number(headers.get(NODE_HEADER));
}

async function fetchChallenge(
  { wire, address }: PeerCall,
  connection: PeerConnection,
  signal: AbortSignal,
): Promise<string> {
  const headers = await requestChallenge(wire, address, connection, signal);
  return headers.get(CHALLENGE_HEADER) ?? "";
}

async function requestChallenge(
  wire: PeerDialer,
  address: HostPort,
  connection: PeerConnection,
  signal: AbortSignal,
): Promise<Headers> {
  const request = { method: "GET", headers: new Headers() } as const;
  const response = await withTlsErrors(
    wire,
    address,
    () => connection.request(CHALLENGE_PATH, request, signal),
  );
  await ensureAccepted(response, "A request for a challenge");
  await response.body?.cancel();
  ensureSameProtocol(response.headers);
  return response.headers;
}

function ensureSameProtocol(headers: Headers): void {
  const version = readWireVersion(headers);
  if (version === WIRE_VERSION) return;
  throw new HandshakeRefusedError(
    "other_protocol",
    describeOtherProtocol(Number(headers.get(NODE_HEADER)), version),
  );
}

/** A "removed" refusal must be authenticated, because the agent may close PostgreSQL in response. */
function ensureRemovalProved(
  { authenticator }: PeerCall,
  signedRequest: SignedRequest,
  headers: Headers,
): void {
  if (headers.get(REFUSAL_HEADER) !== "removed") return;
  const content = removedContent(signedRequest);
  const responder = { ...responderOf(signedRequest, headers), content };
  if (
    authenticator.verifyResponse(signedRequest, responder, readProof(headers))
  ) return;
  throw new HandshakeRefusedError(
    "unproven",
    `Node ${signedRequest.to} did not prove that this node was removed`,
  );
}

/**
 * Reads the responder's identity from a response.
 *
 * @param signedRequest The request.
 * @param headers The response headers.
 */
export function responderOf(
  signedRequest: SignedRequest,
  headers: Headers,
): Responder {
  return {
    nodeId: signedRequest.to,
    incarnation: Number(headers.get(RESPONDER_HEADERS.incarnation)),
    bootId: headers.get(RESPONDER_HEADERS.bootId) ?? "",
  };
}

/**
 * Fetches a challenge and sends an authenticated request.
 *
 * @param call The two ends.
 * @param request The request.
 * @param connection The connection.
 * @param signal Aborts the request and the reading of its response.
 * @returns The response, with its body unread.
 * @throws {HandshakeRefusedError} If the peer refused the request, or either end rejects the other.
 * @throws {TypeError} When the connection failed.
 */
export async function callPeer(
  call: PeerCall,
  request: PeerRequest,
  connection: PeerConnection,
  signal: AbortSignal,
): Promise<PeerResponse> {
  const { self, peer, authenticator, wire, address } = call;
  const { method, path, body } = request;
  const challenge = await fetchChallenge(call, connection, signal);
  const signedRequest: SignedRequest = {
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
  const headers = signedRequestHeaders(
    signedRequest,
    authenticator.signRequest(signedRequest),
  );
  const asked = { method, headers, ...(body === undefined ? {} : { body }) };
  const response = await withTlsErrors(
    wire,
    address,
    () => connection.request(path, asked, signal),
  );
  ensureRemovalProved(call, signedRequest, response.headers);
  await ensureAccepted(response, `${method} ${path} to node ${peer}`);
  return { response, signedRequest };
}
