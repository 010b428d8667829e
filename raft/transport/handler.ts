import {
  type Clock,
  every,
  messageOf,
  type RawHandler,
  type RawHandlerInfo,
} from "../../base/mod.ts";
import type { Incarnation, Message, NodeId } from "../core/mod.ts";
import {
  type Authenticator,
  type AuthProof,
  type MemberKeys,
  removedContent,
  type SignedRequest,
} from "./auth.ts";
import { decodeFrame } from "./codec.ts";
import type { HelloFrame } from "./frame.ts";
import {
  attachRawConnection,
  createStreamBody,
  type OutgoingStream,
} from "./outgoing_stream.ts";
import {
  CALL_PATH,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  type ChannelName,
  CHANNELS,
  describeOtherProtocol,
  DOWNLOAD_PATH,
  type HttpTransportLimits,
  MESSAGE_PATH,
  NODE_HEADER,
  pathOf,
  type PeerIdentity,
  proofHeaders,
  readProof,
  refusalResponse,
  refuseBrowserRequest,
  RESPONDER_HEADERS,
  signedRequestOf,
  STREAM_PATH,
  SWITCHING_PROTOCOLS,
  UPGRADE_HEADERS,
  UPGRADE_PROTOCOL,
  VERSION_HEADER,
  WIRE_VERSION,
} from "./peer_protocol.ts";

const UPGRADED = { status: SWITCHING_PROTOCOLS, headers: UPGRADE_HEADERS };
/** How often a feed that nobody reads is checked. */
const CHECK_INTERVAL_MS = 250;

/** Options for {@linkcode createPeerHandler}. */
export interface PeerHandlerOptions {
  readonly self: PeerIdentity;
  readonly authenticator: Authenticator;
  /** Who the members are; null where they know each other by the secret alone. */
  readonly keys: Pick<MemberKeys, "memberOf"> | null;
  /** The host names that this node accepts, besides IP addresses. */
  readonly names: ReadonlySet<string>;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  /** Whether the node accepts requests now. */
  readonly isServing: () => boolean;
  /** Creates the sending end of a stream; null if too many unknown peers have one. */
  readonly openOutgoingStream: (
    request: SignedRequest,
    channel: ChannelName,
    hello: HelloFrame,
  ) => OutgoingStream | null;
  /** Receives a message from an authenticated member. */
  readonly onMessage: (message: Message) => void;
  /** Handles named calls from authenticated peers; null if there are none. */
  readonly onCall: CallHandler | null;
  /** Serves downloads to authenticated members; null if there are none. */
  readonly onDownload: DownloadHandler | null;
}

/** The authenticated sender of a named call. */
export interface CallingNode {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  /** False for a node that only knows the secret, and may ask to join. */
  readonly isMember: boolean;
}

/** Handles a named call. Errors must be encoded in the response, not thrown. */
export type CallHandler = (
  name: string,
  body: Uint8Array,
  caller: CallingNode,
) => Promise<Uint8Array<ArrayBuffer>>;

/**
 * Returns a download's body, or null if the name is unknown or too many downloads run. The body is read with
 * backpressure, and cancelled when the peer disconnects.
 */
export type DownloadHandler = (
  name: string,
) => Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null>;

/** Reads a request body; null if it is too large, too slow or incomplete. */
async function readBody(
  request: Request,
  { limits, clock }: PeerHandlerOptions,
): Promise<Uint8Array<ArrayBuffer> | null> {
  const bytes = new Uint8Array(limits.maxRequestBytes);
  if (request.body === null) return bytes.subarray(0, 0);
  const reader = request.body.getReader();
  let filled = 0;
  let late = false;
  const timer = clock.after(limits.requestTimeoutMs, () => {
    late = true;
    reader.cancel().catch(() => {});
  });
  try {
    while (true) {
      const { value, done } = await reader.read();
      if (done) return late ? null : bytes.subarray(0, filled);
      if (filled + value.length > bytes.length) {
        await reader.cancel();
        return null;
      }
      bytes.set(value, filled);
      filled += value.length;
    }
  } catch {
    return null;
  } finally {
    timer.cancel();
  }
}

/** The response headers that identify and authenticate this node. */
function signedResponseHeaders(
  signedRequest: SignedRequest,
  { self, authenticator }: PeerHandlerOptions,
  content?: Uint8Array,
): Readonly<Record<string, string>> {
  const { nodeId, incarnation, bootId } = self;
  const responder = { nodeId, incarnation, bootId };
  return responderHeaders(
    self,
    authenticator.signResponse(
      signedRequest,
      content === undefined ? responder : { ...responder, content },
    ),
  );
}

function responderHeaders(
  { incarnation, bootId }: PeerIdentity,
  proof: AuthProof,
): Readonly<Record<string, string>> {
  return {
    [RESPONDER_HEADERS.incarnation]: String(incarnation),
    [RESPONDER_HEADERS.bootId]: bootId,
    ...proofHeaders(proof),
  };
}

/** Refuses a removed member. The caller is not authenticated, so the response has no HMAC. */
function refuseRemoved(
  signedRequest: SignedRequest,
  { self, authenticator }: PeerHandlerOptions,
): Response {
  const { nodeId, incarnation, bootId } = self;
  const content = removedContent(signedRequest);
  const responder = { nodeId, incarnation, bootId, content };
  return refusalResponse(
    "removed",
    `Node ${signedRequest.from} was removed`,
    responderHeaders(
      self,
      authenticator.signWithKeysOnly(signedRequest, responder),
    ),
  );
}

/** Authenticates a request. Returns the caller's status, or the refusal to send. */
function authenticateRequest(
  signedRequest: SignedRequest,
  proof: AuthProof,
  options: PeerHandlerOptions,
): "member" | "newcomer" | Response {
  const { self, authenticator } = options;
  if (signedRequest.version !== WIRE_VERSION) {
    return refusalResponse(
      "other_protocol",
      describeOtherProtocol(signedRequest.from, signedRequest.version),
    );
  }
  if (signedRequest.clusterId !== self.clusterId) {
    return refusalResponse(
      "foreign_cluster",
      "This node belongs to another cluster",
    );
  }
  if (signedRequest.to !== self.nodeId || signedRequest.from === self.nodeId) {
    return refusalResponse("wrong_node", `This is node ${self.nodeId}`);
  }
  const verdict = authenticator.verifyRequest(signedRequest, proof);
  switch (verdict) {
    case "member":
    case "newcomer":
      return verdict;
    case "removed":
      return refuseRemoved(signedRequest, options);
    case "unknown_member":
      return refusalResponse(
        verdict,
        "This node does not know the caller as a member",
      );
    case "wrong_key":
      return refusalResponse(
        verdict,
        `The request is not signed with the key of node ${signedRequest.from}`,
      );
    case "wrong_secret":
      return refusalResponse(
        "wrong_secret",
        "The request does not prove that it knows the cluster's secret",
      );
    case "stale_challenge":
      return refusalResponse(
        "stale_challenge",
        "The challenge was used before or has expired; ask for another",
      );
    case "busy":
      return refusalResponse(
        "unavailable",
        "Too many requests within a short time; try again",
      );
  }
}

function serveStream(
  signedRequest: SignedRequest,
  options: PeerHandlerOptions,
  { answerRaw }: RawHandlerInfo,
  upgrade: string | null,
): Response {
  const channel = CHANNELS.find((name) =>
    `${STREAM_PATH}${name}` === signedRequest.path
  );
  if (signedRequest.method !== "GET" || channel === undefined) {
    return refusalResponse(
      "malformed",
      `There is no ${signedRequest.method} ${signedRequest.path}`,
    );
  }
  const { clusterId, ...responder } = options.self;
  const proof = options.authenticator.signResponse(signedRequest, responder);
  const hello: HelloFrame = {
    type: "hello",
    clusterId,
    ...responder,
    proof: proof.mac,
    signature: proof.signature,
  };
  const outgoing = options.openOutgoingStream(
    signedRequest,
    channel,
    hello,
  );
  if (outgoing === null) {
    return refusalResponse(
      "unavailable",
      "Too many non-members have a stream; try again",
    );
  }
  const headers = {
    "content-type": "application/octet-stream",
    "cache-control": "no-store",
  };
  if (answerRaw === undefined) {
    return new Response(createStreamBody(outgoing), { headers });
  }
  const upgrades = channel === "main" && upgrade === UPGRADE_PROTOCOL;
  answerRaw((line) => {
    if (upgrades) outgoing.upgraded = { nonce: signedRequest.nonce, line };
    return attachRawConnection(outgoing, line);
  });
  return new Response(null, upgrades ? UPGRADED : { headers });
}

function serveMessage(
  signedRequest: SignedRequest,
  body: Uint8Array<ArrayBuffer>,
  options: PeerHandlerOptions,
): Response {
  try {
    const frame = decodeFrame(body);
    const fits = frame.type === "message" &&
      frame.message.from === signedRequest.from &&
      frame.message.to === signedRequest.to;
    if (!fits) {
      return refusalResponse(
        "malformed",
        "The body is not a message from the caller to this node",
      );
    }
    options.onMessage(frame.message);
    return new Response(null, { status: 204 });
  } catch (error) {
    return refusalResponse("malformed", messageOf(error));
  }
}

async function serve(
  request: Request,
  options: PeerHandlerOptions,
  info: RawHandlerInfo,
): Promise<Response> {
  const body = await readBody(request, options);
  if (body === null) {
    return refusalResponse(
      "malformed",
      `The request body timed out, is incomplete or exceeds ${options.limits.maxRequestBytes} bytes`,
    );
  }
  const signedRequest = signedRequestOf(request, body);
  if (signedRequest === null) {
    return refusalResponse(
      "malformed",
      "The request does not identify its sender",
    );
  }
  const standing = authenticateRequest(
    signedRequest,
    readProof(request.headers),
    options,
  );
  if (standing instanceof Response) return standing;
  info.trust?.();
  if (!options.isServing()) {
    return refusalResponse("unavailable", "The node is stopping");
  }
  const isMember = standing === "member";
  if (
    signedRequest.path.startsWith(CALL_PATH) && signedRequest.method === "POST"
  ) {
    return await serveCall(signedRequest, body, isMember, options);
  }
  if (!isMember) {
    return refusalResponse("unknown_member", "Only members may use this path");
  }
  if (signedRequest.method !== "POST") {
    const upgrade = request.headers.get("upgrade");
    return serveStream(signedRequest, options, info, upgrade);
  }
  if (signedRequest.path === MESSAGE_PATH) {
    return serveMessage(signedRequest, body, options);
  }
  if (signedRequest.path.startsWith(DOWNLOAD_PATH)) {
    return await serveDownload(signedRequest, options);
  }
  return refusalResponse(
    "malformed",
    `There is no ${signedRequest.method} ${signedRequest.path}`,
  );
}

/** Serves a named call, and signs the response including its body. */
async function serveCall(
  signedRequest: SignedRequest,
  body: Uint8Array<ArrayBuffer>,
  isMember: boolean,
  options: PeerHandlerOptions,
): Promise<Response> {
  const name = signedRequest.path.slice(CALL_PATH.length);
  const { from: id, incarnation } = signedRequest;
  const caller = { id, incarnation, isMember };
  const content = await options.onCall?.(name, body, caller);
  if (content === undefined) {
    return refusalResponse(
      "malformed",
      `There is no ${signedRequest.method} ${signedRequest.path}`,
    );
  }
  return new Response(content, {
    headers: {
      "content-type": "application/json",
      ...signedResponseHeaders(signedRequest, options, content),
    },
  });
}

function isListed(
  signedRequest: SignedRequest,
  { keys }: PeerHandlerOptions,
): boolean {
  if (keys === null) return true;
  const listed = keys.memberOf(signedRequest.from)?.incarnation;
  return listed === signedRequest.incarnation;
}

/** Serves a download. As with a stream, the proof covers the responder, not the body. */
async function serveDownload(
  signedRequest: SignedRequest,
  options: PeerHandlerOptions,
): Promise<Response> {
  const body = await options.onDownload?.(
    signedRequest.path.slice(DOWNLOAD_PATH.length),
  ) ??
    null;
  if (body === null) {
    return refusalResponse(
      "unavailable",
      `There is no ${signedRequest.method} ${signedRequest.path}, or no room for another`,
    );
  }
  const isAllowed = (): boolean =>
    options.isServing() && isListed(signedRequest, options);
  return new Response(feedWhile(body, isAllowed, options.clock), {
    headers: {
      "content-type": "application/octet-stream",
      "cache-control": "no-store",
      ...signedResponseHeaders(signedRequest, options),
    },
  });
}

/**
 * Creates the HTTP handler for peer requests.
 *
 * @param options This node's identity, limits and callbacks.
 * @returns The handler.
 */
export function createPeerHandler(options: PeerHandlerOptions): RawHandler {
  const { authenticator, limits } = options;
  // Counted by address, so that a stranger's unfinished requests take no place from members.
  const servedByHost = new Map<string, number>();
  return async (request, info) => {
    if (!options.isServing()) {
      return refusalResponse(
        "unavailable",
        "The node is not accepting requests now",
      );
    }
    const refusal = refuseBrowserRequest(request, options.names);
    if (refusal !== null) return refusal;
    const host = "hostname" in info.remoteAddr ? info.remoteAddr.hostname : "";
    const served = servedByHost.get(host) ?? 0;
    if (served >= limits.maxServedRequests) {
      return refusalResponse(
        "unavailable",
        "Too many requests at once; try again",
      );
    }
    if (request.method === "GET" && pathOf(request) === CHALLENGE_PATH) {
      const challenge = authenticator.challenge();
      return new Response(null, {
        status: 204,
        headers: {
          [CHALLENGE_HEADER]: challenge,
          [NODE_HEADER]: String(options.self.nodeId),
          [VERSION_HEADER]: String(WIRE_VERSION),
          ...(info.answerRaw === undefined ? {} : UPGRADE_HEADERS),
        },
      });
    }
    servedByHost.set(host, served + 1);
    try {
      return await serve(request, options, info);
    } finally {
      const left = (servedByHost.get(host) ?? 0) - 1;
      if (left > 0) servedByHost.set(host, left);
      else servedByHost.delete(host);
    }
  };
}

type Feed = ReadableStream<Uint8Array<ArrayBuffer>>;

/**
 * Passes a feed on while its reader is allowed to have it. A copy of a database ends with the newest WAL, so a
 * member that opens one and reads it after its removal would get what was written since.
 *
 * @param feed The source; it is cancelled when the permission ends, also while nobody reads.
 * @param isAllowed Whether the reader may still have it.
 * @param clock The clock.
 */
function feedWhile(
  feed: Feed,
  isAllowed: () => boolean,
  clock: Clock,
): Feed {
  const reader = feed.getReader();
  let hasEnded = false;
  const end = async (): Promise<void> => {
    hasEnded = true;
    timer.cancel();
    // A source that has failed rejects this, and has ended anyway.
    await reader.cancel().catch(() => {});
  };
  const timer = every(clock, CHECK_INTERVAL_MS, () => {
    if (!isAllowed()) void end();
  });
  return new ReadableStream({
    pull: async (controller) => {
      try {
        const { done, value } = await reader.read();
        if (hasEnded || !isAllowed()) {
          throw new Error("The reader was removed, or this node is stopping");
        }
        if (!done) return controller.enqueue(value);
        timer.cancel();
        controller.close();
      } catch (error) {
        await end();
        throw error;
      }
    },
    cancel: end,
  }, { highWaterMark: 0 });
}
