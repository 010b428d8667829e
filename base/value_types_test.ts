import { assertEquals } from "@std/assert";
import { parsedInRange, parsedValue } from "./value_types.ts";

Deno.test("parsedValue() refuses only null and undefined", () => {
  const values = [0, "", false, null, undefined];
  assertEquals(values.filter((one) => parsedValue(one).ok), [0, "", false]);
});

Deno.test("parsedInRange() includes both ends", () => {
  const range = { min: 0, max: 2 };
  assertEquals([null, -1, 0, 2, 3].filter((one) => parsedInRange(one, range).ok), [0, 2]);
});
