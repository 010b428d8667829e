import { assert } from "@std/assert";
import { isAllZeros } from "./protocol.ts";

Deno.test("isAllZeros() is true for any number of zeros", () => {
  for (const length of [0, 1, 2, 33]) assert(isAllZeros(new Uint8Array(length)));
});

Deno.test("isAllZeros() finds a set byte at any position", () => {
  for (const length of [1, 2, 33]) {
    const zeros = new Uint8Array(length);

    for (const position of zeros.keys()) assert(!isAllZeros(zeros.with(position, 1)));
  }
});

Deno.test("isAllZeros() is false for bytes that are all equal but not zero", () => {
  assert(!isAllZeros(new Uint8Array(8).fill(1)));
});
