import { assertEquals } from "@std/assert";
import { transientChunksOf } from "./streams.ts";

/** Returns a response whose body arrives in two reads. */
function responseInTwoChunks(first: Uint8Array<ArrayBuffer>, second: Uint8Array<ArrayBuffer>): Response {
  const body = new ReadableStream({
    type: "bytes",
    start: (controller) => controller.enqueue(first),
    pull(controller): void {
      controller.enqueue(second);
      controller.close();
    },
  });
  return new Response(body);
}

const NEVER_ABORTED = new AbortController().signal;

Deno.test("transientChunksOf() yields each chunk of a response", async () => {
  const response = responseInTwoChunks(Uint8Array.of(1, 2), Uint8Array.of(3));
  const chunks: number[][] = [];

  for await (const chunk of transientChunksOf(response, NEVER_ABORTED)) chunks.push([...chunk]);

  assertEquals(chunks, [[1, 2], [3]]);
});

Deno.test("transientChunksOf() reads all chunks into the same memory", async () => {
  const response = responseInTwoChunks(Uint8Array.of(1, 2), Uint8Array.of(3));
  const bufferStarts: number[][] = [];

  for await (const chunk of transientChunksOf(response, NEVER_ABORTED)) {
    bufferStarts.push([...new Uint8Array(chunk.buffer, 0, 2)]);
  }

  // The second chunk overwrites the first byte, and the 2 of the first chunk is still behind it.
  assertEquals(bufferStarts, [[1, 2], [3, 2]]);
});
