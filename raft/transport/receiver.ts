import { once } from "node:events";
import {
  backoffMs,
  type Clock,
  type DuplexConnection,
  type HostPort,
  messageOf,
  pause,
  probePort,
  type Random,
  type Tasks,
  withDeadline,
} from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import type { SignedRequest } from "./auth.ts";
import { callPeer, type PeerCall, withTlsErrors } from "./call.ts";
import { createFrameDecoder, decodeChunk, type FrameDecoder } from "./codec.ts";
import type { PeerContext, StreamConnection } from "./dialer.ts";
import { type Frame, FrameError, type HelloFrame } from "./frame.ts";
import {
  type ChannelName,
  type HandshakeRefusal,
  HandshakeRefusedError,
  type HttpTransportLimits,
  STREAM_PATH,
  SWITCHING_PROTOCOLS,
} from "./peer_protocol.ts";

const PROBES_AFTER_BREAK = 3;
/**
 * After this many failures the peer is not just restarting, so retries slow down. When it returns, it opens a stream,
 * which triggers a reconnect at once.
 */
const MANY_REFUSALS = 64;

/** The receiving side of one peer: the streams that this node opens to it. */
export interface Receiver {
  readonly options: ReceiverOptions;
  /** The target for new streams; null without an address. */
  call: PeerCall | null;
  /** Keeps the main stream open; null without an address. */
  main: ReconnectingStream | null;
  /** The bulk stream; null while there is none. */
  bulk: IncomingStream | null;
  /** The refusals reported since a stream was last established. */
  readonly reported: Set<HandshakeRefusal>;
  /** The boot id in the peer's last hello. */
  bootId: string | null;
  /** When the main stream was established; null without one. */
  sinceMs: number | null;
  /** The last round-trip time; null until measured. */
  rttMs: number | null;
}

/** Options for {@linkcode createReceiver}. */
interface ReceiverOptions {
  readonly context: PeerContext;
  readonly peer: NodeId;
  readonly tasks: Tasks;
  readonly onMessage: (message: Message) => void;
  readonly onNote: (data: Uint8Array) => void;
  /** Sends a frame to the peer on the main channel. */
  readonly answer: (frame: Frame) => void;
  /** Returns the connection that the peer upgraded with a nonce; null if it has ended. */
  readonly takeUpgraded: (nonce: string) => DuplexConnection | null;
}

/**
 * Makes the receiving side of a peer.
 *
 * @param options The peer and the callbacks.
 * @returns The receiver, without a stream.
 */
export function createReceiver(options: ReceiverOptions): Receiver {
  return {
    options,
    call: null,
    main: null,
    bulk: null,
    reported: new Set(),
    bootId: null,
    sinceMs: null,
    rttMs: null,
  };
}

/**
 * Closes the current streams and connects to a new address.
 *
 * @param receiver The receiver.
 * @param address The peer's address; null to stay disconnected.
 */
export function setReceiverAddress(
  receiver: Receiver,
  address: HostPort | null,
): void {
  const { context, peer, tasks } = receiver.options;
  if (receiver.bulk !== null) closeIncomingStream(receiver.bulk);
  if (receiver.main !== null) stopReconnectingStream(receiver.main);
  receiver.bulk = null;
  receiver.main = null;
  receiver.call = null;
  receiver.sinceMs = null;
  if (address === null) return;
  const { self, authenticator, wire } = context;
  const call = { self, peer, address, authenticator, wire };
  const reconnecting = createMainStream(receiver, call);
  receiver.call = call;
  receiver.main = reconnecting;
  tasks.own(runReconnectingStream(reconnecting));
}

/**
 * Skips the main stream's retry delay, because the peer is known to be up.
 *
 * @param receiver The receiver.
 */
export function reconnectReceiver({ main: reconnecting }: Receiver): void {
  if (reconnecting !== null) reconnectNow(reconnecting);
}

/**
 * Checks the streams' timeouts. Call it every `pingIntervalMs`.
 *
 * @param receiver The receiver.
 */
export function tickReceiver({ main: reconnecting, bulk }: Receiver): void {
  if (reconnecting !== null) tickReconnectingStream(reconnecting);
  if (bulk !== null) tickIncomingStream(bulk);
}

/**
 * Reports that the peer refused this node: once per reason, until a stream is established.
 *
 * @param receiver The receiver.
 * @param reason The reason code.
 * @param why The error text.
 */
export function reportHandshakeRefusal(
  receiver: Receiver,
  reason: HandshakeRefusal,
  why: string,
): void {
  const { context, peer } = receiver.options;
  if (receiver.reported.has(reason)) return;
  receiver.reported.add(reason);
  context.onTrouble(peer, why);
  context.onRefused(peer, reason);
}

function createMainStream(
  receiver: Receiver,
  call: PeerCall,
): ReconnectingStream {
  const { context, peer, tasks, takeUpgraded } = receiver.options;
  return createReconnectingStream({
    ...context,
    call,
    tasks,
    takeUpgraded,
    onEstablished: (hello) => takeHello(receiver, hello),
    onEnd: (end) => takeEnd(receiver, end),
    onFrames: (frames) => {
      for (const frame of frames) takeFrame(receiver, frame);
    },
    onGone: () => context.events.gone(peer),
  });
}

function takeHello(receiver: Receiver, hello: HelloFrame): void {
  const { context, peer } = receiver.options;
  const { bootId } = receiver;
  const replaced = bootId !== null && bootId !== hello.bootId;
  receiver.bootId = hello.bootId;
  receiver.sinceMs = context.clock.nowMs();
  receiver.reported.clear();
  if (replaced) context.events.gone(peer);
  context.events.present(peer);
}

function takeEnd(receiver: Receiver, end: StreamEnd): void {
  const { context, peer } = receiver.options;
  receiver.sinceMs = null;
  if (end.kind === "turned_away") {
    reportHandshakeRefusal(receiver, end.reason, end.why);
  }
  if (end.kind !== "broken") return;
  context.onTrouble(peer, `The stream from the peer broke: ${end.why}`);
}

function takeFrame(receiver: Receiver, frame: Frame): void {
  const { context, onMessage, answer } = receiver.options;
  switch (frame.type) {
    case "message":
      return onMessage(frame.message);
    case "ping":
      return answer({ ...frame, type: "pong" });
    case "pong":
      receiver.rttMs = context.clock.nowMs() - frame.sentAtMs;
      return;
    case "want_bulk":
      return openBulk(receiver);
    case "note":
      return receiver.options.onNote(frame.data);
    case "hello":
    case "moved":
      return;
  }
}

function openBulk(receiver: Receiver): void {
  const { context, tasks } = receiver.options;
  const { call } = receiver;
  if (receiver.bulk !== null || call === null) return;
  const stream = createIncomingStream({
    ...context,
    call,
    tasks,
    lane: "bulk",
    takeUpgraded: () => null,
    onEstablished: () => {},
    onFrames: (frames) => {
      for (const frame of frames) {
        if (frame.type === "message") receiver.options.onMessage(frame.message);
      }
    },
  });
  receiver.bulk = stream;
  tasks.own(
    runIncomingStream(stream).then(() => {
      if (receiver.bulk === stream) receiver.bulk = null;
    }),
  );
}

/** Keeps the main channel's stream from one peer open, reconnecting as needed. */
interface ReconnectingStream {
  readonly options: ReconnectingStreamOptions;
  readonly stopping: AbortController;
  /** The current stream, established or connecting; null before the first. */
  stream: IncomingStream | null;
  /** Aborted to skip the current or the next retry delay. */
  waiting: AbortController;
  /** How many attempts in a row have failed. */
  failures: number;
  /** How many streams in a row broke within `stableMs`. */
  quickBreaks: number;
  /** Whether a stream broke and nothing was seen of the peer since. */
  broke: boolean;
}

/** Options for {@linkcode createReconnectingStream}. */
interface ReconnectingStreamOptions
  extends Omit<IncomingStreamOptions, "lane"> {
  readonly random: Random;
  /** Called when a stream ends or an attempt fails. */
  readonly onEnd: (end: StreamEnd) => void;
  /** Called when a stream broke and the peer's port now refuses connections. */
  readonly onGone: () => void;
}

/**
 * Creates a reconnecting stream.
 *
 * @param options The peer and the callbacks.
 * @returns The stream; start it with `runReconnectingStream`.
 */
function createReconnectingStream(
  options: ReconnectingStreamOptions,
): ReconnectingStream {
  return {
    options,
    stopping: new AbortController(),
    stream: null,
    waiting: new AbortController(),
    failures: 0,
    quickBreaks: 0,
    broke: false,
  };
}

/**
 * Connects and reconnects. Resolves after `stopReconnectingStream`, when all work has ended.
 *
 * @param reconnecting The stream; it can be run only once.
 */
async function runReconnectingStream(
  reconnecting: ReconnectingStream,
): Promise<void> {
  const { limits, clock, random } = reconnecting.options;
  const { signal } = reconnecting.stopping;
  while (!signal.aborted) {
    reconnecting.stream = nextStream(reconnecting);
    const end = await runIncomingStream(reconnecting.stream);
    if (signal.aborted) return;
    // A `reconnectNow` call from before the break is stale.
    if (end.kind === "broken") reconnecting.waiting = new AbortController();
    const delayMs = retryDelayMs(
      await recordStreamEnd(reconnecting, end),
      limits,
      random,
    );
    if (signal.aborted) return;
    if (delayMs > 0) await pause(clock, delayMs, reconnecting.waiting.signal);
    reconnecting.waiting = new AbortController();
  }
}

/**
 * Skips the retry delay, because the peer has just connected to this node.
 *
 * @param reconnecting The reconnecting stream.
 */
function reconnectNow(reconnecting: ReconnectingStream): void {
  reconnecting.waiting.abort();
}

/**
 * Checks the current stream's timeouts. Call it every `pingIntervalMs`.
 *
 * @param reconnecting The reconnecting stream.
 */
function tickReconnectingStream(reconnecting: ReconnectingStream): void {
  if (reconnecting.stream !== null) tickIncomingStream(reconnecting.stream);
}

/**
 * Ends the stream and all attempts.
 *
 * @param reconnecting The reconnecting stream.
 */
function stopReconnectingStream(reconnecting: ReconnectingStream): void {
  reconnecting.stopping.abort();
  reconnecting.waiting.abort();
  if (reconnecting.stream !== null) closeIncomingStream(reconnecting.stream);
}

function nextStream(reconnecting: ReconnectingStream): IncomingStream {
  const { options } = reconnecting;
  return createIncomingStream({
    ...options,
    lane: "main",
    onEstablished: (hello: HelloFrame) => {
      reconnecting.broke = false;
      options.onEstablished(hello);
    },
  });
}

/** Records how a stream or attempt ended, and returns the inputs for the retry delay. */
async function recordStreamEnd(
  reconnecting: ReconnectingStream,
  end: StreamEnd,
): Promise<RetryState> {
  const { options } = reconnecting;
  options.onEnd(end);
  if (end.kind !== "broken") {
    reconnecting.failures += 1;
    const refused = end.kind === "refused";
    if (refused) noteRefused(reconnecting);
    return { failures: reconnecting.failures, refused };
  }
  reconnecting.broke = true;
  reconnecting.failures = 0;
  if (end.stoodMs >= options.limits.stableMs) reconnecting.quickBreaks = 0;
  // Two processes with the same id must not disconnect each other in a tight loop, so the reconnect is delayed. The
  // port probe is not: a dead peer should be detected quickly.
  const refused = reconnecting.quickBreaks > 0 &&
    await refusesNow(reconnecting);
  if (refused) noteRefused(reconnecting);
  return { failures: reconnecting.quickBreaks++, refused };
}

function noteRefused(reconnecting: ReconnectingStream): void {
  if (reconnecting.broke) reconnecting.options.onGone();
  reconnecting.broke = false;
}

/** Probes the port a few times, because a dying process may close its streams before its listener. */
async function refusesNow(reconnecting: ReconnectingStream): Promise<boolean> {
  const { limits, clock, call } = reconnecting.options;
  const { signal } = reconnecting.stopping;
  for (let look = 1; look <= PROBES_AFTER_BREAK; look++) {
    const reached = await withDeadline(
      clock,
      limits.openTimeoutMs,
      signal,
      (within) => probePort(call.address, within),
    );
    if (signal.aborted) return false;
    if (reached.kind === "refused") return true;
    await pause(clock, limits.retryMinMs, signal);
  }
  return false;
}

/** How a stream ended, or why its handshake failed. */
type StreamEnd =
  | HandshakeFailure
  /** The stream was established and then ended. */
  | { readonly kind: "broken"; readonly stoodMs: number; readonly why: string };

/** The receiving end of a stream that this node opens. */
interface IncomingStream {
  readonly options: IncomingStreamOptions;
  /** Ends the stream. */
  readonly abort: AbortController;
  /** Null until the handshake has succeeded. */
  opened: OpenedStream | null;
  // Counts ticks instead of time, so that a stalled local event loop does not make peers look silent.
  ticksSinceBytes: number;
  ticksSinceMessage: number;
}

/** Options for {@linkcode createIncomingStream}. */
interface IncomingStreamOptions extends HandshakeOptions {
  readonly tasks: Tasks;
  /** Returns the connection that the peer upgraded with a nonce; null if it has ended. */
  readonly takeUpgraded: (nonce: string) => DuplexConnection | null;
  /** Called when the handshake succeeds. */
  readonly onEstablished: (hello: HelloFrame) => void;
  /** Receives frames whose sender and receiver were checked. */
  readonly onFrames: (frames: readonly Frame[]) => void;
}

/**
 * Makes the receiving end of a stream.
 *
 * @param options The peer and the callbacks.
 * @returns The stream; start it with `runIncomingStream`.
 */
function createIncomingStream(
  options: IncomingStreamOptions,
): IncomingStream {
  return {
    options,
    abort: new AbortController(),
    opened: null,
    ticksSinceBytes: 0,
    ticksSinceMessage: 0,
  };
}

/**
 * Opens the stream on its own connection, and receives frames until it ends.
 *
 * @param stream The stream; it runs once.
 * @returns How it ended.
 */
async function runIncomingStream(
  stream: IncomingStream,
): Promise<StreamEnd> {
  const { options, abort } = stream;
  try {
    const opened = await openStream(options, abort);
    if (opened.kind !== "opened") return opened;
    const sinceMs = options.clock.nowMs();
    stream.opened = opened;
    options.onEstablished(opened.hello);
    options.tasks.own(readConnections(stream, opened));
    if (!abort.signal.aborted) await once(abort.signal, "abort");
    const stoodMs = options.clock.nowMs() - sinceMs;
    return { kind: "broken", stoodMs, why: messageOf(abort.signal.reason) };
  } finally {
    end(stream, "The stream is over");
  }
}

/**
 * Closes a silent stream or an idle bulk stream. Call it every `pingIntervalMs`.
 *
 * @param stream The stream.
 */
function tickIncomingStream(stream: IncomingStream): void {
  if (stream.opened === null) return;
  const { limits, lane: channel } = stream.options;
  const { silenceMs, bulkIdleMs, pingIntervalMs } = limits;
  stream.ticksSinceBytes += 1;
  stream.ticksSinceMessage += 1;
  if (stream.ticksSinceBytes > Math.ceil(silenceMs / pingIntervalMs)) {
    end(stream, "The peer sent no data within the timeout");
  }
  if (channel !== "bulk") return;
  if (stream.ticksSinceMessage > Math.ceil(bulkIdleMs / pingIntervalMs)) {
    end(stream, "The bulk stream was idle");
  }
}

/**
 * Closes a stream, or aborts its handshake.
 *
 * @param stream The stream.
 */
function closeIncomingStream(stream: IncomingStream): void {
  end(stream, "The node closed the stream");
}

function end({ abort }: IncomingStream, why: string): void {
  abort.abort(new DOMException(why, "AbortError"));
}

/** Reads the stream's own connection, and then the one to which it moves. */
async function readConnections(
  stream: IncomingStream,
  { line, decoder, first }: OpenedStream,
): Promise<void> {
  const nonce = await readFrames(stream, line, decoder, first);
  line.close();
  if (nonce === null) return;
  const { takeUpgraded, limits } = stream.options;
  const next = takeUpgraded(nonce);
  if (next === null) return end(stream, "The stream moved to no connection");
  const again = await readFrames(stream, next, createFrameDecoder(limits), []);
  if (again !== null) end(stream, "The stream moved twice");
  next.end();
}

/**
 * Reads until the connection ends. A shared connection outlives this stream, because this node still sends on it.
 * What arrives then is discarded.
 *
 * @returns The nonce of the connection to which the stream moves; null if it has ended.
 */
async function readFrames(
  stream: IncomingStream,
  line: Pick<DuplexConnection, "read">,
  decoder: FrameDecoder,
  first: readonly Frame[],
): Promise<string | null> {
  const { signal } = stream.abort;
  let frames = first;
  while (true) {
    deliverFrames(stream, frames);
    const last = frames.at(-1);
    if (last?.type === "moved") return signal.aborted ? null : last.nonce;
    try {
      const chunk = await line.read();
      if (!chunk) throw new FrameError("The peer ended the stream");
      frames = signal.aborted ? [] : decodeChunk(decoder, chunk);
      checkAddressed(stream.options.call, frames);
    } catch (error) {
      end(stream, messageOf(error));
      return null;
    }
  }
}

function deliverFrames(stream: IncomingStream, frames: readonly Frame[]): void {
  const { onFrames } = stream.options;
  stream.ticksSinceBytes = 0;
  if (frames.length === 0 || stream.abort.signal.aborted) return;
  if (frames.some((frame) => frame.type === "message")) {
    stream.ticksSinceMessage = 0;
  }
  onFrames(frames);
}

/** Which stream to open. */
interface HandshakeOptions {
  readonly call: PeerCall;
  readonly lane: ChannelName;
  readonly limits: HttpTransportLimits;
  readonly clock: Clock;
}

/** An established stream from an authenticated peer. */
interface OpenedStream {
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
type HandshakeFailure =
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
function checkAddressed(call: PeerCall, frames: readonly Frame[]): void {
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

/** The inputs of the retry delay. */
interface RetryState {
  /** How many attempts in a row did not lead to a stream that lasted. */
  readonly failures: number;
  /** Whether the last connection was refused. */
  readonly refused: boolean;
}

/**
 * Returns the delay before the next attempt to open a stream.
 *
 * @param state The earlier attempts.
 * @param limits The transport's limits.
 * @param random The source of jitter.
 * @returns The delay, 0 for the first attempt.
 */
export function retryDelayMs(
  state: RetryState,
  limits: HttpTransportLimits,
  random: Random,
): number {
  if (state.failures === 0) return 0;
  const isRestart = state.refused && state.failures <= MANY_REFUSALS;
  const delayMs = backoffMs(state.failures, {
    firstMs: limits.retryMinMs,
    maxMs: isRestart ? limits.retryRefusedMs : limits.retryMaxMs,
  });
  return delayMs * (0.5 + random.next() / 2);
}
