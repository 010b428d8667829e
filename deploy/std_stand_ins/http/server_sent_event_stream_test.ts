import { assertEquals, assertRejects } from "@std/assert";
import { type ServerSentEventMessage, ServerSentEventStream } from "./server_sent_event_stream.ts";

async function textOf(...messages: ServerSentEventMessage[]): Promise<string> {
  const stream = ReadableStream.from(messages).pipeThrough(new ServerSentEventStream()).pipeThrough(
    new TextDecoderStream(),
  );
  return (await Array.fromAsync(stream)).join("");
}

Deno.test("ServerSentEventStream ends each event with a blank line", async () => {
  assertEquals(await textOf({}), "\n");
  assertEquals(await textOf({ data: "x" }), "data:x\n\n");
  assertEquals(await textOf({ data: "a" }, { data: "b" }), "data:a\n\ndata:b\n\n");
});

Deno.test("ServerSentEventStream writes one line per field, in a fixed order", async () => {
  const text = await textOf({ retry: 1000, id: 7, data: "{}", event: "change", comment: "c" });

  assertEquals(text, ":c\nevent:change\ndata:{}\nid:7\nretry:1000\n\n");
});

Deno.test("ServerSentEventStream writes empty fields", async () => {
  assertEquals(await textOf({ data: "" }), "data:\n\n");
  assertEquals(await textOf({ id: "" }), "id:\n\n");
});

Deno.test("ServerSentEventStream splits data and comments at line breaks", async () => {
  assertEquals(await textOf({ data: "a\nb\r\nc\rd" }), "data:a\ndata:b\ndata:c\ndata:d\n\n");
  assertEquals(await textOf({ comment: "still\nhere" }), ":still\n:here\n\n");
});

Deno.test("ServerSentEventStream rejects a line break in an event's name or ID", async () => {
  for (const message of [{ event: "a\ndata:b" }, { event: "a\rb" }, { id: "1\r\n" }]) {
    await assertRejects(() => textOf(message), SyntaxError, "newline");
  }
});
