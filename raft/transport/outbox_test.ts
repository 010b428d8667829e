// The queue of frames for one peer, which reads them from a stream. Votes, heartbeats and pings are "urgent" and go
// first. Appends and their responses are "ordered". Each call of `tick(nowMs)` counts as one `pingIntervalMs`.
// `length` is the number of queued frames, `orderedBytes` the size of the ordered ones, and `dropped` counts the Raft
// messages that were discarded.

import { assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { seededRandom } from "../../base/mod.ts";
import { encodeFrames, sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import type { Message } from "../core/mod.ts";
import { type Frame, FrameDecoder } from "./codec.ts";
import { DEFAULT_LIMITS, type HttpTransportLimits } from "./limits.ts";
import { PeerOutbox } from "./outbox.ts";

const random = seededRandom(3);

function message(kind: Message["kind"]): Message {
  return sampleMessage(random, kind, { from: 1, to: 2, maxDataBytes: 100 });
}

function several(count: number, kind: Message["kind"]): Message[] {
  return Array.from({ length: count }, () => message(kind));
}

interface OpenOutbox {
  readonly outbox: PeerOutbox;
  /** Reads the frames of one write, or null at the end of the stream. */
  read(): Promise<Frame[] | null>;
  /** Closes the stream from the reader's end. */
  cancel(): Promise<void>;
}

function open(limits: Partial<HttpTransportLimits> = {}): OpenOutbox {
  const outbox = new PeerOutbox({ ...DEFAULT_LIMITS, ...limits });
  const reader = outbox.open().getReader();
  const decoder = new FrameDecoder(10_000);
  return {
    outbox,
    read: () => reader.read().then(({ value }) => value ? decoder.decode(value) : null),
    cancel: () => reader.cancel(),
  };
}

Deno.test("PeerOutbox gives a waiting reader one write, with the urgent frames first", async () => {
  const { outbox, read } = open();
  const ordered = [message("append"), message("append_response")];
  const urgent = [message("heartbeat"), message("vote")];
  const reading = read();
  await Promise.resolve(); // The stream passes the read on to the outbox.

  for (const frame of [...ordered, ...urgent]) outbox.send(frame);

  assertEquals(await reading, [...urgent, ...ordered]);
  assertEquals(outbox.length, 0);
  assertEquals(outbox.orderedBytes, 0);
});

Deno.test("PeerOutbox ends its stream when it is closed", async () => {
  const { outbox, read } = open();

  outbox.close();

  assertEquals(await read(), null);
});

Deno.test("PeerOutbox takes nothing from its queue before the reader asks", async () => {
  const { outbox } = open();

  outbox.send(message("append"));
  await setImmediate();

  assertEquals(outbox.length, 1);
});

Deno.test("PeerOutbox drops new ordered frames beyond maxQueueMessages", async () => {
  const kept = several(3, "append");
  const excess = several(2, "append");
  const { outbox, read } = open({ maxQueueMessages: kept.length });

  for (const frame of [...kept, ...excess]) outbox.send(frame);

  assertEquals(await read(), kept);
  assertEquals(outbox.dropped, excess.length);
});

Deno.test("PeerOutbox drops new ordered frames beyond maxQueueBytes", async () => {
  const kept = several(3, "append");
  const excess = several(2, "append");
  const { outbox, read } = open({ maxQueueBytes: encodeFrames(kept).length });

  for (const frame of [...kept, ...excess]) outbox.send(frame);

  assertEquals(await read(), kept);
  assertEquals(outbox.dropped, excess.length);
});

Deno.test("PeerOutbox drops the oldest urgent frames beyond maxUrgentMessages", async () => {
  const oldest = several(3, "heartbeat");
  const newest = several(2, "heartbeat");
  const { outbox, read } = open({ maxUrgentMessages: newest.length });

  for (const frame of [...oldest, ...newest]) outbox.send(frame);

  assertEquals(await read(), newest);
  assertEquals(outbox.dropped, oldest.length);
});

Deno.test("PeerOutbox ends a write at its size limit, after at least one frame", async () => {
  const { outbox, read } = open({ maxChunkBytes: 1 });
  const [first, second, third] = [message("append"), message("append"), message("append")];

  for (const frame of [first, second, third]) outbox.send(frame);

  assertEquals(await read(), [first]);
  assertEquals(await read(), [second]);
  assertEquals(outbox.orderedBytes, encodeFrames([third]).length);
});

for (
  const [event, close] of [
    ["the reader cancels", ({ cancel }: OpenOutbox) => cancel()],
    ["it is closed", ({ outbox }: OpenOutbox) => outbox.close()],
  ] as const
) {
  Deno.test(`PeerOutbox drops its queue when ${event}`, async () => {
    const opened = open();
    const { outbox } = opened;
    outbox.send(message("append"));
    outbox.send(message("vote"));
    outbox.send({ kind: "ping", sentAtUs: 1 });

    await close(opened);

    assertEquals(outbox.isOpen, false);
    assertEquals(outbox.length, 0);
    assertEquals(outbox.orderedBytes, 0);
    assertEquals(outbox.dropped, 2, "a ping does not count");
    // Closing it again is harmless.
    outbox.close();
  });
}

Deno.test("PeerOutbox tolerates a reader that cancels between a send and its write", async () => {
  const { outbox, read, cancel } = open();
  const reading = read();
  await Promise.resolve(); // The stream passes the read on to the outbox.

  outbox.send(message("append"));
  await cancel();

  assertEquals(await reading, null);
  assertEquals(outbox.dropped, 1);
});

Deno.test("PeerOutbox ends a stream when a new one is opened", async () => {
  const { outbox, read: readOld } = open();

  outbox.open();

  assertEquals(await readOld(), null);
});

Deno.test("PeerOutbox keeps the new stream when the reader of the old one cancels", async () => {
  const { outbox, cancel: cancelOld } = open();
  outbox.open();

  await cancelOld();

  assertEquals(outbox.isOpen, true);
});

Deno.test("PeerOutbox pings a new stream with the time in microseconds", async () => {
  const { outbox, read } = open();

  const nowMs = 1.5;
  outbox.tick(nowMs);

  assertEquals(await read(), [{ kind: "ping", sentAtUs: 1500 }]);
});

Deno.test("PeerOutbox closes a stream whose frames are not read for more than stallMs", async () => {
  const { outbox, read } = open({ pingIntervalMs: 10, silenceMs: 20, stallMs: 20 });
  outbox.tick(0);
  await read();

  outbox.tick(10); // Queues a ping that is never read.
  outbox.tick(20);
  outbox.tick(30); // It has waited for exactly stallMs.
  assertEquals(outbox.isOpen, true);

  outbox.tick(40);
  assertEquals(outbox.isOpen, false);
});

Deno.test("PeerOutbox sends a keep-alive only after half of silenceMs without a frame", async () => {
  const { outbox, read } = open({ pingIntervalMs: 250, silenceMs: 1000 });
  outbox.tick(0);
  await read(); // The new stream's ping.
  outbox.send(message("heartbeat"));
  await read();

  // The first tick does not count, as the frame may have been written just before it.
  outbox.tick(250);
  outbox.tick(500);
  assertEquals(outbox.length, 0);

  outbox.tick(750);
  assertEquals(outbox.length, 1, "a ping is queued after 500 ms");
});
