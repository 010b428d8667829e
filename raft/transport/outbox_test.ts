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

/** An outbox with a stream, and a function that reads one write. It returns null at the end. */
function open(
  limits: Partial<HttpTransportLimits> = {},
): { readonly outbox: PeerOutbox; readonly read: () => Promise<Frame[] | null>; readonly cancel: () => Promise<void> } {
  const outbox = new PeerOutbox({ ...DEFAULT_LIMITS, ...limits });
  const reader = outbox.open().getReader();
  const decoder = new FrameDecoder(10_000);
  return {
    outbox,
    read: () => reader.read().then(({ value }) => value ? decoder.decode(value) : null),
    cancel: () => reader.cancel(),
  };
}

Deno.test("Outbox writes the frames of one turn at once, votes and heartbeats before appends", async () => {
  const { outbox, read } = open();
  const ordered = [message("append"), message("append_response")];
  const urgent = [message("heartbeat"), message("vote")];
  const next = read();

  await Promise.resolve();
  for (const frame of [...ordered, ...urgent]) outbox.send(frame);
  assertEquals(await next, [...urgent, ...ordered]);
  assertEquals([outbox.length, outbox.orderedBytes], [0, 0]);

  outbox.close();
  assertEquals(await read(), null);
});

Deno.test("Outbox takes nothing from its queue before the reader asks", async () => {
  const { outbox } = open();

  outbox.send(message("append"));
  await setImmediate();

  assertEquals(outbox.length, 1);
});

Deno.test("Outbox drops the new frame when the ordered queue is full", async () => {
  const frames = several(5, "append");
  const kept = frames.slice(0, 3);
  for (const limits of [{ maxQueueMessages: 3 }, { maxQueueBytes: encodeFrames(kept).length }]) {
    const { outbox, read } = open(limits);
    for (const frame of frames) outbox.send(frame);
    assertEquals([await read(), outbox.dropped], [kept, 2]);
  }
});

Deno.test("Outbox drops the oldest frame when the urgent queue is full", async () => {
  const { outbox, read } = open({ maxUrgentMessages: 2 });
  const frames = several(5, "heartbeat");

  for (const frame of frames) outbox.send(frame);

  assertEquals([await read(), outbox.dropped], [frames.slice(3), 3]);
});

Deno.test("Outbox ends a write at its size limit, after at least one frame", async () => {
  const { outbox, read } = open({ maxChunkBytes: 1 });
  const frames = several(3, "append");

  for (const frame of frames) outbox.send(frame);

  assertEquals(await read(), frames.slice(0, 1));
  assertEquals(await read(), frames.slice(1, 2));
  assertEquals(outbox.orderedBytes, encodeFrames(frames.slice(2)).length);
});

Deno.test("Outbox drops queued frames when either end closes, and does not count pings as dropped", async () => {
  for (const end of ["reader", "writer"]) {
    const { outbox, cancel } = open();

    outbox.send(message("append"));
    outbox.send(message("vote"));
    outbox.send({ kind: "ping", sentAtUs: 1 });
    if (end === "reader") await cancel();
    else outbox.close();

    assertEquals([outbox.isOpen, outbox.length, outbox.orderedBytes, outbox.dropped], [false, 0, 0, 2]);
    outbox.close();
  }
});

Deno.test("Outbox tolerates a reader that cancels between a send and its write", async () => {
  const { outbox, read, cancel } = open();
  const next = read();

  await Promise.resolve();
  outbox.send(message("append"));
  await cancel();

  assertEquals([await next, outbox.dropped], [null, 1]);
});

Deno.test("Outbox ends a stream that is replaced, and keeps the new one", async () => {
  const { outbox, read, cancel } = open();
  outbox.open();
  assertEquals(await read(), null);

  await cancel();
  assertEquals(outbox.isOpen, true);
});

Deno.test("Outbox pings an idle stream, and closes it when nothing is read", async () => {
  const { outbox, read } = open({ pingIntervalMs: 10, silenceMs: 20, stallMs: 20 });
  outbox.tick(1.5);
  assertEquals(await read(), [{ kind: "ping", sentAtUs: 1500 }]);

  const states = [2, 3, 4, 5].map((nowMs) => {
    outbox.tick(nowMs);
    return outbox.isOpen;
  });
  assertEquals(states, [true, true, true, false]);
});

Deno.test("Outbox sends a keep-alive only after half of the peer's timeout without a frame", async () => {
  const { outbox, read } = open();

  outbox.tick(0);
  await read();
  outbox.send(message("heartbeat"));
  await read();
  const queued = [250, 500, 750].map((nowMs) => {
    outbox.tick(nowMs);
    return outbox.length;
  });

  assertEquals(queued, [0, 0, 1]);
});
