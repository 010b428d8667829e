import { assertEquals } from "@std/assert";
import { parsedInRange, parsedValue } from "./value_types.ts";

Deno.test("parsedValue() rejects only null and undefined", () => {
  const values = [0, "", false, null, undefined];
  assertEquals(values.filter((value) => parsedValue(value).ok), [0, "", false]);
});

Deno.test("parsedInRange() includes both ends", () => {
  const range = { min: 0, max: 2 };
  assertEquals([null, -1, 0, 2, 3].filter((value) => parsedInRange(value, range).ok), [0, 2]);
});
