import { type Clock, formatHostPort, type HostPort } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import {
  type Authenticator,
  removedContent,
  type Responder,
  type SignedRequest,
} from "./auth.ts";
import type { PeerConnection, PeerDialer } from "./dialer.ts";
import {
  CALL_PATH,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  describeOtherProtocol,
  DOWNLOAD_PATH,
  HANDSHAKE_REFUSALS,
  HandshakeRefusedError,
  isHandshakeRefusal,
  NODE_HEADER,
  parseAddress,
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
interface PeerRequest {
  readonly method: "GET" | "POST";
  readonly path: string;
  readonly body?: Uint8Array<ArrayBuffer>;
}

/** The response to an accepted request. */
interface PeerResponse {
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
async function fetchNodeId(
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
function responderOf(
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

/** The target of a call. */
export interface CalledPeer {
  /** Null where only the address is known. */
  readonly id: NodeId | null;
  /** `host:port` */
  readonly address: string;
}

/** The timeout and abort signal of a call. */
export interface NamedCallOptions {
  /** The timeout of the whole call. */
  readonly timeoutMs: number;
  /**
   * Aborts the call.
   *
   * @default {never}
   */
  readonly signal?: AbortSignal;
}

/** The identity and dependencies with which this node calls peers. */
interface PeerCaller {
  readonly self: PeerIdentity;
  readonly authenticator: Authenticator;
  readonly wire: PeerDialer;
  readonly clock: Clock;
}

/**
 * Makes a named call to a peer and authenticates the response.
 *
 * @param caller This node.
 * @param peer The target.
 * @param name The call's name.
 * @param body The request body; under 1 KiB, or Deno's client stalls.
 * @param patience The timeout and abort signal.
 * @returns The response body.
 * @throws {HandshakeRefusedError} If the peer refused the call or failed authentication.
 * @throws {TypeError} When the connection failed.
 */
export async function callByName(
  caller: PeerCaller,
  peer: CalledPeer,
  name: string,
  body: Uint8Array<ArrayBuffer>,
  { timeoutMs, signal }: NamedCallOptions,
): Promise<Uint8Array> {
  const { self, authenticator, wire, clock } = caller;
  const address = parseAddress(peer.address);
  const abort = new AbortController();
  const timer = clock.after(
    timeoutMs,
    () =>
      abort.abort(
        new Error(`${peer.address} did not answer in ${timeoutMs} ms`),
      ),
  );
  const end = (): void => abort.abort(signal?.reason);
  signal?.addEventListener("abort", end);
  if (signal?.aborted) end();
  let connection: PeerConnection | null = null;
  try {
    connection = await wire.dial(address, "h2", abort.signal);
    const id = peer.id ??
      await fetchNodeId(wire, address, connection, abort.signal);
    const call = { self, peer: id, address, authenticator, wire };
    const request = {
      method: "POST",
      path: `${CALL_PATH}${name}`,
      body,
    } as const;
    const { response, signedRequest } = await callPeer(
      call,
      request,
      connection,
      abort.signal,
    );
    const content = await response.bytes();
    verifyResponseProof(caller, signedRequest, response.headers, content);
    return content;
  } finally {
    timer.cancel();
    signal?.removeEventListener("abort", end);
    connection?.close();
  }
}

/**
 * Verifies that a response comes from the peer that was called.
 *
 * @param caller This node.
 * @param signedRequest The request.
 * @param headers The response headers.
 * @param content The response body; null if the proof covers only the responder.
 * @throws {HandshakeRefusedError} If the proof is invalid.
 */
function verifyResponseProof(
  { authenticator }: PeerCaller,
  signedRequest: SignedRequest,
  headers: Headers,
  content: Uint8Array | null,
): void {
  const responder = {
    ...responderOf(signedRequest, headers),
    ...content === null ? {} : { content },
  };
  if (
    authenticator.verifyResponse(signedRequest, responder, readProof(headers))
  ) return;
  throw new HandshakeRefusedError(
    "unproven",
    `Node ${signedRequest.to} did not prove who it is`,
  );
}

/** The timeout and abort signal of a download. */
export interface PeerDownloadOptions {
  /** The longest wait for the response, and then for each chunk. */
  readonly idleTimeoutMs: number;
  /**
   * Aborts the download.
   *
   * @default {never}
   */
  readonly signal?: AbortSignal;
}

/** Aborts when nothing has come for too long. */
function createWatchdog(
  clock: Clock,
  timeoutMs: number,
  abort: AbortController,
  address: string,
): { heard(): void; end(): void } {
  const start = (): { cancel(): void } =>
    clock.after(timeoutMs, () =>
      abort.abort(
        new Error(`${address} has sent nothing for ${timeoutMs} ms`),
      ));
  let timer = start();
  return {
    heard: () => {
      timer.cancel();
      timer = start();
    },
    end: () => timer.cancel(),
  };
}

/**
 * Downloads a named resource from a peer, and authenticates the peer.
 *
 * Uses HTTP/1: TCP flow control then limits the data in flight, and a download has its own connection anyway. The
 * connection closes when the consumer stops iterating.
 *
 * @param caller This node.
 * @param peer The peer.
 * @param name The resource's name.
 * @param patience The idle timeout and abort signal.
 * @returns The chunks as they arrive. The consumer must check that the data is complete.
 * @throws {HandshakeRefusedError} If the peer refused the request or failed authentication.
 * @throws {TypeError} When the connection failed.
 */
export async function* openDownload(
  caller: PeerCaller,
  peer: CalledPeer,
  name: string,
  { idleTimeoutMs, signal }: PeerDownloadOptions,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const { self, authenticator, wire, clock } = caller;
  const address = parseAddress(peer.address);
  const abort = new AbortController();
  const end = (): void => abort.abort(signal?.reason);
  signal?.addEventListener("abort", end);
  if (signal?.aborted) end();
  const watchdog = createWatchdog(clock, idleTimeoutMs, abort, peer.address);
  let connection: PeerConnection | null = null;
  try {
    connection = await wire.dial(address, "http/1.1", abort.signal);
    const id = peer.id ??
      await fetchNodeId(wire, address, connection, abort.signal);
    const call = { self, peer: id, address, authenticator, wire };
    const path = `${DOWNLOAD_PATH}${name}`;
    const request = { method: "POST", path } as const;
    const { response, signedRequest } = await callPeer(
      call,
      request,
      connection,
      abort.signal,
    );
    if (response.body === null) return;
    const reader = response.body.getReader();
    // The signal alone is not enough: Deno forgets it once the response object is garbage-collected.
    const cancel = (): void => void reader.cancel().catch(() => {});
    abort.signal.addEventListener("abort", cancel, { once: true });
    try {
      verifyResponseProof(caller, signedRequest, response.headers, null);
      while (true) {
        watchdog.heard();
        const { done, value } = await reader.read();
        abort.signal.throwIfAborted();
        if (done) return;
        // The time that the consumer spends on a chunk does not count as idle time.
        watchdog.end();
        yield value;
      }
    } finally {
      await reader.cancel().catch(() => {});
    }
  } finally {
    watchdog.end();
    signal?.removeEventListener("abort", end);
    connection?.close();
  }
}
