import {
  type ByteWriter,
  invariant,
  writeByte,
  writeBytes,
  writeU32,
} from "../../base/mod.ts";
import type { Incarnation, Message, NodeId } from "../core/mod.ts";

/** A message frame's first byte is this value plus the kind's position in {@linkcode MESSAGE_KINDS}. */
export const FIRST_MESSAGE_CODE = 16;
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
const TWO_TO_32 = 0x100000000;
const FLOAT = new DataView(new ArrayBuffer(8));
const TEXT_ENCODER = new TextEncoder();
const TEXT_DECODER = new TextDecoder("utf-8", { fatal: true });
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
interface PingFrame {
  readonly type: "ping";
  /** The sender's clock, echoed by a {@linkcode PongFrame}. */
  readonly sentAtMs: number;
}

/** Answers a ping, on the stream of the other direction. */
interface PongFrame {
  readonly type: "pong";
  readonly sentAtMs: number;
}

/** Asks the receiver to open the bulk channel, because snapshot chunks are queued. */
interface WantBulkFrame {
  readonly type: "want_bulk";
}

/** The last frame on a stream's own connection: the stream goes on over an upgraded one. */
export interface MovedFrame {
  readonly type: "moved";
  /** The nonce of the request that upgraded that connection. */
  readonly nonce: string;
}

/** Opaque bytes between the application layers of two peers. Dropped if there is no stream. */
interface NoteFrame {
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

/** Writes true or false. */
export function putBoolean(writer: ByteWriter, value: boolean): void {
  writeByte(writer, value ? 1 : 0);
}

/** Writes a node's id, 0 for none. */
export function putNodeId(writer: ByteWriter, value: number): void {
  invariant(isNodeId(value) || value === 0, `${value} is no node id`);
  writeByte(writer, value >>> 8);
  writeByte(writer, value & 0xff);
}

/** Writes a whole number from 0 to 2^53 - 1. */
export function putUint53(writer: ByteWriter, value: number): void {
  invariant(
    Number.isSafeInteger(value) && value >= 0,
    `${value} is no whole number from 0 to 2^53 - 1`,
  );
  writeU32(writer, Math.floor(value / TWO_TO_32));
  writeU32(writer, value >>> 0);
}

/** Writes any finite number. */
export function putFloat64(writer: ByteWriter, value: number): void {
  invariant(Number.isFinite(value), `${value} is not finite`);
  FLOAT.setFloat64(0, value);
  writeU32(writer, FLOAT.getUint32(0));
  writeU32(writer, FLOAT.getUint32(4));
}

/** Writes bytes with their length. */
export function putBytes(writer: ByteWriter, value: Uint8Array): void {
  writeU32(writer, value.length);
  writeBytes(writer, value);
}

/** Writes a value as JSON, with its length. */
export function putJson(writer: ByteWriter, value: unknown): void {
  putBytes(writer, TEXT_ENCODER.encode(JSON.stringify(value)));
}

/** The content of one frame and the read offset. */
export interface ByteReader {
  readonly bytes: Uint8Array<ArrayBuffer>;
  readonly view: DataView;
  at: number;
}

/**
 * Makes a reader.
 *
 * @param bytes The input. Byte fields are returned as views of it.
 * @returns The reader, at the first byte.
 */
export function createByteReader(bytes: Uint8Array<ArrayBuffer>): ByteReader {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  return { bytes, view, at: 0 };
}

/** Returns how many bytes are left. */
export function bytesLeft(reader: ByteReader): number {
  return reader.bytes.length - reader.at;
}

function advance(reader: ByteReader, sizeBytes: number): number {
  if (sizeBytes > bytesLeft(reader)) {
    throw new FrameError(
      `Frame ends early: ${sizeBytes} bytes wanted at ${reader.at} of ${reader.bytes.length}`,
    );
  }
  const at = reader.at;
  reader.at += sizeBytes;
  return at;
}

/** Reads one byte. */
export function takeU8(reader: ByteReader): number {
  return reader.view.getUint8(advance(reader, 1));
}

/** Reads true or false. */
export function takeBoolean(reader: ByteReader): boolean {
  const value = takeU8(reader);
  if (value > 1) throw new FrameError(`Frame has ${value} for true or false`);
  return value === 1;
}

/** Reads the id of a node. */
export function takeNodeId(reader: ByteReader): number {
  const value = takeNodeIdOrNone(reader);
  if (value === 0) throw new FrameError("Frame lacks a required node id");
  return value;
}

/** Reads the id of a node, or 0 for none. */
export function takeNodeIdOrNone(reader: ByteReader): number {
  const value = reader.view.getUint16(advance(reader, 2));
  if (value !== 0 && !isNodeId(value)) {
    throw new FrameError(`Frame has node id ${value}, which is not 1 to 1000`);
  }
  return value;
}

/** Reads a number below 2^32. */
function takeU32(reader: ByteReader): number {
  return reader.view.getUint32(advance(reader, 4));
}

/** Reads a whole number from 0 to 2^53 - 1. */
export function takeUint53(reader: ByteReader): number {
  const at = advance(reader, 8);
  const value = reader.view.getUint32(at) * TWO_TO_32 +
    reader.view.getUint32(at + 4);
  if (!Number.isSafeInteger(value)) {
    throw new FrameError("Frame has a number above 2^53 - 1");
  }
  return value;
}

/** Reads any finite number. */
export function takeFloat64(reader: ByteReader): number {
  const value = reader.view.getFloat64(advance(reader, 8));
  if (!Number.isFinite(value)) {
    throw new FrameError(`Frame has ${value} where a number must be`);
  }
  return value;
}

/** Reads bytes with their length, as a view of the frame. */
export function takeBytes(reader: ByteReader): Uint8Array<ArrayBuffer> {
  const sizeBytes = takeU32(reader);
  const at = advance(reader, sizeBytes);
  return reader.bytes.subarray(at, at + sizeBytes);
}

/** Reads an item count, and checks that the frame has at least `minBytes` left per item. */
export function takeLength(reader: ByteReader, minBytes: number): number {
  const count = takeU32(reader);
  if (count * minBytes > bytesLeft(reader)) {
    throw new FrameError(`Frame is too short for ${count} parts`);
  }
  return count;
}

/** Reads an enum value, encoded as its position in `names`. */
export function takeEnum<const T extends string>(
  reader: ByteReader,
  names: readonly T[],
): T {
  const code = takeU8(reader);
  const name = names[code];
  if (name === undefined) {
    throw new FrameError(
      `Frame has code ${code} for one of ${names.join(", ")}`,
    );
  }
  return name;
}

/** Reads a JSON value with its length. */
export function takeJson(reader: ByteReader): unknown {
  const bytes = takeBytes(reader);
  try {
    return JSON.parse(TEXT_DECODER.decode(bytes));
  } catch (cause) {
    throw new FrameError("Frame has invalid JSON", { cause });
  }
}

/** Returns whether a value is the id of a node, 1 to 1000. */
export function isNodeId(value: unknown): value is number {
  return Number.isInteger(value) && Number(value) >= 1 && Number(value) <= 1000;
}
