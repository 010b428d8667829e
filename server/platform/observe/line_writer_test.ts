// A LineWriter writes log lines without blocking. The first line starts a write at once. Later lines queue behind that
// pending write, and go out together in the next one.
import { assert, assertEquals } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { type ManualClock, manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { FLUSH_TIMEOUT_MS, LineWriter, type LogDestination, MAX_QUEUED_CHARS } from "./line_writer.ts";

/** Synchronous writes are this short, so that the writer has to repeat them. */
const SYNC_WRITE_BYTES = 7;
/** With their newlines, two such lines do not fit into the queue. */
const HUGE_LINE = "x".repeat(MAX_QUEUED_CHARS / 2);

/** An output whose asynchronous writes end only when the test says so. */
class ManualOutput implements LogDestination {
  /** What has been written. */
  text = "";
  readonly #decoder = new TextDecoder();
  #pending: { bytes: Uint8Array; done: PromiseWithResolvers<number> } | null = null;

  write(bytes: Uint8Array): Promise<number> {
    assertEquals(this.#pending, null, "one write at a time");
    this.#pending = { bytes, done: Promise.withResolvers() };
    return this.#pending.done.promise;
  }

  writeSync(bytes: Uint8Array): number {
    return this.#append(bytes.subarray(0, SYNC_WRITE_BYTES));
  }

  /** Completes the pending write, and lets the writer continue. */
  async completeWrite({ maxBytes = Infinity } = {}): Promise<void> {
    assert(this.#pending, "a write is pending");
    const { bytes, done } = this.#pending;
    this.#pending = null;
    done.resolve(this.#append(bytes.subarray(0, maxBytes)));
    await setImmediate();
  }

  /** Fails the pending write, and lets the writer continue. */
  async failWrite(): Promise<void> {
    assert(this.#pending, "a write is pending");
    this.#pending.done.reject(new Error("Broken pipe"));
    this.#pending = null;
    await setImmediate();
  }

  #append(bytes: Uint8Array): number {
    this.text += this.#decoder.decode(bytes, { stream: true });
    return bytes.length;
  }
}

/** Creates a writer that reports dropped lines as "lost COUNT". */
function createWriter(clock = manualClock()): { writer: LineWriter; output: ManualOutput; clock: ManualClock } {
  const output = new ManualOutput();
  return { writer: new LineWriter(output, clock, (count) => `lost ${count}`), output, clock };
}

Deno.test("write() continues a partial write before the queued lines", async () => {
  const { writer, output } = createWriter();
  writer.write("first");
  writer.write("queued");
  assertEquals(output.text, "");

  await output.completeWrite({ maxBytes: 2 });
  await output.completeWrite();

  assertEquals(output.text, "first\n");
});

Deno.test("write() keeps lines in order if a partial write ends inside a character", async () => {
  const { writer, output } = createWriter();
  for (const line of ["first", "second", "café"]) writer.write(line);
  await output.completeWrite();

  const upToMiddleOfLastCharacter = "second\ncaf".length + 1; // "é" takes two bytes.
  await output.completeWrite({ maxBytes: upToMiddleOfLastCharacter });
  writer.write("last");
  await output.completeWrite();
  await output.completeWrite();

  assertEquals(output.text, "first\nsecond\ncafé\nlast\n");
  await writer.close();
});

Deno.test("write() replaces the lines that exceed the queue with their count", async () => {
  const { writer, output } = createWriter();
  writer.write("first");

  // One of the five fits into the queue.
  for (let i = 0; i < 5; i++) writer.write(HUGE_LINE);
  await output.completeWrite();
  await output.completeWrite();
  assertEquals(output.text, `first\n${HUGE_LINE}\nlost 4\n`);

  // The count is not repeated.
  writer.write("last");
  await output.completeWrite();
  assertEquals(output.text, `first\n${HUGE_LINE}\nlost 4\nlast\n`);
  await writer.close();
});

Deno.test("write() reuses the queue's capacity once lines have been written", async () => {
  const { writer, output } = createWriter();

  for (let i = 0; i < 5; i++) {
    writer.write(HUGE_LINE);
    await output.completeWrite();
  }

  assertEquals(output.text, `${HUGE_LINE}\n`.repeat(5));
  await writer.close();
});

Deno.test("write() reports the lines of failed writes with the next successful one", async () => {
  const { writer, output } = createWriter();
  writer.write("a");
  writer.write("b");
  await output.failWrite(); // Loses "a".
  await output.failWrite(); // Loses "b".
  writer.write("c");
  await output.failWrite(); // Loses "c".

  writer.write("d");
  await output.completeWrite();

  assertEquals(output.text, "d\nlost 3\n");
  await writer.close();
});

Deno.test("flushSync() writes the queued lines in order", async () => {
  const { writer, output } = createWriter();
  writer.write("pending");
  const queued = Array.from({ length: 9 }, (_, i) => `line ${i}`);
  for (const line of queued) writer.write(line);

  writer.flushSync();

  // The line "pending" is still with the asynchronous write.
  assertEquals(output.text, `${queued.join("\n")}\n`);
  await output.completeWrite();
  await writer.close();
});

Deno.test("flushSync() does not mistake a blocked event loop for a stalled output", async () => {
  let nowMs = 0;
  const { writer, output } = createWriter({ ...manualClock(), nowMs: () => nowMs });
  writer.write("pending");
  writer.write("queued");

  // Time passes, but no timer fires.
  nowMs = FLUSH_TIMEOUT_MS + 1;
  writer.flushSync();

  assertEquals(output.text, "queued\n");
  await output.completeWrite();
  await writer.close();
});

Deno.test("flushSync() leaves the lines queued if the output has stalled", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("pending");
  writer.write("queued");

  clock.pass(FLUSH_TIMEOUT_MS + 1);
  writer.flushSync();
  assertEquals(output.text, "");

  await output.completeWrite();
  await output.completeWrite();
  assertEquals(output.text, "pending\nqueued\n");
  await writer.close();
});

Deno.test("close() writes only the lines from before it", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("pending");
  writer.write("queued");

  const closed = writer.close();
  writer.write("too late");
  await output.completeWrite();
  await output.completeWrite();
  await closed;

  assertEquals(output.text, "pending\nqueued\n");
  assertEquals(clock.timers(), 0, "no timer is left to keep the process alive");
});

Deno.test("close() gives up on a stalled output after the timeout", async () => {
  const { writer, output, clock } = createWriter();
  writer.write("pending");
  writer.write("queued");

  const closed = writer.close();
  clock.pass(FLUSH_TIMEOUT_MS);
  await closed;
  writer.flushSync();

  assertEquals(output.text, "");
  await output.completeWrite();
});
