import type { Message, NodeId } from "../core/mod.ts";
import type { HostAndPort } from "./address.ts";
import type { PeerCall } from "./call.ts";
import type { PeerContext } from "./context.ts";
import { type Edge, passIn } from "./fault_injector.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import {
  closeStream,
  createStreamIn,
  runStream,
  type StreamEnd,
  type StreamIn,
  tickStream,
} from "./incoming_stream.ts";
import type { OpeningRefusal } from "./peer_protocol.ts";
import {
  createInlet,
  hurryInlet,
  type Inlet,
  runInlet,
  stopInlet,
  tickInlet,
} from "./reconnecting_stream.ts";
import type { Tasks } from "./tasks.ts";

/** The receiving side of one peer: the streams that this node opens to it. */
export interface Receiver {
  readonly options: ReceiverOptions;
  /** The target for new streams; null without an address. */
  call: PeerCall | null;
  /** Keeps the main stream open; null without an address. */
  inlet: Inlet | null;
  /** The bulk stream; null while there is none. */
  bulk: StreamIn | null;
  /** The refusals reported since a stream was last established. */
  readonly reported: Set<OpeningRefusal>;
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
  readonly edge: Edge;
  readonly tasks: Tasks;
  readonly onMessage: (message: Message) => void;
  readonly onNote: (data: Uint8Array) => void;
  /** Sends a frame to the peer on the main channel. */
  readonly answer: (frame: Frame) => void;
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
    inlet: null,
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
export function moveReceiver(
  receiver: Receiver,
  address: HostAndPort | null,
): void {
  const { context, peer, tasks } = receiver.options;
  if (receiver.bulk !== null) closeStream(receiver.bulk);
  if (receiver.inlet !== null) stopInlet(receiver.inlet);
  receiver.bulk = null;
  receiver.inlet = null;
  receiver.call = null;
  receiver.sinceMs = null;
  if (address === null) return;
  const { self, authenticator, wire } = context;
  const call = { self, peer, address, authenticator, wire };
  const inlet = inletFor(receiver, call);
  receiver.call = call;
  receiver.inlet = inlet;
  tasks.own(runInlet(inlet));
}

/**
 * Skips the main stream's retry delay, because the peer is known to be up.
 *
 * @param receiver The receiver.
 */
export function hurryReceiver({ inlet }: Receiver): void {
  if (inlet !== null) hurryInlet(inlet);
}

/**
 * Checks the streams' timeouts. Call it every `pingIntervalMs`.
 *
 * @param receiver The receiver.
 */
export function tickReceiver({ inlet, bulk }: Receiver): void {
  if (inlet !== null) tickInlet(inlet);
  if (bulk !== null) tickStream(bulk);
}

/**
 * Reports that the peer refused this node: once per reason, until a stream is established.
 *
 * @param receiver The receiver.
 * @param reason The reason code.
 * @param why The error text.
 */
export function noteTurnedAway(
  receiver: Receiver,
  reason: OpeningRefusal,
  why: string,
): void {
  const { context, peer } = receiver.options;
  if (receiver.reported.has(reason)) return;
  receiver.reported.add(reason);
  context.onTrouble(peer, why);
  context.onRefused(peer, reason);
}

function inletFor(receiver: Receiver, call: PeerCall): Inlet {
  const { context, peer, edge } = receiver.options;
  return createInlet({
    ...context,
    call,
    edge,
    onStanding: (hello) => takeHello(receiver, hello),
    onEnd: (end) => takeEnd(receiver, end),
    onFrames: (frames) => {
      for (const frame of frames) passIn(edge, frame, receiver, takeFrame);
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
    noteTurnedAway(receiver, end.reason, end.why);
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
      return;
  }
}

/** Pings on the bulk channel are only keep-alives. The round trip is measured on the main channel. */
function takeBulkFrame(receiver: Receiver, frame: Frame): void {
  if (frame.type === "message") receiver.options.onMessage(frame.message);
}

function openBulk(receiver: Receiver): void {
  const { context, edge, tasks } = receiver.options;
  const { call } = receiver;
  if (receiver.bulk !== null || call === null) return;
  const stream = createStreamIn({
    ...context,
    call,
    edge,
    lane: "bulk",
    onStanding: () => {},
    onFrames: (frames) => {
      for (const frame of frames) passIn(edge, frame, receiver, takeBulkFrame);
    },
  });
  receiver.bulk = stream;
  tasks.own(
    runStream(stream).then(() => {
      if (receiver.bulk === stream) receiver.bulk = null;
    }),
  );
}
