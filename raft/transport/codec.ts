/**
 * The binary encoding of the frames that peers exchange. A frame is a 32-bit length, a byte for its kind, and its
 * fields in the order listed here. Decoding validates every field, so the core sees only well-formed messages.
 *
 * @module
 */
import {
  BYTES,
  checked,
  createByteWriter,
  dataViewOf,
  decodeAs,
  encodeAs,
  type FieldFormats,
  FLAG,
  type Format,
  FormatError,
  listOf,
  oneOf,
  optional,
  recordOf,
  VARINT,
  writeBytes,
  writeU32,
} from "../../base/mod.ts";
import type { Entry, Member, Message, MessageEnvelope, NodeId, Proposal, SnapshotMeta } from "../core/mod.ts";

/** The bytes before a frame's content: its length. */
export const FRAME_HEADER_BYTES = 4;
const MAX_NODE_ID = 1000;
const MAX_TEXT_BYTES = 4096;

/** Everything that a stream carries. */
export type Frame =
  | Message
  /** A keep-alive. The pong echoes the time on the stream of the other direction, which measures the round trip. */
  | { readonly kind: "ping" | "pong"; readonly sentAtUs: number }
  /** Opaque bytes between the application layers of two peers. */
  | { readonly kind: "note"; readonly data: Uint8Array };

/** Whether a frame is a Raft message, as opposed to a ping, a pong or a note. */
export function isMessage(frame: Frame): frame is Message {
  return "term" in frame;
}

export function isNodeId(value: number): boolean {
  return Number.isInteger(value) && value >= 1 && value <= MAX_NODE_ID;
}

const COUNT = checked(
  VARINT,
  "an integer from 0 to 2^53 - 1",
  (value) => Number.isSafeInteger(value) && value >= 0,
);
const NODE = checked(COUNT, "a node id from 1 to 1000", isNodeId);
const TEXT_BYTES = checked(BYTES, "a short string", ({ length }) => length <= MAX_TEXT_BYTES);
const TEXT: Format<string> = {
  write: (writer, text) => TEXT_BYTES.write(writer, new TextEncoder().encode(text)),
  read: (reader) => new TextDecoder().decode(TEXT_BYTES.read(reader)),
};

const MEMBERS = checked(
  listOf(recordOf<Member>({
    id: NODE,
    incarnation: COUNT,
    role: oneOf(["voter", "witness", "learner"]),
    promoteTo: oneOf([null, "voter", "witness"]),
    address: TEXT,
    key: optional(TEXT, undefined),
  })),
  "members sorted by ID",
  (members) => members.every(({ id }, i) => id > (members[i - 1]?.id ?? 0)),
);

/** A frame of one kind, without that field. */
type Body<Kind> = Omit<Frame & { readonly kind: Kind }, "kind">;

const ENVELOPE: FieldFormats<MessageEnvelope> = {
  from: NODE,
  to: NODE,
  fromIncarnation: COUNT,
  toIncarnation: COUNT,
  term: COUNT,
};
const PING = recordOf({ sentAtUs: COUNT });
const VOTE = recordOf({ ...ENVELOPE, lastIndex: COUNT, lastTerm: COUNT, early: FLAG, transfer: FLAG });
const VOTE_RESPONSE = recordOf({ ...ENVELOPE, granted: FLAG, removedAt: COUNT });

/** The format of each kind. A kind is encoded as its position in this table, so only append to it. */
const FORMATS: { readonly [Kind in Frame["kind"]]: Format<Body<Kind>> } = {
  ping: PING,
  pong: PING,
  note: recordOf({ data: BYTES }),
  pre_vote: VOTE,
  pre_vote_response: VOTE_RESPONSE,
  vote: VOTE,
  vote_response: VOTE_RESPONSE,
  append: checked(
    recordOf<Body<"append">>({
      ...ENVELOPE,
      prevIndex: COUNT,
      prevTerm: COUNT,
      commit: COUNT,
      entries: listOf(
        recordOf<Entry>({ index: COUNT, term: COUNT, kind: oneOf(["noop", "configuration", "command"]), data: BYTES }),
      ),
    }),
    "consecutive entries",
    ({ prevIndex, entries }) => entries.every(({ index }, i) => index === prevIndex + 1 + i),
  ),
  append_response: recordOf({ ...ENVELOPE, ok: FLAG, index: COUNT, hintIndex: COUNT, hintTerm: COUNT }),
  heartbeat: recordOf({ ...ENVELOPE, commit: COUNT, round: COUNT }),
  heartbeat_response: recordOf({ ...ENVELOPE, round: COUNT }),
  snapshot_chunk: recordOf({
    ...ENVELOPE,
    snapshot: recordOf<SnapshotMeta>({
      index: COUNT,
      term: COUNT,
      configuration: recordOf({ members: MEMBERS }),
      configurationIndex: COUNT,
      sizeBytes: COUNT,
    }),
    offset: COUNT,
    data: BYTES,
  }),
  snapshot_response: recordOf({ ...ENVELOPE, index: COUNT, nextOffset: COUNT, done: FLAG }),
  timeout_now: recordOf(ENVELOPE),
  transfer_request: recordOf(ENVELOPE),
  forward: recordOf({
    ...ENVELOPE,
    proposals: listOf(recordOf<Proposal>({ id: COUNT, kind: oneOf(["command"]), data: BYTES })),
  }),
  forward_refused: recordOf({
    ...ENVELOPE,
    ids: listOf(COUNT),
    reason: oneOf(["not_leader", "busy", "transferring", "too_large"]),
    leaderId: checked(COUNT, "a node id or 0", (id) => id <= MAX_NODE_ID),
  }),
  read_index: recordOf({ ...ENVELOPE, requestId: COUNT }),
  read_index_response: recordOf({ ...ENVELOPE, requestId: COUNT, index: COUNT }),
};

export const FRAME_KINDS = Object.keys(FORMATS) as readonly Frame["kind"][];
const KIND = oneOf(FRAME_KINDS);

const FRAME: Format<Frame> = {
  write(writer, frame): void {
    const format: Format<object> = FORMATS[frame.kind];
    KIND.write(writer, frame.kind);
    format.write(writer, frame);
  },
  read(reader): Frame {
    const kind = KIND.read(reader);
    return Object.assign(FORMATS[kind].read(reader), { kind }) as Frame;
  },
};

/** Encodes a frame, with its length before it. */
export function encodeFrame(frame: Frame): Uint8Array<ArrayBuffer> {
  const bytes = encodeAs(FRAME, frame, FRAME_HEADER_BYTES);
  writeU32(createByteWriter(bytes), bytes.length - FRAME_HEADER_BYTES);
  return bytes;
}

/**
 * Decodes the bytes after a frame's length. Entries and snapshot chunks are views of them.
 *
 * @throws {FormatError} If the bytes are not exactly one valid frame.
 */
export function decodeFrame(content: Uint8Array): Frame {
  return decodeAs(FRAME, content);
}

/**
 * Returns the frame, after checking that a peer is not speaking for another node.
 *
 * @throws {FormatError} If the frame is a message with another sender or receiver.
 */
export function checkAddressed(frame: Frame, from: NodeId, to: NodeId): Frame {
  if (!isMessage(frame)) return frame;
  if (frame.from === from && frame.to === to) return frame;
  throw new FormatError(`Node ${from} sent a message from node ${frame.from} to node ${frame.to}`);
}

/** Splits a stream into frames. Its memory grows with the bytes received, not with the length that a header claims. */
export class FrameDecoder {
  readonly #maxFrameBytes: number;
  #pending = createByteWriter(new Uint8Array());

  constructor(maxFrameBytes: number) {
    this.#maxFrameBytes = maxFrameBytes;
  }

  /** The size of the buffer that holds an incomplete frame. */
  get heldBytes(): number {
    return this.#pending.bytes.length;
  }

  /**
   * Returns the frames that a chunk completes.
   *
   * @throws {FormatError} If the bytes are invalid. All later calls then throw too.
   */
  decode(chunk: Uint8Array): Frame[] {
    writeBytes(this.#pending, chunk);
    const frames: Frame[] = [];
    let rest = this.#pending.bytes.subarray(0, this.#pending.at);
    while (rest.length >= FRAME_HEADER_BYTES) {
      const size = dataViewOf(rest).getUint32(0);
      if (size < 1 || size > this.#maxFrameBytes) {
        throw new FormatError(`Frame size of ${size} bytes is out of range (1 to ${this.#maxFrameBytes} bytes)`);
      }
      const end = FRAME_HEADER_BYTES + size;
      if (rest.length < end) break;
      // A copy, so that an entry in the log keeps only its own batch in memory, and no unrelated traffic.
      frames.push(decodeFrame(rest.slice(FRAME_HEADER_BYTES, end)));
      rest = rest.subarray(end);
    }
    // Keep only the incomplete frame. Without progress, the buffer stays, so a large frame is not copied each time.
    if (frames.length > 0) this.#pending = { bytes: rest.slice(), at: rest.length };
    return frames;
  }
}
