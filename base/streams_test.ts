import { assertEquals } from "@std/assert";
import { transientChunksOf } from "./streams.ts";

Deno.test("transientChunksOf() reads all chunks into the same memory", async () => {
  const body = new ReadableStream({
    type: "bytes",
    start(controller): void {
      controller.enqueue(Uint8Array.of(1, 2));
    },
    pull(controller): void {
      controller.enqueue(Uint8Array.of(3));
      controller.close();
    },
  });
  const seen: { chunk: number[]; memory: number[] }[] = [];

  for await (const chunk of transientChunksOf(new Response(body), new AbortController().signal)) {
    seen.push({ chunk: [...chunk], memory: [...new Uint8Array(chunk.buffer, 0, 2)] });
  }

  // The second chunk overwrites the first byte, and the 2 of the first chunk is still behind it.
  assertEquals(seen, [{ chunk: [1, 2], memory: [1, 2] }, { chunk: [3], memory: [3, 2] }]);
});
