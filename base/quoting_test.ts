import { assertEquals } from "@std/assert";
import { quoteIdentifier, quoteLiteral } from "./quoting.ts";

Deno.test("quoteIdentifier() doubles quotes", () => {
  assertEquals(quoteIdentifier('a"; b'), '"a""; b"');
});

Deno.test("quoteLiteral() keeps every character, on one line", () => {
  assertEquals(quoteLiteral("it's"), "'it''s'");
  assertEquals(quoteLiteral("\\'x"), String.raw`E'\\''x'`);
  assertEquals(quoteLiteral("a\r\nb"), String.raw`E'a\r\nb'`);
});
