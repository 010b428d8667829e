import { assert, assertEquals, assertThrows } from "@std/assert";
import { FormatError, present, type Random, randomBelow, seededRandom } from "../../base/mod.ts";
import { encodeFrames, sampleMessages } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import type { Entry } from "../core/mod.ts";
import { decodeFrame, encodeFrame, type Frame, FRAME_HEADER_BYTES, FRAME_KINDS, FrameDecoder } from "./codec.ts";

const MAX_FRAME_BYTES = 64 * 1024;

function sampleFrames(random: Random, maxDataBytes = 300): Frame[] {
  const messages = sampleMessages(random, { from: 1, to: 1000, maxDataBytes });
  return [
    { kind: "ping", sentAtUs: randomBelow(random, 1e9) },
    { kind: "pong", sentAtUs: 0 },
    { kind: "note", data: Uint8Array.of(1, 2, 3) },
    ...messages,
  ];
}

const ENVELOPE = { from: 1, to: 2, fromIncarnation: 1, toIncarnation: 1, term: 1 };

function append(prevIndex: number, entries: Entry[]): Frame {
  return { kind: "append", ...ENVELOPE, prevIndex, prevTerm: 0, commit: 0, entries };
}

function decodeInPieces(random: Random, bytes: Uint8Array, maxPiece: number): Frame[] {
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

function thrownBy(run: () => void): unknown {
  try {
    run();
  } catch (error) {
    return error;
  }
  return undefined;
}

Deno.test("FrameDecoder decodes every frame, however the bytes are split", () => {
  for (let seed = 1; seed <= 60; seed++) {
    const random = seededRandom(seed);
    const frames = sampleFrames(random);
    const bytes = encodeFrames(frames);
    for (const maxPiece of [1, 7, 500, 100_000]) {
      const decoded = decodeInPieces(random, bytes, maxPiece);
      assertEquals(decoded, frames);
    }
  }
});

Deno.test("FrameDecoder decodes a frame that is larger than its initial buffer", () => {
  const random = seededRandom(1);
  const frames = sampleFrames(random, 60_000);
  const decoder = new FrameDecoder(1 << 20);
  const bytes = encodeFrames(frames);
  const decoded: Frame[] = [];

  for (let at = 0; at < bytes.length; at += 16_384) {
    decoded.push(...decoder.decode(bytes.slice(at, at + 16_384)));
  }

  assertEquals(decoded, frames);
});

Deno.test("a decoded entry retains no more memory than its own frame", () => {
  const data = new Uint8Array(1000).fill(7);
  const appendFrame = append(0, [{ index: 1, term: 1, kind: "command", data }]);
  const bytes = encodeFrames(Array.from({ length: 50 }, () => appendFrame));
  const decoder = new FrameDecoder(MAX_FRAME_BYTES);

  for (const frame of decoder.decode(bytes)) {
    assert(frame.kind === "append");
    const entry = present(frame.entries[0], "the entry");
    assertEquals([...entry.data], [...data]);
    assert(entry.data.buffer.byteLength < 1200);
  }
});

Deno.test("FrameDecoder throws nothing but FormatError for damaged bytes", () => {
  let refused = 0;
  for (let seed = 1; seed <= 1500; seed++) {
    const random = seededRandom(seed);
    const bytes = encodeFrames(sampleFrames(random, 40));
    const hits = 1 + randomBelow(random, 4);

    for (let hit = 0; hit < hits; hit++) {
      bytes[randomBelow(random, bytes.length)] = randomBelow(random, 256);
    }
    const error = thrownBy(() => decodeInPieces(random, bytes, 4000));
    if (error === undefined) continue;

    assert(error instanceof FormatError, `seed ${seed}: ${String(error)}`);
    refused += 1;
  }

  assert(refused > 500, `only ${refused} of the damaged streams were refused`);
});

Deno.test("FrameDecoder throws nothing but FormatError for noise", () => {
  for (let seed = 1; seed <= 1000; seed++) {
    const random = seededRandom(seed);
    const content = Uint8Array.from({ length: 1 + randomBelow(random, 200) }, () => randomBelow(random, 256));

    content[0] = randomBelow(random, FRAME_KINDS.length + 1);
    const frame = new Uint8Array(FRAME_HEADER_BYTES + content.length);
    new DataView(frame.buffer).setUint32(0, content.length);
    frame.set(content, FRAME_HEADER_BYTES);
    const error = thrownBy(() => decodeInPieces(random, frame, 300));

    assert(error === undefined || error instanceof FormatError, `seed ${seed}: ${String(error)}`);
  }
});

Deno.test("FrameDecoder refuses a frame over the limit at its header", () => {
  const decoder = new FrameDecoder(1000);
  // The header announces 3 * 256 + 233 = 1001 bytes.
  const error = thrownBy(() => decoder.decode(Uint8Array.of(0, 0, 3, 233)));

  assert(error instanceof FormatError);
  assert(error.message.includes("1001"));
});

Deno.test("FrameDecoder takes a frame of exactly the limit", () => {
  const frame: Frame = { kind: "ping", sentAtUs: 1 };
  const decoder = new FrameDecoder(2);

  assertEquals(decoder.decode(encodeFrames([frame])), [frame]);
});

Deno.test("FrameDecoder keeps throwing after an invalid frame", () => {
  const decoder = new FrameDecoder(1000);
  const first = thrownBy(() => decoder.decode(Uint8Array.of(0, 0, 0, 1, 99)));
  const ping = encodeFrames([{ kind: "ping", sentAtUs: 1 }]);

  assert(first instanceof FormatError);
  assertThrows(() => decoder.decode(ping), FormatError, first.message);
});

const codeOf = (kind: Frame["kind"]): number => FRAME_KINDS.indexOf(kind);
const TIMEOUT_NOW = codeOf("timeout_now");
/** An envelope from node 1 to node 2. */
const ENVELOPE_BYTES = [1, 2, 0, 0, 0];
/** A snapshot chunk of a configuration with two voters. */
const chunkOf = (...ids: [number, number]): number[] => [
  ...[codeOf("snapshot_chunk"), ...ENVELOPE_BYTES, 1, 1, 2],
  ...ids.flatMap((id) => [id, 0, 0, 0, 0, 0]),
  ...[1, 0, 0, 0],
];

const REFUSED_CONTENTS: readonly [string, readonly number[]][] = [
  ["an empty frame", []],
  ["an unknown kind", [200]],
  ["a kind without its body", [codeOf("append")]],
  ["bytes after the end", [codeOf("ping"), 0, 0]],
  ["a note that is cut short", [codeOf("note"), 2, 0]],
  ["a flag that is 2", [codeOf("vote_response"), ...ENVELOPE_BYTES, 2, 0]],
  ["a node with id 0", [TIMEOUT_NOW, 0, 2, 0, 0, 0]],
  ["a node with id 1001", [TIMEOUT_NOW, 0xe9, 7, 2, 0, 0, 0]],
  ["a number above 2^53 - 1", [codeOf("ping"), ...new Array(7).fill(0xff), 0x10]],
  // After the envelope: prevIndex 4, prevTerm, commit, one entry, and that entry, whose index is 6.
  ["an entry after a gap", [codeOf("append"), ...ENVELOPE_BYTES, 4, 0, 0, 1, 6, 1, 0, 0]],
  ["members out of order", chunkOf(2, 1)],
];

Deno.test("decodeFrame() accepts the corrected versions of the invalid frames", () => {
  const gapless = [codeOf("append"), ...ENVELOPE_BYTES, 4, 0, 0, 1, 5, 1, 0, 0];
  for (const content of [[TIMEOUT_NOW, ...ENVELOPE_BYTES], gapless, chunkOf(1, 2)]) {
    assertEquals(codeOf(decodeFrame(Uint8Array.from(content)).kind), content[0]);
  }
});

Deno.test("FrameDecoder rejects invalid frames", async (t) => {
  for (const [what, content] of REFUSED_CONTENTS) {
    await t.step(what, () => {
      const bytes = Uint8Array.of(0, 0, 0, content.length, ...content);
      const decoder = new FrameDecoder(1000);

      assert(thrownBy(() => decoder.decode(bytes)) instanceof FormatError);
    });
  }
});

Deno.test("decodeFrame() rejects an entry count that cannot fit in the frame", () => {
  const count = [0xff, 0xff, 0xff, 0xff, 0x0f];
  const content = Uint8Array.of(codeOf("append"), ...ENVELOPE_BYTES, 0, 0, 0, ...count);
  const error = thrownBy(() => decodeFrame(content));

  assert(error instanceof FormatError && error.message.includes("4294967295"));
});

Deno.test("encodeFrame() refuses appended entries with a gap", () => {
  const data = new Uint8Array(0);
  const error = thrownBy(() => encodeFrame(append(4, [{ index: 6, term: 1, kind: "noop", data }])));

  assert(error instanceof Error && error.name === "InvariantError");
});
