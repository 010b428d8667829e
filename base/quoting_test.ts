import { assertEquals } from "@std/assert";
import { quoteIdentifier, quoteLiteral } from "./quoting.ts";

Deno.test("quoteIdentifier() doubles quotes", () => {
  assertEquals(quoteIdentifier('a"; b'), '"a""; b"');
});

Deno.test("quoteLiteral() doubles quotes", () => {
  assertEquals(quoteLiteral("it's"), "'it''s'");
});

Deno.test("quoteLiteral() uses an escape string for a backslash", () => {
  assertEquals(quoteLiteral("\\'x"), String.raw`E'\\''x'`);
});

Deno.test("quoteLiteral() escapes line breaks", () => {
  assertEquals(quoteLiteral("a\r\nb"), String.raw`E'a\r\nb'`);
});
