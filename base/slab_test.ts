// A `Slab` cuts small arrays out of shared buffers, which is cheaper than giving each its own.

import { assert, assertEquals, assertStrictEquals } from "@std/assert";
import { Slab } from "./bytes.ts";

/** The largest allocation that shares a buffer. */
const MAX_SHARED_BYTES = 2048;

/** 5,000 sizes of 0 to 39 bytes, which add up to 97,500 bytes. A shared buffer holds 16,384. */
const SMALL_SIZES = Array.from({ length: 5000 }, (_, index) => index % 40);

Deno.test("Slab.allocate() returns zeros, whatever was written to earlier arrays", () => {
  const slab = new Slab();

  for (const size of SMALL_SIZES) {
    const array = slab.allocate(size);
    assertEquals(array, new Uint8Array(size));
    array.fill(0xff);
  }
});

Deno.test("Slab.allocate() returns arrays that do not overlap", () => {
  const slab = new Slab();

  const arrays = SMALL_SIZES.map((size, index) => slab.allocate(size).fill(index));

  for (const [index, array] of arrays.entries()) {
    assertEquals(array, new Uint8Array(array.length).fill(index), `array ${index}`);
  }
});

Deno.test("Slab.allocate() puts thousands of small arrays into a few buffers", () => {
  const slab = new Slab();

  const buffers = new Set(SMALL_SIZES.map((size) => slab.allocate(size).buffer));

  assert(buffers.size < 10, `${buffers.size} buffers`);
});

Deno.test("Slab.allocate() gives a large array its own buffer", () => {
  const slab = new Slab();
  const small = slab.allocate(10);

  const large = slab.allocate(MAX_SHARED_BYTES + 1);

  assertEquals(large.buffer.byteLength, MAX_SHARED_BYTES + 1);
  assert(large.buffer !== small.buffer);
});

Deno.test("Slab.allocate() continues in the shared buffer after a large array", () => {
  const slab = new Slab();
  const before = slab.allocate(10);
  slab.allocate(MAX_SHARED_BYTES + 1);

  const after = slab.allocate(10);

  assertStrictEquals(after.buffer, before.buffer);
  assertEquals(after.byteOffset, before.length);
});
