import { assert, assertEquals } from "@std/assert";
import type { Clock } from "../../../base/mod.ts";
import { FLUSH_TIMEOUT_MS, LineWriter, type LogDestination, MAX_QUEUED_CHARS } from "./line_writer.ts";

/** An output whose asynchronous writes complete only when the test says so. */
interface ManualOutput extends LogDestination {
  /** What has been written. */
  text(): string;
  /** Completes the pending write, with at most this many bytes. */
  take(maxBytes?: number): Promise<void>;
  /** Fails the pending write. */
  fail(): Promise<void>;
}

function manualOutput(): ManualOutput {
  const decoder = new TextDecoder();
  let text = "";
  let pending: { bytes: Uint8Array; done: PromiseWithResolvers<number> } | null = null;

  async function settle(settleWrite: (done: PromiseWithResolvers<number>, bytes: Uint8Array) => void): Promise<void> {
    assert(pending !== null, "a write is pending");
    const { bytes, done } = pending;
    pending = null;
    settleWrite(done, bytes);
    // The writer continues in a later microtask.
    for (let i = 0; i < 5; i++) await Promise.resolve();
  }

  return {
    write: (bytes) => {
      assertEquals(pending, null, "one write at a time");
      const done = Promise.withResolvers<number>();
      pending = { bytes, done };
      return done.promise;
    },
    writeSync: (bytes) => {
      // A short write, so that the writer has to loop.
      const part = bytes.subarray(0, 7);
      text += decoder.decode(part, { stream: true });
      return part.length;
    },
    text: () => text,
    take: (maxBytes = Infinity) =>
      settle((done, bytes) => {
        const part = bytes.subarray(0, Math.min(maxBytes, bytes.length));
        text += decoder.decode(part, { stream: true });
        done.resolve(part.length);
      }),
    fail: () => settle((done) => done.reject(new Error("Broken pipe"))),
  };
}

interface ManualClock extends Clock {
  advance(ms: number): void;
  armed(): number;
}

function manualClock(): ManualClock {
  let nowMs = 0;
  const timers = new Set<{ dueMs: number; run: () => void }>();
  return {
    nowMs: () => nowMs,
    after: (delayMs, run) => {
      const timer = { dueMs: nowMs + delayMs, run };
      timers.add(timer);
      return { cancel: () => timers.delete(timer) };
    },
    advance: (ms) => {
      nowMs += ms;
      for (const timer of timers) {
        if (timer.dueMs <= nowMs && timers.delete(timer)) timer.run();
      }
    },
    armed: () => timers.size,
  };
}

interface WriterFixture {
  readonly writer: LineWriter;
  readonly output: ManualOutput;
  readonly clock: ManualClock;
}

function createWriter(): WriterFixture {
  const output = manualOutput();
  const clock = manualClock();
  const lostLine = (count: number): string => `lost ${count}`;
  return { writer: new LineWriter(output, clock, lostLine), output, clock };
}

Deno.test("write() keeps lines in order across pending and partial writes", async () => {
  const { writer, output } = createWriter();
  for (const line of ["eins", "zwei", "dréi"]) writer.write(line);
  assertEquals(output.text(), "");

  await output.take(2);
  await output.take();
  assertEquals(output.text(), "eins\n");

  // This ends in the middle of the two bytes of "é".
  await output.take(7);
  writer.write("vier");
  await output.take();
  await output.take();
  assertEquals(output.text(), "eins\nzwei\ndréi\nvier\n");

  await writer.close();
});

Deno.test("write() drops lines that exceed the queue, and logs their count in their place", async () => {
  const { writer, output } = createWriter();
  writer.write("first");
  const huge = "x".repeat(MAX_QUEUED_CHARS / 2);

  for (let i = 0; i < 5; i++) writer.write(huge);
  await output.take();
  await output.take();
  assertEquals(output.text(), `first\n${huge}\nlost 4\n`);

  writer.write("last");
  await output.take();
  assertEquals(output.text().endsWith("lost 4\nlast\n"), true);

  await writer.close();
});

Deno.test("write() reuses the queue's capacity once lines have been written", async () => {
  const { writer, output } = createWriter();
  const large = "x".repeat(MAX_QUEUED_CHARS / 2);

  for (let i = 0; i < 5; i++) {
    writer.write(large);
    await output.take();
  }
  assertEquals(output.text().length, 5 * (large.length + 1));

  await writer.close();
});

Deno.test("lines of a failed write are counted, and reported after the next successful one", async () => {
  const { writer, output } = createWriter();
  writer.write("a");
  writer.write("b");

  await output.fail();
  await output.fail();
  writer.write("c");
  await output.fail();
  writer.write("d");
  await output.take();
  assertEquals(output.text(), "d\nlost 3\n");
  await writer.close();
});

Deno.test("flushSync() writes the queued lines in order", async () => {
  const { writer, output } = createWriter();
  writer.write("pending");
  for (let i = 0; i < 9; i++) writer.write(`line ${i}`);

  writer.flushSync();
  const lines = Array.from({ length: 9 }, (_, i) => `line ${i}\n`).join("");
  assertEquals(output.text(), lines);
  await output.take();
  await writer.close();
});

Deno.test("flushSync() does not mistake a busy process for a stalled reader", async () => {
  const { output, clock } = createWriter();
  let busyMs = 0;
  const writer = new LineWriter(output, { after: clock.after, nowMs: () => busyMs }, String);
  writer.write("pending");
  writer.write("waits");

  // Time passes, but no timer fires, as when the event loop is blocked.
  busyMs = FLUSH_TIMEOUT_MS + 1;
  writer.flushSync();
  assertEquals(output.text(), "waits\n");
  await output.take();
  await writer.close();
});

Deno.test("flushSync() does not wait for a reader that has stalled", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("pending");
  writer.write("waits");

  clock.advance(FLUSH_TIMEOUT_MS + 1);
  writer.flushSync();
  assertEquals(output.text(), "");
  await output.take();
  await output.take();
  assertEquals(output.text(), "pending\nwaits\n");
  await writer.close();
});

Deno.test("close() waits for queued lines, and ignores later ones", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("a");
  writer.write("b");

  const closed = writer.close();
  writer.write("too late");
  await output.take();
  await output.take();
  await closed;
  assertEquals(output.text(), "a\nb\n");
  assertEquals(clock.armed(), 0);
});

Deno.test("close() gives up on a stalled reader after the timeout", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("a");
  writer.write("b");
  const closed = writer.close();

  clock.advance(FLUSH_TIMEOUT_MS);
  await closed;
  writer.flushSync();
  assertEquals(output.text(), "");
  await output.take();
});
