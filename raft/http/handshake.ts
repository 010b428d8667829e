import { type Clock, messageOf } from "../../base/mod.ts";
import type { SignedRequest } from "./auth.ts";
import { callPeer, type PeerCall, withTlsErrors } from "./call.ts";
import { type Frame, FrameError, type HelloFrame } from "./frame.ts";
import {
  createFrameDecoder,
  decodeChunk,
  type FrameDecoder,
} from "./frame_decoder.ts";
import type { HttpTransportLimits } from "./limits.ts";
import {
  type ChannelName,
  type HandshakeRefusal,
  HandshakeRefusedError,
  STREAM_PATH,
  SWITCHING_PROTOCOLS,
} from "./peer_protocol.ts";
import type { StreamConnection } from "./stream_connection.ts";

/** Which stream to open. */
export interface HandshakeOptions {
  readonly call: PeerCall;
  readonly lane: ChannelName;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
}

/** An established stream from an authenticated peer. */
export interface OpenedStream {
  readonly kind: "opened";
  /** The connection, which the caller must close. */
  readonly line: StreamConnection;
  readonly hello: HelloFrame;
  /** The frames that arrived together with the hello. */
  readonly first: readonly Frame[];
  readonly decoder: FrameDecoder;
  /** The request's nonce if the connection was upgraded, otherwise null. */
  readonly upgradeNonce: string | null;
}

/** Why a handshake failed. */
export type HandshakeFailure =
  /** Nothing listens at the peer's address. */
  | { readonly kind: "refused" }
  /** The peer refused this node, or failed authentication. */
  | {
    readonly kind: "turned_away";
    readonly reason: HandshakeRefusal;
    readonly why: string;
  }
  /** A timeout or another failure that says nothing about the peer's process. */
  | { readonly kind: "unanswered"; readonly why: string };

/**
 * Opens a stream to a peer, up to its hello.
 *
 * @param options The peer and the channel.
 * @param abort Aborts the handshake, and later the stream. This function aborts it on timeout.
 * @returns The stream, or why there is none.
 */
export async function openStream(
  options: HandshakeOptions,
  abort: AbortController,
): Promise<OpenedStream | HandshakeFailure> {
  const { call, limits, clock } = options;
  const { signal } = abort;
  let line: StreamConnection | null = null;
  const timer = clock.after(limits.openTimeoutMs, () => {
    const why = `The peer did not answer within ${limits.openTimeoutMs} ms`;
    abort.abort(new DOMException(why, "AbortError"));
  });
  try {
    const { wire, address } = call;
    line = await withTlsErrors(
      wire,
      address,
      () => wire.connect(address, signal),
    );
    return await performHandshake(options, line, signal);
  } catch (error) {
    line?.close();
    if (error instanceof Deno.errors.ConnectionRefused) {
      return { kind: "refused" };
    }
    const why = messageOf(error);
    if (!(error instanceof HandshakeRefusedError)) {
      return { kind: "unanswered", why };
    }
    return { kind: "turned_away", reason: error.reason, why };
  } finally {
    timer.cancel();
  }
}

/**
 * Checks that every message is from the stream's peer to this node, that no second hello follows, and nothing after a move.
 *
 * @param call The two ends.
 * @param frames The frames after the hello.
 * @throws {FrameError} If a frame fails the check.
 */
export function checkAddressed(call: PeerCall, frames: readonly Frame[]): void {
  for (const frame of frames) {
    if (frame.type === "hello") throw new FrameError("Stream has two hellos");
    if (frame.type === "moved" && frame !== frames.at(-1)) {
      throw new FrameError("Stream goes on after it has moved");
    }
    if (frame.type !== "message") continue;
    const { from, to } = frame.message;
    if (from === call.peer && to === call.self.nodeId) continue;
    throw new FrameError(
      `Node ${call.peer} sent a message from node ${from} to node ${to}`,
    );
  }
}

async function performHandshake(
  { call, lane: channel, limits }: HandshakeOptions,
  connection: StreamConnection,
  signal: AbortSignal,
): Promise<OpenedStream> {
  const request = { method: "GET", path: `${STREAM_PATH}${channel}` } as const;
  if (channel === "main" && call.self.nodeId < call.peer) {
    connection.wantUpgrade();
  }
  const { signedRequest, response } = await callPeer(
    call,
    request,
    connection,
    signal,
  );
  const decoder = createFrameDecoder(limits);
  const [hello, first] = await readHello(connection, decoder);
  checkHello(call, signedRequest, hello);
  checkAddressed(call, first);
  const isUpgraded = response.status === SWITCHING_PROTOCOLS;
  const upgradeNonce = isUpgraded ? signedRequest.nonce : null;
  return {
    kind: "opened",
    line: connection,
    hello,
    first,
    decoder,
    upgradeNonce,
  };
}

async function readHello(
  connection: StreamConnection,
  decoder: FrameDecoder,
): Promise<[HelloFrame, Frame[]]> {
  while (true) {
    const chunk = await connection.read();
    if (!chunk) throw new FrameError("Stream ended before its hello");
    const [hello, ...rest] = decodeChunk(decoder, chunk);
    if (hello === undefined) continue;
    if (hello.type !== "hello") throw new FrameError("Stream has no hello");
    return [hello, rest];
  }
}

function checkHello(
  call: PeerCall,
  signedRequest: SignedRequest,
  hello: HelloFrame,
): void {
  if (hello.clusterId !== call.self.clusterId) {
    throw new HandshakeRefusedError(
      "foreign_cluster",
      "The peer belongs to another cluster",
    );
  }
  if (hello.nodeId !== call.peer) {
    throw new HandshakeRefusedError(
      "wrong_node",
      `The peer is node ${hello.nodeId}`,
    );
  }
  const { proof: mac, signature } = hello;
  if (
    !call.authenticator.verifyResponse(signedRequest, hello, { mac, signature })
  ) {
    throw new HandshakeRefusedError(
      "unproven",
      "The peer's hello failed authentication",
    );
  }
}
