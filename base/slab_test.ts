import { assertEquals, assertStrictEquals } from "@std/assert";
import { Slab } from "./bytes.ts";

Deno.test("a slab allocates zeroed arrays that share a buffer and do not overlap", () => {
  const slab = new Slab();
  const pieces = Array.from({ length: 5000 }, (_, n) => {
    const piece = slab.allocate(n % 40);
    assertEquals(piece, new Uint8Array(n % 40), `piece ${n}`);
    return piece.fill(n);
  });
  for (const [n, piece] of pieces.entries()) {
    assertEquals(piece, new Uint8Array(n % 40).fill(n), `piece ${n}`);
  }

  const buffers = new Set(pieces.map(({ buffer }) => buffer));
  assertEquals(buffers.size < 10, true, `${buffers.size} buffers`);
});

Deno.test("a large allocation gets its own buffer, and does not disturb small ones", () => {
  const slab = new Slab();
  const before = slab.allocate(10);

  // One byte more than the largest allocation that shares a buffer.
  const large = slab.allocate(2049);
  const after = slab.allocate(10);

  assertEquals(large.buffer.byteLength, 2049);
  assertEquals(large.buffer === before.buffer, false);
  assertStrictEquals(after.buffer, before.buffer);
  assertEquals(after.byteOffset, 10);
});
