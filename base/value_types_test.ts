import { assertEquals } from "@std/assert";
import { parsedInRange, parsedValue } from "./value_types.ts";

const RANGE = { min: 0, max: 2 };

Deno.test("parsedValue() accepts falsy values", () => {
  assertEquals(parsedValue(0), { ok: true, value: 0 });
  assertEquals(parsedValue(""), { ok: true, value: "" });
  assertEquals(parsedValue(false), { ok: true, value: false });
});

Deno.test("parsedValue() rejects null and undefined", () => {
  assertEquals(parsedValue(null), { ok: false });
  assertEquals(parsedValue(undefined), { ok: false });
});

Deno.test("parsedInRange() accepts both ends of the range", () => {
  assertEquals(parsedInRange(0, RANGE), { ok: true, value: 0 });
  assertEquals(parsedInRange(2, RANGE), { ok: true, value: 2 });
});

Deno.test("parsedInRange() rejects a number outside the range", () => {
  assertEquals(parsedInRange(-1, RANGE), { ok: false });
  assertEquals(parsedInRange(3, RANGE), { ok: false });
});

Deno.test("parsedInRange() does not take null for 0", () => {
  assertEquals(parsedInRange(null, RANGE), { ok: false });
});
