import type {
  Entry,
  Index,
  Message,
  MessageEnvelope,
  Proposal,
} from "../core/mod.ts";
import {
  type ByteReader,
  bytesLeft,
  createByteReader,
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
} from "./bytes.ts";
import {
  CONTROL_CODES,
  ENTRY_KINDS,
  FIRST_MESSAGE_CODE,
  type Frame,
  FrameError,
  MESSAGE_KINDS,
  PROPOSAL_REFUSALS,
} from "./frame.ts";
import { helloFrom, snapshotMetaFrom } from "./meta.ts";

const ENTRY_MIN_BYTES = 13;
const PROPOSAL_MIN_BYTES = 13;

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
