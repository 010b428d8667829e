import {
  type ByteWriter,
  createByteWriter,
  invariant,
  writeByte,
  writeU32,
} from "../../base/mod.ts";
import type { AppendRequest, Entry, Message, Proposal } from "../core/mod.ts";
import {
  putBoolean,
  putBytes,
  putFloat64,
  putJson,
  putNodeId,
  putUint53,
} from "./bytes.ts";
import {
  CONTROL_CODES,
  ENTRY_KINDS,
  FIRST_MESSAGE_CODE,
  type Frame,
  FRAME_HEADER_BYTES,
  MESSAGE_KINDS,
  PROPOSAL_REFUSALS,
} from "./frame.ts";

/** An upper bound for a frame without its data. Snapshot metadata may exceed it; the writer then grows. */
const FIXED_BYTES = 96;
const ENTRY_BYTES = 13;
const PROPOSAL_BYTES = 13;
const MEMBER_BYTES = 160;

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
 * import { createFrameDecoder, decodeChunk } from "./frame_decoder.ts";
 * import { encodeFrames } from "./encode.ts";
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
