import {
  type Clock,
  messageOf,
  pause,
  type RawHandler,
  type RawInfo,
} from "../../base/mod.ts";
import type { Incarnation, Message, NodeId } from "../core/mod.ts";
import {
  type Authenticator,
  type Claim,
  type Proof,
  removedContent,
} from "./auth.ts";
import { decodeFrame } from "./decode.ts";
import type { HelloFrame } from "./frame.ts";
import type { MemberKeys } from "./keys.ts";
import type { HttpTransportLimits } from "./limits.ts";
import { feedWhile } from "./member_feed.ts";
import { beginOn, bodyOf, type Outlet } from "./outgoing_stream.ts";
import {
  ANSWER_HEADERS,
  CALL_PATH,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  claimOf,
  FEED_PATH,
  type LaneName,
  LANES,
  MESSAGE_PATH,
  NODE_HEADER,
  type OpeningRefusal,
  pathOf,
  proofHeaders,
  proofIn,
  REFUSAL_HEADER,
  type Self,
  STREAM_PATH,
  VERSION_HEADER,
  WIRE_VERSION,
} from "./peer_protocol.ts";

/** Options for {@linkcode createHandler}. */
export interface HandlerOptions {
  readonly self: Self;
  readonly authenticator: Authenticator;
  /** Who the members are; null where they know each other by the secret alone. */
  readonly keys: Pick<MemberKeys, "memberOf"> | null;
  /** The host names that this node accepts, besides IP addresses. */
  readonly names: ReadonlySet<string>;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
  /** Whether the node accepts requests now. */
  readonly isServing: () => boolean;
  /** Whether an injected partition separates this node from a peer. */
  readonly isCut: (peer: NodeId) => boolean;
  /** Creates the sending end of a stream; null if too many unknown peers have one. */
  readonly openOutlet: (
    peer: NodeId,
    lane: LaneName,
    hello: HelloFrame,
  ) => Outlet | null;
  /** Receives a message from an authenticated member. */
  readonly onMessage: (message: Message) => void;
  /** Handles named calls from authenticated peers; null if there are none. */
  readonly onCall: CallHandler | null;
  /** Serves downloads to authenticated members; null if there are none. */
  readonly onFeed: FeedHandler | null;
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
export type FeedHandler = (
  name: string,
) => Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null>;

/** How long a request is held during an injected partition, as a multiple of `openTimeoutMs`. */
const PATIENCE_RATIO = 2;

const STATUS: Readonly<Record<OpeningRefusal, number>> = {
  malformed: 400,
  wrong_secret: 401,
  stale_challenge: 401,
  unproven: 401,
  wrong_key: 401,
  unknown_member: 403,
  removed: 410,
  newer_version: 400,
  foreign_cluster: 403,
  wrong_node: 421,
  wrong_name: 421,
  untrusted: 421,
  unavailable: 503,
};

function refuse(
  reason: OpeningRefusal,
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

/** Reads a request body; null if it is too large, too slow or incomplete. */
async function readBody(
  request: Request,
  { limits, clock }: HandlerOptions,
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
function answerHeaders(
  claim: Claim,
  { self, authenticator }: HandlerOptions,
  content?: Uint8Array,
): Readonly<Record<string, string>> {
  const { nodeId, incarnation, bootId } = self;
  const answerer = { nodeId, incarnation, bootId };
  return answererHeaders(
    self,
    authenticator.proveAnswer(
      claim,
      content === undefined ? answerer : { ...answerer, content },
    ),
  );
}

function answererHeaders(
  { incarnation, bootId }: Self,
  proof: Proof,
): Readonly<Record<string, string>> {
  return {
    [ANSWER_HEADERS.incarnation]: String(incarnation),
    [ANSWER_HEADERS.bootId]: bootId,
    ...proofHeaders(proof),
  };
}

/** Refuses a removed member. The caller is not authenticated, so the response has no HMAC. */
function refuseRemoved(
  claim: Claim,
  { self, authenticator }: HandlerOptions,
): Response {
  const { nodeId, incarnation, bootId } = self;
  const content = removedContent(claim);
  const answerer = { nodeId, incarnation, bootId, content };
  return refuse(
    "removed",
    `Node ${claim.from} was removed`,
    answererHeaders(self, authenticator.proveToStranger(claim, answerer)),
  );
}

/** Authenticates a request. Returns the caller's status, or the refusal to send. */
function examine(
  claim: Claim,
  proof: Proof,
  options: HandlerOptions,
): "member" | "newcomer" | Response {
  const { self, authenticator } = options;
  if (claim.version > WIRE_VERSION) {
    return refuse(
      "newer_version",
      `Node ${claim.from} speaks version ${claim.version}, ` +
        `this one knows up to ${WIRE_VERSION}: upgrade node ${self.nodeId} first`,
    );
  }
  if (claim.clusterId !== self.clusterId) {
    return refuse("foreign_cluster", "This node belongs to another cluster");
  }
  if (claim.to !== self.nodeId || claim.from === self.nodeId) {
    return refuse("wrong_node", `This is node ${self.nodeId}`);
  }
  const verdict = authenticator.check(claim, proof);
  switch (verdict) {
    case "member":
    case "newcomer":
      return verdict;
    case "removed":
      return refuseRemoved(claim, options);
    case "unknown_member":
      return refuse(verdict, "This node does not know the caller as a member");
    case "wrong_key":
      return refuse(
        verdict,
        `The request is not signed with the key of node ${claim.from}`,
      );
    case "wrong_secret":
      return refuse(
        "wrong_secret",
        "The request does not prove that it knows the cluster's secret",
      );
    case "stale_challenge":
      return refuse(
        "stale_challenge",
        "The challenge was used before or has expired; ask for another",
      );
    case "busy":
      return refuse(
        "unavailable",
        "Too many requests within a short time; try again",
      );
  }
}

function serveStream(
  claim: Claim,
  options: HandlerOptions,
  { answerRaw }: RawInfo,
): Response {
  const lane = LANES.find((name) => `${STREAM_PATH}${name}` === claim.path);
  if (claim.method !== "GET" || lane === undefined) {
    return refuse("malformed", `There is no ${claim.method} ${claim.path}`);
  }
  const { clusterId, ...answerer } = options.self;
  const proof = options.authenticator.proveAnswer(claim, answerer);
  const hello: HelloFrame = {
    type: "hello",
    clusterId,
    ...answerer,
    proof: proof.mac,
    signature: proof.signature,
  };
  const outlet = options.openOutlet(claim.from, lane, hello);
  if (outlet === null) {
    return refuse(
      "unavailable",
      "Too many non-members have a stream; try again",
    );
  }
  const headers = {
    "content-type": "application/octet-stream",
    "cache-control": "no-store",
  };
  if (answerRaw === undefined) {
    return new Response(bodyOf(outlet), { headers });
  }
  answerRaw((line) => beginOn(outlet, line));
  return new Response(null, { headers });
}

function serveMessage(
  claim: Claim,
  body: Uint8Array<ArrayBuffer>,
  options: HandlerOptions,
): Response {
  try {
    const frame = decodeFrame(body);
    const fits = frame.type === "message" &&
      frame.message.from === claim.from &&
      frame.message.to === claim.to;
    if (!fits) {
      return refuse(
        "malformed",
        "The body is not a message from the caller to this node",
      );
    }
    options.onMessage(frame.message);
    return new Response(null, { status: 204 });
  } catch (error) {
    return refuse("malformed", messageOf(error));
  }
}

/** Simulates a partition: responds only after the caller has disconnected or must have timed out. */
async function keepSilent(
  request: Request,
  { clock, limits }: HandlerOptions,
): Promise<Response> {
  const patienceMs = PATIENCE_RATIO * limits.openTimeoutMs;
  await pause(clock, patienceMs, request.signal);
  return refuse("unavailable", "The caller is cut off from this node");
}

async function serve(
  request: Request,
  options: HandlerOptions,
  info: RawInfo,
): Promise<Response> {
  const body = await readBody(request, options);
  if (body === null) {
    return refuse(
      "malformed",
      `The request body timed out, is incomplete or exceeds ${options.limits.maxRequestBytes} bytes`,
    );
  }
  const claim = claimOf(request, body);
  if (claim === null) {
    return refuse("malformed", "The request does not identify its sender");
  }
  const standing = examine(claim, proofIn(request.headers), options);
  if (standing instanceof Response) return standing;
  if (!options.isServing()) {
    return refuse("unavailable", "The node is stopping");
  }
  if (options.isCut(claim.from)) return await keepSilent(request, options);
  const isMember = standing === "member";
  if (claim.path.startsWith(CALL_PATH) && claim.method === "POST") {
    return await serveCall(claim, body, isMember, options);
  }
  if (!isMember) {
    return refuse("unknown_member", "Only members may use this path");
  }
  if (claim.method !== "POST") return serveStream(claim, options, info);
  if (claim.path === MESSAGE_PATH) return serveMessage(claim, body, options);
  if (claim.path.startsWith(FEED_PATH)) return await serveFeed(claim, options);
  return refuse("malformed", `There is no ${claim.method} ${claim.path}`);
}

/** Serves a named call, and signs the response including its body. */
async function serveCall(
  claim: Claim,
  body: Uint8Array<ArrayBuffer>,
  isMember: boolean,
  options: HandlerOptions,
): Promise<Response> {
  const name = claim.path.slice(CALL_PATH.length);
  const { from: id, incarnation } = claim;
  const caller = { id, incarnation, isMember };
  const content = await options.onCall?.(name, body, caller);
  if (content === undefined) {
    return refuse("malformed", `There is no ${claim.method} ${claim.path}`);
  }
  return new Response(content, {
    headers: {
      "content-type": "application/json",
      ...answerHeaders(claim, options, content),
    },
  });
}

/** Version 0.1.0 lists members without their incarnations. */
function isListed(claim: Claim, { keys }: HandlerOptions): boolean {
  if (keys === null) return true;
  const listed = keys.memberOf(claim.from)?.incarnation;
  return listed === 0 || listed === claim.incarnation;
}

/** Serves a download. As with a stream, the proof covers the responder, not the body. */
async function serveFeed(
  claim: Claim,
  options: HandlerOptions,
): Promise<Response> {
  const body = await options.onFeed?.(claim.path.slice(FEED_PATH.length)) ??
    null;
  if (body === null) {
    return refuse(
      "unavailable",
      `There is no ${claim.method} ${claim.path}, or no room for another`,
    );
  }
  const isAllowed = (): boolean =>
    options.isServing() && isListed(claim, options);
  return new Response(feedWhile(body, isAllowed, options.clock), {
    headers: {
      "content-type": "application/octet-stream",
      "cache-control": "no-store",
      ...answerHeaders(claim, options),
    },
  });
}

/**
 * Refuses requests from web pages. Peers send no `Origin`, and use an IP address or one of the node's own host names.
 * Refusing other names prevents DNS rebinding.
 */
function refusePage(
  { headers, url }: Request,
  names: ReadonlySet<string>,
): Response | null {
  if (headers.has("origin")) {
    return refuse("malformed", "Only nodes are served here, no web pages");
  }
  const hostname = URL.parse(url)?.hostname ?? "";
  const isAddress = /^\[|^\d+(\.\d+){3}$/.test(hostname);
  if (isAddress || names.has(hostname)) return null;
  return refuse(
    "wrong_name",
    `This node is not called "${hostname}"; use its raft.advertise or IP address`,
  );
}

/**
 * Creates the HTTP handler for peer requests.
 *
 * @param options This node's identity, limits and callbacks.
 * @returns The handler.
 */
export function createHandler(options: HandlerOptions): RawHandler {
  const { authenticator, limits } = options;
  // Counted by address, so that a stranger's unfinished requests take no place from members.
  const servedByHost = new Map<string, number>();
  return async (request, info) => {
    if (!options.isServing()) {
      return refuse("unavailable", "The node is not accepting requests now");
    }
    const refusal = refusePage(request, options.names);
    if (refusal !== null) return refusal;
    const host = "hostname" in info.remoteAddr ? info.remoteAddr.hostname : "";
    const served = servedByHost.get(host) ?? 0;
    if (served >= limits.maxServedRequests) {
      return refuse("unavailable", "Too many requests at once; try again");
    }
    if (request.method === "GET" && pathOf(request) === CHALLENGE_PATH) {
      const challenge = authenticator.challenge();
      return new Response(null, {
        status: 204,
        headers: {
          [CHALLENGE_HEADER]: challenge,
          [NODE_HEADER]: String(options.self.nodeId),
          [VERSION_HEADER]: String(WIRE_VERSION),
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
