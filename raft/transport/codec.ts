import {
  type ByteWriter,
  createByteWriter,
  invariant,
  isObject,
  writeByte,
  writeU32,
} from "../../base/mod.ts";
import type {
  AppendRequest,
  Configuration,
  Entry,
  Index,
  Member,
  Message,
  MessageEnvelope,
  Proposal,
  SnapshotMeta,
} from "../core/mod.ts";
import {
  type ByteReader,
  bytesLeft,
  CONTROL_CODES,
  createByteReader,
  ENTRY_KINDS,
  FIRST_MESSAGE_CODE,
  type Frame,
  FRAME_HEADER_BYTES,
  FrameError,
  type HelloFrame,
  isNodeId,
  MESSAGE_KINDS,
  PROPOSAL_REFUSALS,
  putBoolean,
  putBytes,
  putFloat64,
  putJson,
  putNodeId,
  putUint53,
  takeBoolean,
  takeBytes,
  takeEnum,
  takeFloat64,
  takeJson,
  takeLength,
  takeNodeId,
  takeNodeIdOrNone,
  takeU8,
  takeUint53,
} from "./frame.ts";

/** An upper bound for a frame without its data. Snapshot metadata may exceed it; the writer then grows. */
const FIXED_BYTES = 96;
const ENTRY_BYTES = 13;
const PROPOSAL_BYTES = 13;
const MEMBER_BYTES = 160;
const ENTRY_MIN_BYTES = 13;
const PROPOSAL_MIN_BYTES = 13;
const MAX_MEMBERS = 1000;
const MAX_TEXT = 1024;
const ROLES = ["voter", "witness", "learner"] as const;
const PROMOTIONS = ["voter", "witness"] as const;
const FIRST_CAPACITY_BYTES = 64 * 1024;

function dataBytes(
  parts: readonly (Entry | Proposal)[],
  eachBytes: number,
): number {
  return parts.reduce((sum, part) => sum + eachBytes + part.data.length, 0);
}

/**
 * Estimates a frame's encoded size, erring on the high side, for queue limits.
 *
 * @param frame The frame.
 * @returns The size in bytes.
 */
export function estimateFrameBytes(frame: Frame): number {
  if (frame.type === "hello") return 1024;
  if (frame.type === "note") return FIXED_BYTES + frame.data.length;
  if (frame.type !== "message") return FIXED_BYTES;
  const { message } = frame;
  switch (message.kind) {
    case "append":
      return FIXED_BYTES + dataBytes(message.entries, ENTRY_BYTES);
    case "forward":
      return FIXED_BYTES + dataBytes(message.proposals, PROPOSAL_BYTES);
    case "forward_refused":
      return FIXED_BYTES + 8 * message.ids.length;
    case "snapshot_chunk": {
      const { members } = message.snapshot.configuration;
      return 4 * FIXED_BYTES + MEMBER_BYTES * members.length +
        message.data.length;
    }
    default:
      return FIXED_BYTES;
  }
}

function putEntries(writer: ByteWriter, message: AppendRequest): void {
  writeU32(writer, message.entries.length);
  let index = message.prevIndex;
  for (const entry of message.entries) {
    index += 1;
    invariant(
      entry.index === index,
      `appended entries follow each other: ${index} expected, got ${entry.index}`,
    );
    putUint53(writer, entry.term);
    writeByte(writer, ENTRY_KINDS.indexOf(entry.kind));
    putBytes(writer, entry.data);
  }
}

function putProposals(
  writer: ByteWriter,
  proposals: readonly Proposal[],
): void {
  writeU32(writer, proposals.length);
  for (const proposal of proposals) {
    putUint53(writer, proposal.id);
    writeByte(writer, ENTRY_KINDS.indexOf(proposal.kind));
    putBytes(writer, proposal.data);
  }
}

function putBody(writer: ByteWriter, message: Message): void {
  switch (message.kind) {
    case "pre_vote":
    case "vote":
      putUint53(writer, message.lastIndex);
      putUint53(writer, message.lastTerm);
      putBoolean(writer, message.early);
      return putBoolean(writer, message.transfer);
    case "pre_vote_response":
    case "vote_response":
      putBoolean(writer, message.granted);
      return putUint53(writer, message.removedAt);
    case "append":
      putUint53(writer, message.prevIndex);
      putUint53(writer, message.prevTerm);
      putUint53(writer, message.commit);
      return putEntries(writer, message);
    case "append_response":
      putBoolean(writer, message.ok);
      putUint53(writer, message.index);
      putUint53(writer, message.hintIndex);
      return putUint53(writer, message.hintTerm);
    case "heartbeat":
      putUint53(writer, message.commit);
      return putUint53(writer, message.round);
    case "heartbeat_response":
      return putUint53(writer, message.round);
    case "snapshot_chunk":
      putJson(writer, message.snapshot);
      putUint53(writer, message.offset);
      return putBytes(writer, message.data);
    case "snapshot_response":
      putUint53(writer, message.index);
      putUint53(writer, message.nextOffset);
      return putBoolean(writer, message.done);
    case "timeout_now":
    case "transfer_request":
      return;
    case "forward":
      return putProposals(writer, message.proposals);
    case "forward_refused":
      writeU32(writer, message.ids.length);
      for (const id of message.ids) putUint53(writer, id);
      writeByte(writer, PROPOSAL_REFUSALS.indexOf(message.reason));
      return putNodeId(writer, message.leaderId);
    case "read_index":
      return putUint53(writer, message.requestId);
    case "read_index_response":
      putUint53(writer, message.requestId);
      return putUint53(writer, message.index);
  }
}

function putMessage(writer: ByteWriter, message: Message): void {
  writeByte(writer, FIRST_MESSAGE_CODE + MESSAGE_KINDS.indexOf(message.kind));
  putNodeId(writer, message.from);
  putNodeId(writer, message.to);
  putUint53(writer, message.fromIncarnation);
  putUint53(writer, message.toIncarnation);
  putUint53(writer, message.term);
  putBody(writer, message);
}

function putContent(writer: ByteWriter, frame: Frame): void {
  switch (frame.type) {
    case "message":
      return putMessage(writer, frame.message);
    case "hello": {
      const { type: _type, ...fields } = frame;
      writeByte(writer, CONTROL_CODES.hello);
      return putJson(writer, fields);
    }
    case "ping":
    case "pong":
      writeByte(writer, CONTROL_CODES[frame.type]);
      return putFloat64(writer, frame.sentAtMs);
    case "want_bulk":
      return writeByte(writer, CONTROL_CODES.want_bulk);
    case "moved":
      writeByte(writer, CONTROL_CODES.moved);
      return putBytes(writer, new TextEncoder().encode(frame.nonce));
    case "note":
      writeByte(writer, CONTROL_CODES.note);
      return putBytes(writer, frame.data);
  }
}

/**
 * Writes frames one after the other into one buffer, each with its length before it.
 *
 * @param frames The frames to send.
 * @returns The bytes; the data of entries has been copied once.
 *
 * @example Usage
 * ```ts
 * import { createFrameDecoder, decodeChunk } from "./codec.ts";
 * import { encodeFrames } from "./codec.ts";
 *
 * const bytes = encodeFrames([{ type: "ping", sentAtMs: 1.5 }]);
 * const [frame] = decodeChunk(createFrameDecoder({ maxFrameBytes: 1024 }), bytes);
 * if (frame?.type !== "ping") throw new Error("A frame comes back as it was");
 * ```
 */
export function encodeFrames(
  frames: readonly Frame[],
): Uint8Array<ArrayBuffer> {
  const weight = frames.reduce((sum, f) => sum + estimateFrameBytes(f), 0);
  const writer = createByteWriter(new Uint8Array(weight));
  for (const frame of frames) {
    const start = writer.at;
    writeU32(writer, 0);
    putContent(writer, frame);
    writeU32(writer, writer.at - start - FRAME_HEADER_BYTES, start);
  }
  return writer.bytes.subarray(0, writer.at);
}

function takeEntries(reader: ByteReader, prevIndex: Index): Entry[] {
  const count = takeLength(reader, ENTRY_MIN_BYTES);
  const entries: Entry[] = [];
  for (let at = 1; at <= count; at++) {
    entries.push({
      index: prevIndex + at,
      term: takeUint53(reader),
      kind: takeEnum(reader, ENTRY_KINDS),
      data: takeBytes(reader),
    });
  }
  return entries;
}

function takeProposals(reader: ByteReader): Proposal[] {
  const count = takeLength(reader, PROPOSAL_MIN_BYTES);
  const proposals: Proposal[] = [];
  for (let at = 0; at < count; at++) {
    const id = takeUint53(reader);
    const kind = takeEnum(reader, ENTRY_KINDS);
    if (kind !== "command") {
      throw new FrameError(`Frame proposes a ${kind} entry`);
    }
    proposals.push({ id, kind, data: takeBytes(reader) });
  }
  return proposals;
}

function takeIds(reader: ByteReader): number[] {
  const count = takeLength(reader, 8);
  return Array.from({ length: count }, () => takeUint53(reader));
}

function takeEnvelope(reader: ByteReader): MessageEnvelope {
  return {
    from: takeNodeId(reader),
    to: takeNodeId(reader),
    fromIncarnation: takeUint53(reader),
    toIncarnation: takeUint53(reader),
    term: takeUint53(reader),
  };
}

function takeMessage(reader: ByteReader, kind: Message["kind"]): Message {
  const envelope = takeEnvelope(reader);
  switch (kind) {
    case "pre_vote":
    case "vote":
      return {
        kind,
        ...envelope,
        lastIndex: takeUint53(reader),
        lastTerm: takeUint53(reader),
        early: takeBoolean(reader),
        transfer: takeBoolean(reader),
      };
    case "pre_vote_response":
    case "vote_response":
      return {
        kind,
        ...envelope,
        granted: takeBoolean(reader),
        removedAt: takeUint53(reader),
      };
    case "append":
      return takeAppend(reader, envelope);
    case "append_response":
      return {
        kind,
        ...envelope,
        ok: takeBoolean(reader),
        index: takeUint53(reader),
        hintIndex: takeUint53(reader),
        hintTerm: takeUint53(reader),
      };
    case "heartbeat":
      return {
        kind,
        ...envelope,
        commit: takeUint53(reader),
        round: takeUint53(reader),
      };
    case "heartbeat_response":
      return {
        kind,
        ...envelope,
        round: takeUint53(reader),
      };
    default:
      return takeRareMessage(reader, kind, envelope);
  }
}

function takeAppend(reader: ByteReader, envelope: MessageEnvelope): Message {
  const prevIndex = takeUint53(reader);
  const prevTerm = takeUint53(reader);
  const commit = takeUint53(reader);
  const entries = takeEntries(reader, prevIndex);
  if (!Number.isSafeInteger(prevIndex + entries.length)) {
    throw new FrameError("Frame has entries beyond the last index");
  }
  return { kind: "append", ...envelope, prevIndex, prevTerm, commit, entries };
}

type RareKind = Exclude<
  Message["kind"],
  | "pre_vote"
  | "vote"
  | "pre_vote_response"
  | "vote_response"
  | "append"
  | "append_response"
  | "heartbeat"
  | "heartbeat_response"
>;

function takeRareMessage(
  reader: ByteReader,
  kind: RareKind,
  envelope: MessageEnvelope,
): Message {
  switch (kind) {
    case "snapshot_chunk":
      return {
        kind,
        ...envelope,
        snapshot: snapshotMetaFrom(takeJson(reader)),
        offset: takeUint53(reader),
        data: takeBytes(reader),
      };
    case "snapshot_response":
      return {
        kind,
        ...envelope,
        index: takeUint53(reader),
        nextOffset: takeUint53(reader),
        done: takeBoolean(reader),
      };
    case "timeout_now":
    case "transfer_request":
      return { kind, ...envelope };
    case "forward":
      return { kind, ...envelope, proposals: takeProposals(reader) };
    case "forward_refused":
      return {
        kind,
        ...envelope,
        ids: takeIds(reader),
        reason: takeEnum(reader, PROPOSAL_REFUSALS),
        leaderId: takeNodeIdOrNone(reader),
      };
    case "read_index":
      return { kind, ...envelope, requestId: takeUint53(reader) };
    case "read_index_response":
      return {
        kind,
        ...envelope,
        requestId: takeUint53(reader),
        index: takeUint53(reader),
      };
  }
}

function takeContent(reader: ByteReader): Frame {
  const code = takeU8(reader);
  switch (code) {
    case CONTROL_CODES.hello:
      return helloFrom(takeJson(reader));
    case CONTROL_CODES.ping:
      return { type: "ping", sentAtMs: takeFloat64(reader) };
    case CONTROL_CODES.pong:
      return { type: "pong", sentAtMs: takeFloat64(reader) };
    case CONTROL_CODES.want_bulk:
      return { type: "want_bulk" };
    case CONTROL_CODES.moved:
      return {
        type: "moved",
        nonce: new TextDecoder().decode(takeBytes(reader)),
      };
    case CONTROL_CODES.note:
      return { type: "note", data: takeBytes(reader) };
  }
  const kind = MESSAGE_KINDS[code - FIRST_MESSAGE_CODE];
  if (kind === undefined) {
    throw new FrameError(`Frame has unknown kind ${code}`);
  }
  return { type: "message", message: takeMessage(reader, kind) };
}

/**
 * Reads the content of one frame.
 *
 * @param content The bytes after the length. Entries and snapshot chunks are returned as views of it.
 * @returns The frame.
 * @throws {FrameError} If the bytes are not exactly one valid frame.
 */
export function decodeFrame(content: Uint8Array<ArrayBuffer>): Frame {
  const reader = createByteReader(content);
  const frame = takeContent(reader);
  if (bytesLeft(reader) > 0) {
    throw new FrameError(`Frame has ${bytesLeft(reader)} bytes too many`);
  }
  return frame;
}

type Fields = Readonly<Record<string, unknown>>;

function fieldsOf(value: unknown, what: string): Fields {
  if (!isObject(value)) {
    throw new FrameError(`Frame has no ${what}`);
  }
  return { ...value };
}

function countOf(fields: Fields, name: string): number {
  const value = fields[name];
  if (typeof value !== "number" || !Number.isSafeInteger(value) || value < 0) {
    throw new FrameError(`Frame has no whole number for ${name}`);
  }
  return value;
}

function nodeIdOf(fields: Fields, name: string): number {
  const value = fields[name];
  if (!isNodeId(value)) throw new FrameError(`Frame has no node for ${name}`);
  return value;
}

function textOf(fields: Fields, name: string): string {
  const value = fields[name];
  if (typeof value !== "string" || value.length > MAX_TEXT) {
    throw new FrameError(`Frame has no text for ${name}`);
  }
  return value;
}

function nameOf<const T extends string>(
  fields: Fields,
  name: string,
  names: readonly T[],
): T {
  const found = names.find((known) => known === fields[name]);
  if (found === undefined) {
    throw new FrameError(`Frame has no ${name} of ${names.join(", ")}`);
  }
  return found;
}

function memberFrom(value: unknown): Member {
  const fields = fieldsOf(value, "member");
  return {
    id: nodeIdOf(fields, "id"),
    incarnation: countOf(fields, "incarnation"),
    role: nameOf(fields, "role", ROLES),
    promoteTo: fields.promoteTo === null
      ? null
      : nameOf(fields, "promoteTo", PROMOTIONS),
    address: textOf(fields, "address"),
    ...fields.key === undefined ? {} : { key: textOf(fields, "key") },
  };
}

function configurationFrom(value: unknown): Configuration {
  const { members } = fieldsOf(value, "configuration");
  if (!Array.isArray(members) || members.length > MAX_MEMBERS) {
    throw new FrameError("Frame has no list of members");
  }
  const checked = members.map(memberFrom);
  checked.forEach((member, at) => {
    const before = checked[at - 1];
    if (before !== undefined && before.id >= member.id) {
      throw new FrameError("Frame has members out of order");
    }
  });
  return { members: checked };
}

/**
 * Validates snapshot metadata from a peer.
 *
 * @param value Parsed JSON.
 * @returns The metadata, without unknown fields.
 * @throws {FrameError} If it is invalid.
 */
function snapshotMetaFrom(value: unknown): SnapshotMeta {
  const fields = fieldsOf(value, "snapshot");
  return {
    index: countOf(fields, "index"),
    term: countOf(fields, "term"),
    configuration: configurationFrom(fields.configuration),
    configurationIndex: countOf(fields, "configurationIndex"),
    sizeBytes: countOf(fields, "sizeBytes"),
  };
}

/**
 * Validates a hello frame.
 *
 * @param value Parsed JSON.
 * @returns The frame, without unknown fields.
 * @throws {FrameError} If it is invalid.
 */
function helloFrom(value: unknown): HelloFrame {
  const fields = fieldsOf(value, "hello");
  return {
    type: "hello",
    clusterId: textOf(fields, "clusterId"),
    nodeId: nodeIdOf(fields, "nodeId"),
    incarnation: countOf(fields, "incarnation"),
    bootId: textOf(fields, "bootId"),
    proof: textOf(fields, "proof"),
    signature: textOf(fields, "signature"),
  };
}

/** Splits a byte stream into frames. Holds the partly received frame. */
export interface FrameDecoder {
  readonly maxFrameBytes: number;
  /** The number of header bytes received. */
  headerBytes: number;
  /** The content length, decoded from the header bytes so far. */
  lengthBytes: number;
  /** The frame's content; grows as bytes arrive. */
  buffer: Uint8Array<ArrayBuffer>;
  /** The number of content bytes received. */
  filledBytes: number;
  /** The error that ended decoding. */
  failure: FrameError | null;
}

/** Options for {@linkcode createFrameDecoder}. */
interface FrameDecoderOptions {
  /** The largest content of a frame. */
  readonly maxFrameBytes: number;
}

/**
 * Makes a decoder for one stream.
 *
 * Every frame gets a buffer of exactly its size, and entries are views of it: one copy for a whole
 * batch, and an entry that lives long in the log keeps alive only its neighbours, which compaction
 * takes away along with it. Views of the received chunks would keep unrelated traffic alive.
 *
 * Memory grows with the bytes actually received, not with the length that a header claims.
 *
 * @param options How large a frame may be.
 * @returns The decoder.
 */
export function createFrameDecoder(
  { maxFrameBytes }: FrameDecoderOptions,
): FrameDecoder {
  return {
    maxFrameBytes,
    headerBytes: 0,
    lengthBytes: 0,
    buffer: new Uint8Array(0),
    filledBytes: 0,
    failure: null,
  };
}

/**
 * Decodes the next chunk of the stream, which may end anywhere in a frame.
 *
 * @param decoder The stream's decoder.
 * @param chunk The bytes.
 * @returns The frames that they complete.
 * @throws {FrameError} If the bytes are invalid. All later calls then throw too.
 */
export function decodeChunk(decoder: FrameDecoder, chunk: Uint8Array): Frame[] {
  if (decoder.failure !== null) throw decoder.failure;
  try {
    return takeChunk(decoder, chunk);
  } catch (error) {
    if (error instanceof FrameError) decoder.failure = error;
    throw error;
  }
}

function takeChunk(decoder: FrameDecoder, chunk: Uint8Array): Frame[] {
  const frames: Frame[] = [];
  let at = 0;
  while (at < chunk.length) {
    if (!hasHeader(decoder)) at = takeHeader(decoder, chunk, at);
    if (!hasHeader(decoder)) break;
    at = takeFrameContent(decoder, chunk, at);
    if (decoder.filledBytes < decoder.lengthBytes) break;
    frames.push(decodeFrame(decoder.buffer));
    beginFrame(decoder);
  }
  return frames;
}

function hasHeader(decoder: FrameDecoder): boolean {
  return decoder.headerBytes === FRAME_HEADER_BYTES;
}

function takeHeader(
  decoder: FrameDecoder,
  chunk: Uint8Array,
  start: number,
): number {
  let at = start;
  while (!hasHeader(decoder) && at < chunk.length) {
    decoder.lengthBytes = decoder.lengthBytes * 256 + (chunk[at] ?? 0);
    decoder.headerBytes += 1;
    at += 1;
  }
  const { lengthBytes, maxFrameBytes } = decoder;
  if (!hasHeader(decoder)) return at;
  if (lengthBytes < 1 || lengthBytes > maxFrameBytes) {
    throw new FrameError(
      `Frame of ${lengthBytes} bytes is not within 1 to ${maxFrameBytes}`,
    );
  }
  return at;
}

function takeFrameContent(
  decoder: FrameDecoder,
  chunk: Uint8Array,
  start: number,
): number {
  const missingBytes = decoder.lengthBytes - decoder.filledBytes;
  const end = Math.min(chunk.length, start + missingBytes);
  makeRoom(decoder, decoder.filledBytes + end - start);
  decoder.buffer.set(chunk.subarray(start, end), decoder.filledBytes);
  decoder.filledBytes += end - start;
  return end;
}

function makeRoom(decoder: FrameDecoder, neededBytes: number): void {
  const { buffer, filledBytes, lengthBytes } = decoder;
  if (neededBytes <= buffer.length) return;
  const grown = new Uint8Array(Math.min(
    lengthBytes,
    Math.max(neededBytes, buffer.length * 4, FIRST_CAPACITY_BYTES),
  ));
  grown.set(buffer.subarray(0, filledBytes));
  decoder.buffer = grown;
}

function beginFrame(decoder: FrameDecoder): void {
  decoder.headerBytes = 0;
  decoder.lengthBytes = 0;
  decoder.buffer = new Uint8Array(0);
  decoder.filledBytes = 0;
}
