import { assertEquals } from "@std/assert";
import { isObject } from "./json.ts";

Deno.test("isObject() rejects null, arrays and primitives", () => {
  assertEquals([null, [], "a", 1, {}].filter(isObject), [{}]);
});
