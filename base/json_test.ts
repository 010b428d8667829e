import { assertEquals } from "@std/assert";
import { isObject } from "./json.ts";

Deno.test("isObject() refuses null, arrays and plain values", () => {
  assertEquals([null, [], "a", 1, {}].filter(isObject), [{}]);
});
