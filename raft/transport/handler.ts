/**
 * The serving side of the peer protocol. Anyone may reach this port, so a request is bounded in size, time and number
 * before it is authenticated. A node that knows only the cluster secret may make named calls; everything else requires
 * membership.
 *
 * @module
 */
import { endOf, every, messageOf, readBounded, Watchdog } from "../../base/mod.ts";
import type { Incarnation, NodeId } from "../core/mod.ts";
import { removedContent, type SignedRequest } from "./auth.ts";
import { checkAddressed, decodeFrame, type Frame, isMessage } from "./codec.ts";
import type { Peer } from "./peer.ts";
import {
  CALL_PATH,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  DOWNLOAD_PATH,
  HANDSHAKE_REFUSALS,
  identityHeaders,
  MESSAGE_PATH,
  NODE_HEADER,
  pathOf,
  type PeerContext,
  PROOF_HEADER,
  readProof,
  type ServePeer,
  signedRequestOf,
  STREAM_PATH,
  VERSION_HEADER,
} from "./protocol.ts";
import { refuse, refuseBrowser } from "./refusals.ts";

/** How often a download that nobody reads is checked. */
const CHECK_INTERVAL_MS = 250;

/** The authenticated sender of a named call. */
export interface CallingNode {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  /** False for a node that only knows the secret, and may ask to join. */
  readonly isMember: boolean;
}

/** Handles a named call. Errors must be encoded in the response, not thrown. */
type CallHandler = (name: string, body: Uint8Array, caller: CallingNode) => Promise<Uint8Array<ArrayBuffer>>;

/** What a node offers its peers, besides Raft. */
export interface PeerServices {
  /** Handles named calls from authenticated nodes. */
  readonly onCall?: CallHandler;
  /**
   * Returns a download's body for a member, or null if the name is unknown or too many downloads run. The body is read
   * with backpressure, and cancelled when the peer disconnects.
   */
  readonly onDownload?: (name: string) => Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null>;
}

export interface PeerHandlerOptions extends PeerServices {
  /** The host names that this node accepts, besides `localhost` and IP addresses. */
  readonly names: readonly string[];
  readonly isServing: () => boolean;
  /** Returns null if too many unlisted nodes call this one. */
  readonly peerOf: (id: NodeId) => Pick<Peer, "acceptStream" | "receive"> | null;
}

/** Authenticates and routes the requests on the peer port. */
export class PeerHandler {
  readonly #context: PeerContext;
  readonly #options: PeerHandlerOptions;
  /** Counted by address, so that unfinished requests of unauthenticated callers can't crowd out members. */
  readonly #inFlight = new Map<string, number>();

  constructor(context: PeerContext, options: PeerHandlerOptions) {
    this.#context = context;
    this.#options = options;
  }

  readonly serve: ServePeer = async (request, { host, trust }) => {
    const { limits } = this.#context;
    const { names, isServing } = this.#options;
    if (!isServing()) return refuse("unavailable", "The node is not accepting requests now");
    const refusal = refuseBrowser(request, names);
    if (refusal) return refusal;
    const inFlight = this.#inFlight.get(host) ?? 0;
    if (inFlight >= limits.maxServedRequests) return refuse("unavailable", "Too many concurrent requests; try again");

    if (request.method === "GET" && pathOf(request) === CHALLENGE_PATH) return this.#issueChallenge();

    this.#inFlight.set(host, inFlight + 1);
    try {
      return await this.#serveSigned(request, trust);
    } finally {
      const remaining = (this.#inFlight.get(host) ?? 0) - 1;
      if (remaining > 0) this.#inFlight.set(host, remaining);
      else this.#inFlight.delete(host);
    }
  };

  #issueChallenge(): Response {
    const { self, versions, authenticator } = this.#context;
    const headers = {
      [CHALLENGE_HEADER]: authenticator.challenge(),
      [NODE_HEADER]: String(self.nodeId),
      [VERSION_HEADER]: `${versions.min}-${versions.max}`,
    };
    return new Response(null, { status: 204, headers });
  }

  /** Reads and verifies a request, and routes it if it is authentic. `trust` tells the listener that it was. */
  async #serveSigned(raw: Request, trust?: () => void): Promise<Response> {
    const { self, versions, authenticator, limits } = this.#context;
    const body = await this.#readBody(raw);
    if (body === null) {
      return refuse(
        "malformed",
        `The request body timed out, is incomplete or exceeds ${limits.maxRequestBytes} bytes`,
      );
    }

    const request = signedRequestOf(raw, body);
    if (request === null) return refuse("malformed", "The request does not identify its sender");
    const { from, to, version } = request;
    if (version < versions.min || version > versions.max) {
      return refuse("other_protocol", `This node does not support protocol version ${version}`);
    }
    if (request.clusterId !== self.clusterId) return refuse("foreign_cluster", "This node belongs to another cluster");
    if (to !== self.nodeId || from === self.nodeId) return refuse("wrong_node", `This is node ${self.nodeId}`);

    const verdict = authenticator.verifyRequest(request, readProof(raw.headers));
    switch (verdict) {
      case "member":
      case "newcomer":
        trust?.();
        return await this.#route(request, verdict === "member");
      case "removed": {
        // Send only the signature. The caller is not authenticated, and could use an HMAC to guess the secret offline.
        const signed = this.#sign(request, removedContent(request));
        const headers = { ...signed, [PROOF_HEADER]: "" };
        return refuse(verdict, `Node ${from} was removed`, headers);
      }
      case "busy":
        return refuse("unavailable", "Request rate limit exceeded; try again");
      default:
        return refuse(verdict, HANDSHAKE_REFUSALS[verdict]);
    }
  }

  async #route(request: SignedRequest, isMember: boolean): Promise<Response> {
    const { isServing, peerOf, onCall, onDownload } = this.#options;
    const { method, path, body, from, incarnation } = request;
    const isPost = method === "POST";
    const notFound = `${method} ${path} was not found`;
    // Checked again, because the node may have stopped while the body was read.
    if (!isServing()) return refuse("unavailable", "The node is stopping");
    if (isPost && path.startsWith(CALL_PATH) && onCall) {
      const name = path.slice(CALL_PATH.length);
      const caller = { id: from, incarnation, isMember };
      return this.#respond(request, await onCall(name, body, caller));
    }

    // Named calls come first, because a joining node needs them. Every route below is for members only.
    if (!isMember) return refuse("unknown_member", "Only members may use this path");
    if (isPost && path.startsWith(DOWNLOAD_PATH)) {
      const download = await onDownload?.(path.slice(DOWNLOAD_PATH.length));
      if (!download) return refuse("unavailable", `${notFound}, or too many downloads are in progress`);
      return this.#respond(request, this.#whileMember(request, download));
    }
    if (isPost && path === MESSAGE_PATH) return this.#receiveMessage(request);
    if (method === "GET" && path === STREAM_PATH) {
      const stream = peerOf(from)?.acceptStream();
      if (!stream) return refuse("unavailable", "Too many streams from non-members; try again");
      return this.#respond(request, stream);
    }
    return refuse("malformed", notFound);
  }

  /** Delivers a Raft message that was sent as a request, because its sender has no stream to this node. */
  #receiveMessage(request: SignedRequest): Response {
    let frame: Frame;
    try {
      frame = checkAddressed(decodeFrame(request.body), request.from, request.to);
    } catch (error) {
      return refuse("malformed", messageOf(error));
    }
    if (!isMessage(frame)) return refuse("malformed", "Invalid Raft message");
    // Beyond the limit of unlisted peers the message is dropped, which Raft tolerates.
    this.#options.peerOf(request.from)?.receive(frame);
    return this.#respond(request, new Uint8Array());
  }

  /** Returns a signed response. The signature covers a body of bytes, but not a streamed one. */
  #respond(request: SignedRequest, body: Uint8Array<ArrayBuffer> | ReadableStream<Uint8Array>): Response {
    const headers = {
      "content-type": "application/octet-stream",
      "cache-control": "no-store",
      ...this.#sign(request, body instanceof Uint8Array ? body : null),
    };
    return new Response(body, { headers });
  }

  #sign(request: SignedRequest, content: Uint8Array | null): Record<string, string> {
    const { self, authenticator } = this.#context;
    const proof = authenticator.signResponse(request, { ...self, content });
    return identityHeaders(self, proof);
  }

  /** Returns null for a body that is too large, too slow or incomplete. */
  async #readBody(request: Request): Promise<Uint8Array | null> {
    const { clock, limits } = this.#context;
    using watchdog = new Watchdog(clock, undefined);
    watchdog.arm(limits.requestTimeoutMs, "Timed out reading the request body");
    // The caller can break the read in many ways, and the error depends on the listener. All get the same refusal.
    return await readBounded(request.body, limits.maxRequestBytes, watchdog.signal).catch(() => null);
  }

  /**
   * Streams a download only while its reader is a member, and cancels the source on removal, even if nobody reads. A
   * base backup ends with the newest WAL, so a removed member would otherwise get data written after its removal.
   */
  #whileMember({ from, incarnation }: SignedRequest, source: ReadableStream<Uint8Array>): ReadableStream<Uint8Array> {
    const { keys, clock } = this.#context;
    // Assigned by `start`, which the stream's constructor calls before any check can run.
    let fail: (why: Error) => void;
    const check = (): void => {
      const isListed = !keys || keys.memberOf(from)?.incarnation === incarnation;
      if (isListed && this.#options.isServing()) return;
      fail(new Error("The receiving node was removed, or this node is stopping"));
    };
    const timer = every(clock, CHECK_INTERVAL_MS, check);
    const { readable, writable } = new TransformStream<Uint8Array, Uint8Array>({
      start(output): void {
        fail = output.error.bind(output);
      },
      transform(chunk, output): void {
        check();
        output.enqueue(chunk);
      },
    });
    // An error of the pipe reaches the reader through `readable`.
    const piping = source.pipeTo(writable);
    endOf(piping).then(timer.cancel);
    return readable;
  }
}
