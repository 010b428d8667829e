import { assertEquals } from "@std/assert";
import { present, type RawConnection, seededRandom } from "../../base/mod.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import { createFrameDecoder, decodeChunk } from "./codec.ts";
import type { Frame, HelloFrame } from "./frame.ts";
import {
  attachRawConnection,
  closeOutgoingStream,
  createOutgoingStream,
  createSendQueue,
  createStreamBody,
  endOutgoingStream,
  type OutgoingStream,
  pullOutgoingStream,
  type SendQueue,
  wakeOutgoingStream,
} from "./outgoing_stream.ts";

const HELLO: HelloFrame = {
  type: "hello",
  clusterId: "c",
  nodeId: 1,
  incarnation: 2,
  bootId: "b",
  proof: "p",
  signature: "s",
};

interface Bare {
  readonly queue: SendQueue;
  readonly outlet: OutgoingStream;
  readonly closed: () => number;
}

interface Fixture extends Bare {
  readonly body: ReadableStream<Uint8Array<ArrayBuffer>>;
}

function fixture(): Fixture {
  const bare = bareFixture();
  return { ...bare, body: createStreamBody(bare.outlet) };
}

function bareFixture(): Bare {
  let closed = 0;
  const queue = createSendQueue({
    maxBytes: 1 << 20,
    maxMessages: 100,
    maxUrgentMessages: 100,
  });
  const outgoing = createOutgoingStream({
    hello: HELLO,
    readerBootId: "b",
    queue,
    maxChunkBytes: 1000,
    onClosed: () => closed += 1,
  });
  return { queue, outlet: outgoing, closed: () => closed };
}

function append(): Frame {
  const options = { from: 1, to: 2, maxDataBytes: 10 };
  const message = sampleMessage(seededRandom(1), "read_index", options);
  return { type: "message", message };
}

Deno.test("createOutgoingStream() greets first, and writes what one turn queues at once", async () => {
  const { queue, outlet: outgoing, body } = fixture();
  const reader = body.getReader();
  const decoder = createFrameDecoder({ maxFrameBytes: 10_000 });
  const read = async (): Promise<Frame[]> =>
    decodeChunk(decoder, present((await reader.read()).value, "chunk"));
  assertEquals(await read(), [HELLO]);
  const next = read();
  await Promise.resolve();
  for (let at = 0; at < 3; at++) {
    queue.offer(append());
    wakeOutgoingStream(outgoing);
  }
  assertEquals((await next).length, 3);
  closeOutgoingStream(outgoing);
  assertEquals((await reader.read()).done, true);
});

Deno.test("createOutgoingStream() takes nothing from the queue before the reader asks", async () => {
  const { queue, outlet: outgoing, body } = fixture();
  queue.offer(append());
  wakeOutgoingStream(outgoing);
  await Promise.resolve();
  assertEquals([queue.length(), outgoing.writes], [1, 0]);
  await body.cancel();
});

Deno.test("createOutgoingStream() drops what waits and tells once, whichever end closes", async () => {
  for (const end of ["reader", "writer"]) {
    const { queue, outlet: outgoing, body, closed } = fixture();
    queue.offer(append());
    if (end === "reader") await body.cancel();
    closeOutgoingStream(outgoing);
    closeOutgoingStream(outgoing);
    wakeOutgoingStream(outgoing);
    assertEquals([queue.length(), queue.dropped(), closed()], [0, 1, 1]);
  }
});

Deno.test("createOutgoingStream() bears a reader that cancels while a write hands it the bytes", async () => {
  const { queue, outlet: outgoing, closed } = fixture();
  await pullOutgoingStream(outgoing);
  let chunks = 0;
  outgoing.sink = {
    enqueue: () => {
      chunks += 1;
      endOutgoingStream(outgoing);
    },
    close: () => {
      throw new TypeError("A cancelled stream cannot be closed");
    },
  };
  const pulled = pullOutgoingStream(outgoing);
  queue.offer(append());
  wakeOutgoingStream(outgoing);
  queue.offer(append());
  await pulled;
  closeOutgoingStream(outgoing);
  await pullOutgoingStream(outgoing);
  assertEquals([chunks, outgoing.writes, closed()], [1, 2, 1]);
  assertEquals([queue.length(), outgoing.resolvePull], [0, null]);
});

/** A connection that has room for so many writes. */
function createLine(room: number): {
  readonly line: RawConnection;
  readonly frames: Frame[];
  leave(room: number): void;
  isEnded(): boolean;
} {
  const decoder = createFrameDecoder({ maxFrameBytes: 10_000 });
  const frames: Frame[] = [];
  let left = room;
  let ended = false;
  return {
    frames,
    line: {
      write(bytes): boolean {
        frames.push(...decodeChunk(decoder, bytes));
        left -= 1;
        return left > 0;
      },
      end: () => {
        ended = true;
      },
    },
    leave: (room) => {
      left = room;
    },
    isEnded: () => ended,
  };
}

Deno.test("attachRawConnection() greets once there is room, and writes what one turn queues at once", async () => {
  const { queue, outlet: outgoing } = bareFixture();
  const { line, frames, isEnded } = createLine(Infinity);
  const answer = attachRawConnection(outgoing, line);
  assertEquals(frames, []);
  answer.hasRoom();
  assertEquals(frames, [HELLO]);
  for (let at = 0; at < 3; at++) {
    queue.offer(append());
    wakeOutgoingStream(outgoing);
  }
  await Promise.resolve();
  assertEquals([frames.length, outgoing.writes], [4, 2]);
  closeOutgoingStream(outgoing);
  assertEquals(isEnded(), true);
});

Deno.test("attachRawConnection() ends a connection whose stream was closed before it began", () => {
  const { outlet: outgoing } = bareFixture();
  const { line, frames, isEnded } = createLine(Infinity);
  closeOutgoingStream(outgoing);
  const answer = attachRawConnection(outgoing, line);
  answer.hasRoom();
  answer.ended();
  assertEquals([frames, isEnded()], [[], true]);
});

Deno.test("attachRawConnection() leaves in the queue what the connection has no room for, and goes on when it has", async () => {
  const { queue, outlet: outgoing } = bareFixture();
  const { line, frames, leave } = createLine(1);
  const answer = attachRawConnection(outgoing, line);
  answer.hasRoom();
  queue.offer(append());
  wakeOutgoingStream(outgoing);
  await Promise.resolve();
  assertEquals([frames.length, queue.length()], [1, 1]);
  leave(2);
  answer.hasRoom();
  assertEquals([frames.length, queue.length()], [2, 0]);
  for (let at = 0; at < 40; at++) queue.offer(append());
  wakeOutgoingStream(outgoing);
  await Promise.resolve();
  // A write gathers a thousand bytes, less than all of them take.
  assertEquals([outgoing.writes, queue.length() > 0], [3, true]);
  leave(Infinity);
  answer.hasRoom();
  assertEquals([frames.length, queue.length()], [42, 0]);
});

Deno.test("attachRawConnection() drops what waits and tells once, whichever end closes", () => {
  for (const end of ["reader", "writer"]) {
    const { queue, outlet: outgoing, closed } = bareFixture();
    const { line, frames } = createLine(1);
    const answer = attachRawConnection(outgoing, line);
    answer.hasRoom();
    queue.offer(append());
    if (end === "writer") closeOutgoingStream(outgoing);
    answer.ended();
    answer.hasRoom();
    closeOutgoingStream(outgoing);
    assertEquals([queue.length(), closed(), frames.length], [0, 1, 1]);
  }
});
