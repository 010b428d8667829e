import type { Incarnation, Message, NodeId } from "../core/mod.ts";

/** Thrown for bytes that are not a valid frame. */
export class FrameError extends Error {
  override readonly name = "FrameError";
}

/** The first frame of every stream. It identifies the sender. */
export interface HelloFrame {
  readonly type: "hello";
  readonly clusterId: string;
  readonly nodeId: NodeId;
  readonly incarnation: Incarnation;
  /** A random id, new at every process start. */
  readonly bootId: string;
  /** The sender's proof that it knows the secret. */
  readonly proof: string;
  /** The sender's signatures; empty if it has no key. */
  readonly signature: string;
}

/** A keep-alive, also used to measure the round-trip time. */
export interface PingFrame {
  readonly type: "ping";
  /** The sender's clock, echoed by a {@linkcode PongFrame}. */
  readonly sentAtMs: number;
}

/** Answers a ping, on the stream of the other direction. */
export interface PongFrame {
  readonly type: "pong";
  readonly sentAtMs: number;
}

/** Asks the receiver to open the bulk channel, because snapshot chunks are queued. */
export interface WantBulkFrame {
  readonly type: "want_bulk";
}

/** The last frame on a stream's own connection: the stream goes on over an upgraded one. */
export interface MovedFrame {
  readonly type: "moved";
  /** The nonce of the request that upgraded that connection. */
  readonly nonce: string;
}

/** Opaque bytes between the application layers of two peers. Dropped if there is no stream. */
export interface NoteFrame {
  readonly type: "note";
  readonly data: Uint8Array;
}

/** A message of the core. */
export interface MessageFrame {
  readonly type: "message";
  readonly message: Message;
}

/** Everything that a stream carries. */
export type Frame =
  | HelloFrame
  | PingFrame
  | PongFrame
  | WantBulkFrame
  | MovedFrame
  | NoteFrame
  | MessageFrame;

/** The first byte of a frame's content, for the transport's own frames. */
export const CONTROL_CODES = {
  hello: 1,
  ping: 2,
  pong: 3,
  want_bulk: 4,
  note: 5,
  moved: 6,
} as const;

/** A message frame's first byte is this value plus the kind's position in {@linkcode MESSAGE_KINDS}. */
export const FIRST_MESSAGE_CODE = 16;

/** The kinds of messages by their code on the wire: append only. */
export const MESSAGE_KINDS = [
  "pre_vote",
  "pre_vote_response",
  "vote",
  "vote_response",
  "append",
  "append_response",
  "heartbeat",
  "heartbeat_response",
  "snapshot_chunk",
  "snapshot_response",
  "timeout_now",
  "transfer_request",
  "forward",
  "forward_refused",
  "read_index",
  "read_index_response",
] as const satisfies readonly Message["kind"][];

/** The kinds of entries by their code on the wire. */
export const ENTRY_KINDS = ["noop", "configuration", "command"] as const;

/** Why a proposal was refused, by its code on the wire. */
export const PROPOSAL_REFUSALS = [
  "not_leader",
  "busy",
  "transferring",
  "too_large",
] as const;

/** The bytes before a frame's content: its length. */
export const FRAME_HEADER_BYTES = 4;
