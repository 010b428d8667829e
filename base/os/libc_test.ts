import { assert } from "@std/assert";

/** Far above the size from which pgraft has buffers unmapped, yet small enough for glibc to keep one by default. */
const BUFFER_BYTES = 18 * 1024 * 1024;

/**
 * Allocates, touches and frees a buffer, and prints how much the resident memory has grown. It repeats this because by
 * default glibc unmaps the first such buffer, and keeps the later ones.
 */
const PRINT_RETAINED_BYTES = `
  import { unmapLargeBuffersOnFree, withLibc } from "${import.meta.resolve("./libc.ts")}";
  unmapLargeBuffersOnFree();
  withLibc({
    malloc: { parameters: ["usize"], result: "pointer" },
    memset: { parameters: ["pointer", "i32", "usize"], result: "pointer" },
    free: { parameters: ["pointer"], result: "void" },
  }, ({ malloc, memset, free }) => {
    const before = Deno.memoryUsage().rss;
    for (let round = 0; round < 3; round++) free(memset(malloc(${BUFFER_BYTES}n), 1, ${BUFFER_BYTES}n));
    console.log(String(Deno.memoryUsage().rss - before));
  });
`;

Deno.test("unmapLargeBuffersOnFree() keeps freed buffers from staying resident", async () => {
  // It runs in its own process, because the memory of this one depends on other tests.
  const command = new Deno.Command(Deno.execPath(), { args: ["eval", PRINT_RETAINED_BYTES], stderr: "inherit" });

  const { stdout } = await command.output();
  const retainedBytes = JSON.parse(new TextDecoder().decode(stdout));

  assert(retainedBytes < BUFFER_BYTES / 2, `${retainedBytes} bytes stayed resident`);
});
