/**
 * The calling side of the peer protocol. Each exchange fetches a challenge, sends a signed request, and verifies the
 * response. `handler.ts` is the serving side.
 *
 * @module
 */
import { chunksOf, type Timer, transientChunksOf, Watchdog } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import { removedContent, type Responder, type SignedRequest } from "./auth.ts";
import { createDirectClient, type PeerDialer } from "./dialer.ts";
import { fallbackProxyFor } from "./dns_fallback.ts";
import {
  BOOT_HEADER,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  chooseVersion,
  HANDSHAKE_REFUSALS,
  HandshakeRefusedError,
  INCARNATION_HEADER,
  isHandshakeRefusal,
  NODE_HEADER,
  parseAddress,
  type PeerContext,
  randomToken,
  readProof,
  REFUSAL_HEADER,
  signedRequestHeaders,
  STREAM_PATH,
} from "./protocol.ts";

/**
 * Calls reuse their connections for this long. The limit is short, because a connection to a vanished peer hangs every
 * call.
 */
const SHARED_CLIENT_MS = 1000;

/** The target of a call. */
export interface CalledPeer {
  /** Null if only the address is known. */
  readonly id: NodeId | null;
  /** `host:port` */
  readonly address: string;
}

/**
 * Sends requests to peers with `fetch`, and authenticates both ends. Its methods throw
 * {@linkcode HandshakeRefusedError} if one end rejects the other, and `TypeError` if the connection fails.
 *
 * A stream has an HTTP/2 connection of its own. Other requests use HTTP/1.1: Deno's client leaves Nagle's algorithm on,
 * which costs a request on a new HTTP/2 connection 40 ms, and a failover waits for calls.
 */
export class PeerClient {
  readonly #context: PeerContext;
  readonly #dialer: PeerDialer;
  /**
   * The shared clients, by scheme. An unauthenticated peer can cause many calls, and each TLS handshake takes time and
   * memory.
   */
  readonly #shared = new Map<string, Deno.HttpClient>();
  #retirementTimer: Timer | null = null;
  #isClosed = false;

  constructor(context: PeerContext, dialer: PeerDialer) {
    this.#context = context;
    this.#dialer = dialer;
  }

  /** Posts a body, and returns the authenticated body of the response. */
  async post(
    peer: CalledPeer,
    path: string,
    body: Uint8Array<ArrayBuffer>,
    { timeoutMs, signal }: CallTimeout,
  ): Promise<Uint8Array> {
    using watchdog = new Watchdog(this.#context.clock, signal);
    watchdog.arm(timeoutMs, `${peer.address} did not respond within ${Math.round(timeoutMs)} ms`);
    const { request, response } = await this.#request(peer, path, body, watchdog.signal);
    const content = await response.bytes();
    await this.#verify(request, response, content);
    return content;
  }

  /**
   * Opens a stream or a download. The peer's identity is authenticated, but the body is not. With `reusesBuffer`,
   * the chunks share one buffer, so the caller must copy what it keeps.
   */
  async open(
    peer: CalledPeer,
    path: string,
    signal: AbortSignal,
    { reusesBuffer = path === STREAM_PATH } = {},
  ): Promise<{ readonly bootId: string; readonly chunks: AsyncIterable<Uint8Array<ArrayBuffer>> }> {
    const { request, response } = await this.#request(peer, path, new Uint8Array(), signal);
    const { bootId } = await this.#verify(request, response, null);
    const read = reusesBuffer ? transientChunksOf : chunksOf;
    return { bootId, chunks: read(response, signal) };
  }

  close(): void {
    this.#isClosed = true;
    this.#retireShared();
  }

  /** Closes the shared clients. Requests in flight continue. */
  #retireShared(): void {
    this.#retirementTimer?.cancel();
    this.#retirementTimer = null;
    for (const client of this.#shared.values()) client.close();
    this.#shared.clear();
  }

  #sharedClient(scheme: string, options: Deno.CreateHttpClientOptions): Deno.HttpClient {
    const { clock } = this.#context;
    this.#retirementTimer ??= clock.after(SHARED_CLIENT_MS, () => this.#retireShared());
    const client = this.#shared.get(scheme) ?? createDirectClient({ ...options, http2: false });
    this.#shared.set(scheme, client);
    return client;
  }

  /** Fetches a challenge, and answers it with the request. The response's body is unread. */
  async #request(
    peer: CalledPeer,
    path: string,
    body: Uint8Array<ArrayBuffer>,
    signal: AbortSignal,
  ): Promise<{ request: SignedRequest; response: Response }> {
    const { authenticator } = this.#context;
    const address = parseAddress(peer.address);
    const tls = this.#dialer.tlsOptions();
    const proxy = await fallbackProxyFor(address.host);
    const options: Deno.CreateHttpClientOptions = { ...tls };
    if (proxy) options.proxy = proxy;
    const scheme = tls ? "https" : "http";

    // After close(), nothing would close a shared client, so a late call gets its own too. So does a relayed call:
    // `fetch` looks up the host name even with a proxy, which can take longer than a challenge is valid. Both requests
    // must then use one connection, but a shared client may be retired between them.
    const isStream = path === STREAM_PATH;
    const needsOwnClient = isStream || this.#isClosed || proxy !== null;
    using dedicatedClient = needsOwnClient
      ? createDirectClient({ ...options, http1: !isStream, http2: isStream })
      : null;
    const send = (target: string, init?: RequestInit): Promise<Response> =>
      fetch(`${scheme}://${peer.address}${target}`, {
        ...init,
        client: dedicatedClient ?? this.#sharedClient(scheme, options),
        redirect: "error",
        signal,
      }).catch((error) => this.#rethrowFetchError(peer, error));

    const challenge = await send(CHALLENGE_PATH);
    await challenge.body?.cancel();
    ensureAccepted(challenge, "The authentication challenge request");

    const method = isStream ? "GET" : "POST";
    const request = this.#answerChallenge(challenge.headers, peer, { method, path, body });
    const headers = signedRequestHeaders(request, authenticator.signRequest(request));
    const response = await send(path, { method, headers, body: isStream ? null : body });

    // A node may stop serving clients when it learns of its removal, so that refusal must be authenticated.
    if (response.headers.get(REFUSAL_HEADER) === "removed") {
      const claim = "that this node was removed";
      await this.#verify(request, response, removedContent(request), claim);
    }
    if (!response.ok) await response.body?.cancel();
    ensureAccepted(response, `${method} ${path} to node ${request.to}`);
    return { request, response };
  }

  /** Turns a rejected certificate into a refusal, and rethrows any other error unchanged. */
  #rethrowFetchError(peer: CalledPeer, error: unknown): never {
    const why = this.#dialer.describeTlsError(error);
    if (why === null) throw error;
    throw new HandshakeRefusedError("untrusted", `${peer.address}: ${why}`);
  }

  /** Returns the fields to sign. The challenge also tells the protocol versions, and the ID of an unknown peer. */
  #answerChallenge(
    challenge: Headers,
    peer: CalledPeer,
    { method, path, body }: Pick<SignedRequest, "method" | "path" | "body">,
  ): SignedRequest {
    const { self, versions, keys } = this.#context;
    return {
      method,
      path,
      clusterId: self.clusterId,
      from: self.nodeId,
      incarnation: self.incarnation,
      bootId: self.bootId,
      to: peer.id ?? Number(challenge.get(NODE_HEADER)),
      nonce: randomToken(),
      challenge: challenge.get(CHALLENGE_HEADER) ?? "",
      version: chooseVersion(versions, challenge),
      configurationIndex: keys?.ownIndex() ?? 0,
      body,
    };
  }

  /** Authenticates a response, or throws. `content` is null for a stream. `claim` completes the error message. */
  async #verify(
    request: SignedRequest,
    { headers, body }: Response,
    content: Uint8Array | null,
    claim = "its identity",
  ): Promise<Responder> {
    const { authenticator } = this.#context;
    const responder = {
      nodeId: request.to,
      incarnation: Number(headers.get(INCARNATION_HEADER)),
      bootId: headers.get(BOOT_HEADER) ?? "",
      content,
    };
    if (authenticator.verifyResponse(request, responder, readProof(headers))) return responder;
    // Release the connection. A locked body has already been read.
    if (!body?.locked) await body?.cancel();
    throw new HandshakeRefusedError("unproven", `Node ${request.to} did not prove ${claim}`);
  }
}

/** The limits of a call. */
export interface CallTimeout {
  /** The timeout of the whole call. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal;
}

function ensureAccepted({ ok, status, headers }: Response, what: string): void {
  if (ok) return;
  const header = headers.get(REFUSAL_HEADER) ?? "";
  const reason = isHandshakeRefusal(header) ? header : "malformed";
  throw new HandshakeRefusedError(reason, `${what} was rejected with HTTP ${status}: ${HANDSHAKE_REFUSALS[reason]}`);
}
