// Parsing of server-sent events. A blank line ends an event, and an event without a type is a "message".

import { assert, assertEquals } from "@std/assert";
import { readEvents, type StreamEvent } from "./event_stream.ts";

/** Reads all events of a stream that consists of these chunks. */
function eventsOf(...chunks: string[]): Promise<StreamEvent[]> {
  const stream = ReadableStream.from(chunks.map((chunk) => new TextEncoder().encode(chunk)));
  return Array.fromAsync(readEvents(stream));
}

/** An event that has only data. */
function message(data: string): StreamEvent {
  return { event: "message", id: null, data };
}

Deno.test("readEvents() reads nothing from an empty stream", async () => {
  assertEquals(await eventsOf(), []);
});

Deno.test("readEvents() reads all fields of an event", async () => {
  assertEquals(await eventsOf("event:put\nid:3\ndata:{}\n\n"), [{ event: "put", id: "3", data: "{}" }]);
});

Deno.test("readEvents() reads events that are split across chunks", async () => {
  const events = await eventsOf("da", "ta: a", "\n", "\nid: 1\ndata", ":b\n\n");

  assertEquals(events, [message("a"), { ...message("b"), id: "1" }]);
});

Deno.test("readEvents() joins lines of data, each without its first space", async () => {
  assertEquals(await eventsOf("data: a\ndata:  b\n\n"), [message("a\n b")]);
});

Deno.test("readEvents() accepts CRLF line endings", async () => {
  assertEquals(await eventsOf("event: x\r\ndata: a\r\n\r\n"), [{ event: "x", id: null, data: "a" }]);
});

Deno.test("readEvents() does not end a line at a Unicode line separator", async () => {
  assertEquals(await eventsOf("data: a\u2028b\n\n"), [message("a\u2028b")]);
});

Deno.test("readEvents() decodes UTF-8", async () => {
  assertEquals(await eventsOf("data: ü\n\n"), [message("ü")]);
});

Deno.test("readEvents() skips a comment", async () => {
  assertEquals(await eventsOf(": still here\n\n"), []);
});

Deno.test("readEvents() skips an event without data", async () => {
  assertEquals(await eventsOf("id: 4\n\n"), []);
});

Deno.test("readEvents() drops an event that was cut off", async () => {
  assertEquals(await eventsOf("data: a\n\ndata: b\n"), [message("a")]);
});

Deno.test("readEvents() cancels an idle stream when it is aborted", async () => {
  let wasCancelled = false;
  const idleStream = new ReadableStream<Uint8Array<ArrayBuffer>>({
    start: (controller) => controller.enqueue(new TextEncoder().encode("data: a\n\n")),
    cancel: () => {
      wasCancelled = true;
    },
  });
  const controller = new AbortController();
  const received: string[] = [];

  for await (const { data } of readEvents(idleStream, controller)) {
    received.push(data);
    // Abort while the loop waits for a second event, which never comes.
    queueMicrotask(() => controller.abort());
  }

  assertEquals(received, ["a"]);
  assert(wasCancelled);
});
