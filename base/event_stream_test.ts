import { assertEquals } from "@std/assert";
import { readEvents, type StreamEvent } from "./event_stream.ts";

async function eventsOf(...parts: string[]): Promise<StreamEvent[]> {
  const stream = ReadableStream.from(parts.map((part) => new TextEncoder().encode(part)));
  return await Array.fromAsync(readEvents(stream));
}

const CASES: [name: string, parts: string[], want: StreamEvent[]][] = [
  ["nothing from an empty stream", [], []],
  ["an event with all of its fields", ["event:put\nid:3\ndata:{}\n\n"], [{ event: "put", id: "3", data: "{}" }]],
  ["events that are split across chunks", ["da", "ta: a", "\n", "\nid: 1\ndata", ":b\n\n"], [{
    event: "message",
    id: null,
    data: "a",
  }, {
    event: "message",
    id: "1",
    data: "b",
  }]],
  ["two lines of data as two lines", ["data: a\ndata:  b\n\n"], [{ event: "message", id: null, data: "a\n b" }]],
  ["CRLF line endings", ["event: x\r\ndata: a\r\n\r\n"], [{ event: "x", id: null, data: "a" }]],
  ["data with Unicode line separators", ["data: a\u2028b\n\n"], [{ event: "message", id: null, data: "a\u2028b" }]],
  ["no comments, and no event without data", [": still here\n\nid: 4\n\n"], []],
  ["no event that was cut off", ["data: a\n\ndata: b\n"], [{ event: "message", id: null, data: "a" }]],
  ["a multibyte character", ["data: ü\n\n"], [{ event: "message", id: null, data: "ü" }]],
];

for (const [name, parts, want] of CASES) {
  Deno.test(`readEvents() reads ${name}`, async () => {
    assertEquals(await eventsOf(...parts), want);
  });
}

Deno.test("readEvents() cancels an idle stream when it is aborted", async () => {
  let wasCancelled = false;
  const idleStream = new ReadableStream<Uint8Array<ArrayBuffer>>({
    start: (controller) => controller.enqueue(new TextEncoder().encode("data: a\n\n")),
    cancel: () => {
      wasCancelled = true;
    },
  });
  const abort = new AbortController();
  const seen: string[] = [];

  for await (const { data } of readEvents(idleStream, abort)) {
    seen.push(data);
    queueMicrotask(() => abort.abort());
  }

  assertEquals([seen, wasCancelled], [["a"], true]);
});
