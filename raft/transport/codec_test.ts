// The binary encoding of what Raft nodes send each other. A frame is its length in four bytes, a byte for its kind, and
// its fields in order. Numbers are varints: seven bits in each byte, lowest first. Apart from Raft's messages, there
// are pings, pongs and notes, which carry the application's own bytes.

import { assert, assertEquals, assertGreater, assertThrows } from "@std/assert";
import { FormatError, InvariantError, present, type Random, randomBelow, seededRandom } from "../../base/mod.ts";
import { encodeFrames, sampleMessages } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import type { Entry } from "../core/mod.ts";
import { decodeFrame, encodeFrame, type Frame, FRAME_HEADER_BYTES, FRAME_KINDS, FrameDecoder } from "./codec.ts";

const MAX_FRAME_BYTES = 64 * 1024;

/** One frame of every kind, with random fields. The recipient has the highest valid ID. */
function sampleFrames(random: Random, { maxDataBytes = 300 } = {}): Frame[] {
  const messages = sampleMessages(random, { from: 1, to: 1000, maxDataBytes });
  return [
    { kind: "ping", sentAtUs: randomBelow(random, 1e9) },
    { kind: "pong", sentAtUs: 0 },
    { kind: "note", data: Uint8Array.of(1, 2, 3) },
    ...messages,
  ];
}

const ENVELOPE = { from: 1, to: 2, fromIncarnation: 1, toIncarnation: 1, term: 1 };

function append({ prevIndex, entries }: { prevIndex: number; entries: Entry[] }): Frame {
  return { kind: "append", ...ENVELOPE, prevIndex, prevTerm: 0, commit: 0, entries };
}

/** Feeds bytes to a `FrameDecoder` in pieces of random size, up to `maxPiece` bytes. */
function decodeInPieces(random: Random, bytes: Uint8Array, { maxPiece }: { maxPiece: number }): Frame[] {
  const decoder = new FrameDecoder(MAX_FRAME_BYTES);
  const frames: Frame[] = [];
  for (let at = 0; at < bytes.length;) {
    const end = at + randomBelow(random, maxPiece) + 1;
    // A copy whose source is overwritten: nothing decoded may be a view of a chunk.
    const chunk = bytes.slice(at, end);
    frames.push(...decoder.decode(chunk));
    chunk.fill(0xee);
    at = end;
  }
  return frames;
}

/** Puts the length in front of a frame's content. */
function framed(content: ArrayLike<number>): Uint8Array {
  const frame = new Uint8Array(FRAME_HEADER_BYTES + content.length);
  new DataView(frame.buffer).setUint32(0, content.length);
  frame.set(content, FRAME_HEADER_BYTES);
  return frame;
}

/** Returns whether decoding fails with a FormatError. Any other error fails the test. */
function isRefused(decode: () => void, seed: number): boolean {
  try {
    decode();
    return false;
  } catch (error) {
    assert(error instanceof FormatError, `seed ${seed}: ${String(error)}`);
    return true;
  }
}

Deno.test("FrameDecoder decodes every frame, however the bytes are split", () => {
  for (let seed = 1; seed <= 60; seed++) {
    const random = seededRandom(seed);
    const frames = sampleFrames(random);
    const bytes = encodeFrames(frames);

    // From single bytes to pieces that hold all frames.
    for (const maxPiece of [1, 7, 500, 100_000]) {
      assertEquals(decodeInPieces(random, bytes, { maxPiece }), frames);
    }
  }
});

Deno.test("FrameDecoder decodes a frame that is larger than its initial buffer", () => {
  const maxDataBytes = 60_000;
  const pieceBytes = 16_384;
  const frames = sampleFrames(seededRandom(1), { maxDataBytes });
  const decoder = new FrameDecoder(1024 * 1024);
  const bytes = encodeFrames(frames);
  const decoded: Frame[] = [];

  for (let at = 0; at < bytes.length; at += pieceBytes) {
    decoded.push(...decoder.decode(bytes.slice(at, at + pieceBytes)));
  }

  assertEquals(decoded, frames);
});

Deno.test("a decoded entry retains no more memory than its own frame", () => {
  const data = new Uint8Array(1000).fill(7);
  const appendFrame = append({ prevIndex: 0, entries: [{ index: 1, term: 1, kind: "command", data }] });
  const bytes = encodeFrames(Array.from({ length: 50 }, () => appendFrame));
  const decoder = new FrameDecoder(MAX_FRAME_BYTES);

  for (const frame of decoder.decode(bytes)) {
    assert(frame.kind === "append");
    const entry = present(frame.entries[0], "the entry");
    assertEquals([...entry.data], [...data]);
    assert(entry.data.buffer.byteLength < 1.2 * data.length, "its buffer has no room for a second entry");
  }
});

Deno.test("FrameDecoder throws nothing but FormatError for damaged frames", () => {
  const seeds = 1500;
  let refused = 0;

  for (let seed = 1; seed <= seeds; seed++) {
    const random = seededRandom(seed);
    const bytes = encodeFrames(sampleFrames(random, { maxDataBytes: 40 }));
    const damagedBytes = 1 + randomBelow(random, 4);
    for (let count = 0; count < damagedBytes; count++) {
      bytes[randomBelow(random, bytes.length)] = randomBelow(random, 256);
    }

    if (isRefused(() => decodeInPieces(random, bytes, { maxPiece: 4000 }), seed)) refused += 1;
  }

  // Frames have no checksum, so some damage only changes a value. The bound just shows that errors did occur.
  assertGreater(refused, seeds / 3);
});

Deno.test("FrameDecoder throws nothing but FormatError for frames of random content", () => {
  for (let seed = 1; seed <= 1000; seed++) {
    const random = seededRandom(seed);
    const content = Uint8Array.from({ length: 1 + randomBelow(random, 200) }, () => randomBelow(random, 256));
    // The kind is nearly always valid, so that decoding gets to the fields.
    content[0] = randomBelow(random, FRAME_KINDS.length + 1);

    // Either result is fine: `isRefused()` asserts the kind of error.
    isRefused(() => decodeInPieces(random, framed(content), { maxPiece: 300 }), seed);
  }
});

Deno.test("FrameDecoder refuses a frame over the limit at its header", () => {
  const decoder = new FrameDecoder(1000);
  const header = framed(new Uint8Array(1001)).subarray(0, FRAME_HEADER_BYTES);

  assertThrows(() => decoder.decode(header), FormatError, "1001");
});

Deno.test("FrameDecoder takes a frame of exactly the limit", () => {
  const ping: Frame = { kind: "ping", sentAtUs: 1 };
  const bytes = encodeFrame(ping);
  const decoder = new FrameDecoder(bytes.length - FRAME_HEADER_BYTES);

  assertEquals(decoder.decode(bytes), [ping]);
});

const UNKNOWN_KIND = 200;

Deno.test("FrameDecoder keeps throwing after an invalid frame", () => {
  const decoder = new FrameDecoder(MAX_FRAME_BYTES);
  const first = assertThrows(() => decoder.decode(framed([UNKNOWN_KIND])), FormatError);
  const ping = encodeFrame({ kind: "ping", sentAtUs: 1 });

  assertThrows(() => decoder.decode(ping), FormatError, first.message);
});

// The encoder refuses invalid frames, so these helpers build their bytes by hand.

function codeOf(kind: Frame["kind"]): number {
  return FRAME_KINDS.indexOf(kind);
}

/** The start of every message: its kind, sender and recipient (node 2), their incarnations, and the term. */
function messageBytes(kind: Frame["kind"], { from = [1] } = {}): number[] {
  return [codeOf(kind), ...from, 2, 0, 0, 0];
}

/** An append of one empty entry. */
function appendBytes({ prevIndex, entryIndex }: { prevIndex: number; entryIndex: number }): number[] {
  const [prevTerm, commit, entryCount, entryTerm, entryKind, dataLength] = [0, 0, 1, 1, 0, 0];
  const entry = [entryIndex, entryTerm, entryKind, dataLength];
  return [...messageBytes("append"), prevIndex, prevTerm, commit, entryCount, ...entry];
}

/** An empty snapshot chunk, whose configuration has these voters. */
function chunkBytes({ memberIds }: { memberIds: number[] }): number[] {
  const [index, term, configurationIndex, sizeBytes, offset, dataLength] = [1, 1, 1, 0, 0, 0];
  // A member has five more fields, for which 0 is valid.
  const members = memberIds.flatMap((id) => [id, 0, 0, 0, 0, 0]);
  const snapshot = [index, term, memberIds.length, ...members, configurationIndex, sizeBytes];
  return [...messageBytes("snapshot_chunk"), ...snapshot, offset, dataLength];
}

Deno.test("decodeFrame() accepts hand-built frames that are valid", () => {
  const kindOf = (content: number[]): string => decodeFrame(Uint8Array.from(content)).kind;

  assertEquals(kindOf(messageBytes("timeout_now")), "timeout_now");
  assertEquals(kindOf(appendBytes({ prevIndex: 4, entryIndex: 5 })), "append");
  assertEquals(kindOf(chunkBytes({ memberIds: [1, 2] })), "snapshot_chunk");
});

const INVALID_CONTENTS: readonly [string, readonly number[]][] = [
  ["an empty frame", []],
  ["an unknown kind", [UNKNOWN_KIND]],
  ["a kind without its fields", [codeOf("append")]],
  ["a byte after a ping's only field", [codeOf("ping"), 0, 0]],
  ["a note that has one of its two bytes", [codeOf("note"), 2, 0]],
  // The fields are `granted` and a log index.
  ["a boolean that is 2", [...messageBytes("vote_response"), 2, 0]],
  ["node ID 0", messageBytes("timeout_now", { from: [0] })],
  // 0x69 + 7 * 128. The top bit of a byte says that another follows.
  ["node ID 1001, one above the highest", messageBytes("timeout_now", { from: [0xe9, 7] })],
  // Seven bytes hold 49 bits, and 0x10 then sets the 54th.
  ["a number above 2^53 - 1", [codeOf("ping"), ...new Array(7).fill(0xff), 0x10]],
  ["an entry after a gap", appendBytes({ prevIndex: 4, entryIndex: 6 })],
  ["members out of order", chunkBytes({ memberIds: [2, 1] })],
];

for (const [what, content] of INVALID_CONTENTS) {
  Deno.test(`FrameDecoder refuses ${what}`, () => {
    const decoder = new FrameDecoder(MAX_FRAME_BYTES);

    assertThrows(() => decoder.decode(framed(content)), FormatError);
  });
}

Deno.test("decodeFrame() refuses an entry count that cannot fit in the frame", () => {
  const [prevIndex, prevTerm, commit] = [0, 0, 0];
  const maxUint32 = [0xff, 0xff, 0xff, 0xff, 0x0f];
  const content = Uint8Array.of(...messageBytes("append"), prevIndex, prevTerm, commit, ...maxUint32);

  assertThrows(() => decodeFrame(content), FormatError, String(2 ** 32 - 1));
});

Deno.test("encodeFrame() refuses appended entries with a gap", () => {
  const frame = append({ prevIndex: 4, entries: [{ index: 6, term: 1, kind: "noop", data: new Uint8Array(0) }] });

  assertThrows(() => encodeFrame(frame), InvariantError);
});
