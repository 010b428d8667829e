import {
  type ByteWriter,
  createByteWriter,
  createVarintReader,
  InvariantError,
  isFullyRead,
  readByte,
  readBytes,
  readVarint,
  reserveBytes,
  shortLivedBytes,
  type VarintReader,
  writeByte,
  writeBytes,
  writeU32,
  writeVarint,
} from "../../base/mod.ts";
import type { Entry, Member, Message, MessageEnvelope, NodeId, Proposal, SnapshotMeta } from "../core/mod.ts";

/** The bytes before a frame's content: its length. */
export const FRAME_HEADER_BYTES = 4;
const MAX_NODE_ID = 1000;
const MAX_TEXT_BYTES = 4096;
/** Enough for a frame without data. The buffer grows for others. */
const SMALL_FRAME_BYTES = 256;

/** Everything that a stream carries. */
export type Frame =
  | Message
  /** A keep-alive. The pong echoes the time on the stream of the other direction, which measures the round trip. */
  | { readonly kind: "ping" | "pong"; readonly sentAtUs: number }
  /** Opaque bytes between the application layers of two peers. */
  | { readonly kind: "note"; readonly data: Uint8Array };

/** Thrown for bytes that are not a valid frame. */
export class FrameError extends Error {
  override readonly name = "FrameError";
}

export function isNodeId(value: number): boolean {
  return Number.isInteger(value) && value >= 1 && value <= MAX_NODE_ID;
}

/** The wire format of a value. */
interface Format<T> {
  write(writer: ByteWriter, value: T): void;
  /** Bytes are returned as views of the input. */
  read(reader: VarintReader): T;
}

type Fields<T> = { readonly [Name in keyof T]-?: Format<T[Name]> };

/** Adds a validation. A violation is a bad frame when reading, and a bug when writing. */
function checked<T>(format: Format<T>, what: string, isValid: (value: T) => boolean): Format<T> {
  return {
    write(writer, value): void {
      if (!isValid(value)) throw new InvariantError(`Frame lacks ${what}`);
      format.write(writer, value);
    },
    read(reader): T {
      const value = format.read(reader);
      if (!isValid(value)) throw new FrameError(`Frame lacks ${what}`);
      return value;
    },
  };
}

/** An enum, encoded as its index in a list. */
function oneOf<const T>(values: readonly T[]): Format<T> {
  return {
    write: (writer, value) => writeByte(writer, values.indexOf(value)),
    read(reader): T {
      const code = readByte(reader);
      const value = values[code];
      if (value !== undefined) return value;
      throw new FrameError(`Frame has code ${code} for one of ${values}`);
    },
  };
}

function listOf<T>(item: Format<T>): Format<readonly T[]> {
  return {
    write(writer, items): void {
      writeVarint(writer, items.length);
      for (const one of items) item.write(writer, one);
    },
    read(reader): T[] {
      const count = readVarint(reader);
      if (count > reader.data.length - reader.at) throw new FrameError(`Frame is too short for ${count} parts`);
      const items: T[] = [];
      while (items.length < count && !reader.failed) items.push(item.read(reader));
      return items;
    },
  };
}

function optional<T>(format: Format<T>): Format<T | undefined> {
  return {
    write(writer, value): void {
      FLAG.write(writer, value !== undefined);
      if (value !== undefined) format.write(writer, value);
    },
    read: (reader) => FLAG.read(reader) ? format.read(reader) : undefined,
  };
}

/** An object, encoded as its fields in the given order. */
function record<T>(fields: Fields<T>): Format<T> {
  const names = Object.keys(fields) as (keyof T)[];
  return {
    write(writer, value): void {
      for (const name of names) fields[name].write(writer, value[name]);
    },
    read(reader): T {
      const value = {} as T;
      for (const name of names) {
        const field = fields[name].read(reader);
        if (field !== undefined) value[name] = field;
      }
      return value;
    },
  };
}

const FLAG = oneOf([false, true]);
const COUNT = checked(
  { write: writeVarint, read: readVarint },
  "a whole number from 0 to 2^53 - 1",
  (value) => Number.isSafeInteger(value) && value >= 0,
);
const NODE = checked(COUNT, "a node id from 1 to 1000", isNodeId);
const BYTES: Format<Uint8Array> = {
  write(writer, value): void {
    writeVarint(writer, value.length);
    writeBytes(writer, value);
  },
  read: readBytes,
};
const TEXT_BYTES = checked(BYTES, "a short text", ({ length }) => length <= MAX_TEXT_BYTES);
const TEXT: Format<string> = {
  write: (writer, text) => TEXT_BYTES.write(writer, new TextEncoder().encode(text)),
  read: (reader) => new TextDecoder().decode(TEXT_BYTES.read(reader)),
};

const MEMBERS = checked(
  listOf(record<Member>({
    id: NODE,
    incarnation: COUNT,
    role: oneOf(["voter", "witness", "learner"]),
    promoteTo: oneOf([null, "voter", "witness"]),
    address: TEXT,
    key: optional(TEXT),
  })),
  "members in the order of their ids",
  (members) => members.every(({ id }, at) => id > (members[at - 1]?.id ?? 0)),
);

/** A frame of one kind, without that field. */
type Body<Kind> = Omit<Frame & { readonly kind: Kind }, "kind">;

const ENVELOPE: Fields<MessageEnvelope> = {
  from: NODE,
  to: NODE,
  fromIncarnation: COUNT,
  toIncarnation: COUNT,
  term: COUNT,
};
const PING = record({ sentAtUs: COUNT });
const VOTE = record({ ...ENVELOPE, lastIndex: COUNT, lastTerm: COUNT, early: FLAG, transfer: FLAG });
const VOTE_RESPONSE = record({ ...ENVELOPE, granted: FLAG, removedAt: COUNT });

/** A frame's first byte is the position of its kind here. */
const FORMATS: { readonly [Kind in Frame["kind"]]: Format<Body<Kind>> } = {
  ping: PING,
  pong: PING,
  note: record({ data: BYTES }),
  pre_vote: VOTE,
  pre_vote_response: VOTE_RESPONSE,
  vote: VOTE,
  vote_response: VOTE_RESPONSE,
  append: checked(
    record<Body<"append">>({
      ...ENVELOPE,
      prevIndex: COUNT,
      prevTerm: COUNT,
      commit: COUNT,
      entries: listOf(
        record<Entry>({ index: COUNT, term: COUNT, kind: oneOf(["noop", "configuration", "command"]), data: BYTES }),
      ),
    }),
    "entries that follow each other",
    ({ prevIndex, entries }) => entries.every(({ index }, at) => index === prevIndex + 1 + at),
  ),
  append_response: record({ ...ENVELOPE, ok: FLAG, index: COUNT, hintIndex: COUNT, hintTerm: COUNT }),
  heartbeat: record({ ...ENVELOPE, commit: COUNT, round: COUNT }),
  heartbeat_response: record({ ...ENVELOPE, round: COUNT }),
  snapshot_chunk: record({
    ...ENVELOPE,
    snapshot: record<SnapshotMeta>({
      index: COUNT,
      term: COUNT,
      configuration: record({ members: MEMBERS }),
      configurationIndex: COUNT,
      sizeBytes: COUNT,
    }),
    offset: COUNT,
    data: BYTES,
  }),
  snapshot_response: record({ ...ENVELOPE, index: COUNT, nextOffset: COUNT, done: FLAG }),
  timeout_now: record(ENVELOPE),
  transfer_request: record(ENVELOPE),
  forward: record({
    ...ENVELOPE,
    proposals: listOf(record<Proposal>({ id: COUNT, kind: oneOf(["command"]), data: BYTES })),
  }),
  forward_refused: record({
    ...ENVELOPE,
    ids: listOf(COUNT),
    reason: oneOf(["not_leader", "busy", "transferring", "too_large"]),
    leaderId: checked(COUNT, "a node id or 0", (id) => id <= MAX_NODE_ID),
  }),
  read_index: record({ ...ENVELOPE, requestId: COUNT }),
  read_index_response: record({ ...ENVELOPE, requestId: COUNT, index: COUNT }),
};

export const FRAME_KINDS = Object.keys(FORMATS) as readonly Frame["kind"][];
const KIND = oneOf(FRAME_KINDS);

/** Encodes a frame, with its length before it. */
export function encodeFrame(frame: Frame): Uint8Array<ArrayBuffer> {
  const writer = createByteWriter(shortLivedBytes(SMALL_FRAME_BYTES));
  const format: Format<object> = FORMATS[frame.kind];
  reserveBytes(writer, FRAME_HEADER_BYTES);
  KIND.write(writer, frame.kind);
  format.write(writer, frame);
  writeU32(writer, writer.at - FRAME_HEADER_BYTES, 0);
  return writer.bytes.subarray(0, writer.at);
}

/**
 * Decodes the bytes after a frame's length. Entries and snapshot chunks are views of them.
 *
 * @throws {FrameError} If the bytes are not exactly one valid frame.
 */
export function decodeFrame(content: Uint8Array): Frame {
  const reader = createVarintReader(content);
  const kind = KIND.read(reader);
  const frame = Object.assign(FORMATS[kind].read(reader), { kind }) as Frame;
  if (isFullyRead(reader)) return frame;
  throw new FrameError(`Frame of ${content.length} bytes is not one ${kind}`);
}

/** @throws {FrameError} If the frame is a message with another sender or receiver. */
export function checkAddressed(frame: Frame, from: NodeId, to: NodeId): Frame {
  if (!("term" in frame) || frame.from === from && frame.to === to) return frame;
  throw new FrameError(`Node ${from} sent a message from node ${frame.from} to node ${frame.to}`);
}

/** Splits a stream into frames. Its memory grows with the bytes received, not with the length that a header claims. */
export class FrameDecoder {
  readonly #maxFrameBytes: number;
  #pending = createByteWriter(new Uint8Array());

  constructor(maxFrameBytes: number) {
    this.#maxFrameBytes = maxFrameBytes;
  }

  get heldBytes(): number {
    return this.#pending.bytes.length;
  }

  /**
   * Returns the frames that a chunk completes.
   *
   * @throws {FrameError} If the bytes are invalid. All later calls then throw too.
   */
  decode(chunk: Uint8Array): Frame[] {
    writeBytes(this.#pending, chunk);
    const frames: Frame[] = [];
    let rest = this.#pending.bytes.subarray(0, this.#pending.at);
    while (rest.length >= FRAME_HEADER_BYTES) {
      const size = new DataView(rest.buffer, rest.byteOffset).getUint32(0);
      if (size < 1 || size > this.#maxFrameBytes) {
        throw new FrameError(`Frame of ${size} bytes is not within 1 to ${this.#maxFrameBytes}`);
      }
      const end = FRAME_HEADER_BYTES + size;
      if (rest.length < end) break;
      // A copy, so that an entry in the log keeps only its own batch in memory, and no unrelated traffic.
      frames.push(decodeFrame(rest.slice(FRAME_HEADER_BYTES, end)));
      rest = rest.subarray(end);
    }
    if (frames.length > 0) this.#pending = { bytes: rest.slice(), at: rest.length };
    return frames;
  }
}
