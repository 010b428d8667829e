import { assert } from "@std/assert";
import { isObject } from "./json.ts";

Deno.test("isObject() accepts a plain object", () => {
  assert(isObject({}));
});

Deno.test("isObject() rejects the other kinds of JSON value", () => {
  assert(!isObject(null));
  assert(!isObject([]));
  assert(!isObject("a"));
  assert(!isObject(1));
});
