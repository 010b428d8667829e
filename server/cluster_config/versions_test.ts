import { assertEquals } from "@std/assert";
import { diffParameters } from "./versions.ts";

Deno.test("diffParameters() returns nothing for equal parameters", () => {
  assertEquals(diffParameters({}, {}), []);
  assertEquals(diffParameters({ a: "1" }, { a: "1" }), []);
});

Deno.test("diffParameters() lists added, removed and changed parameters, sorted by name", () => {
  assertEquals(diffParameters({ b: "1", c: "2", d: "4" }, { a: "0", c: "3", d: "4" }), [
    { name: "a", from: null, to: "0" },
    { name: "b", from: "1", to: null },
    { name: "c", from: "2", to: "3" },
  ]);
});
