/**
 * `copiesWithClient()` says whether a query has a COPY statement that exchanges its data with the client.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { copiesWithClient } from "./lexer.ts";

Deno.test("copiesWithClient() detects COPY FROM STDIN", () => {
  assertEquals(copiesWithClient("copy t from stdin"), true);
});

Deno.test("copiesWithClient() detects COPY TO STDOUT in a later statement", () => {
  assertEquals(copiesWithClient("select ';'; COPY t TO STDOUT"), true);
});

Deno.test("copiesWithClient() detects COPY after nested comments", () => {
  assertEquals(copiesWithClient("/* a /* ; */ ; */ copy t from stdin"), true);
});

Deno.test("copiesWithClient() detects COPY after an escaped quote and a quoted identifier", () => {
  assertEquals(copiesWithClient(`select E'\\';', "a;b"; copy t from stdin`), true);
});

Deno.test("copiesWithClient() ignores COPY in a line comment", () => {
  assertEquals(copiesWithClient("-- ; copy t from stdin\nselect 1;;"), false);
});

Deno.test("copiesWithClient() ignores COPY in a dollar-quoted string", () => {
  assertEquals(copiesWithClient("select $x$ $$ ; copy t from stdin $x$"), false);
});

Deno.test("copiesWithClient() ignores a column named copy", () => {
  assertEquals(copiesWithClient("select copy from stdin"), false);
});

Deno.test("copiesWithClient() ignores COPY from a file named stdin", () => {
  assertEquals(copiesWithClient("copy t from 'stdin'"), false);
});

Deno.test("copiesWithClient() returns false for an empty query", () => {
  assertEquals(copiesWithClient(""), false);
});
