import type { DuplexConnection, HostPort, Tasks } from "../../base/mod.ts";
import type { Message, NodeId } from "../core/mod.ts";
import type { PeerCall } from "./call.ts";
import type { PeerContext } from "./context.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import {
  closeIncomingStream,
  createIncomingStream,
  type IncomingStream,
  runIncomingStream,
  type StreamEnd,
  tickIncomingStream,
} from "./incoming_stream.ts";
import type { HandshakeRefusal } from "./peer_protocol.ts";
import {
  createReconnectingStream,
  type ReconnectingStream,
  reconnectNow,
  runReconnectingStream,
  stopReconnectingStream,
  tickReconnectingStream,
} from "./reconnecting_stream.ts";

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
export interface ReceiverOptions {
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
