import { assertEquals } from "@std/assert";
import { copiesWithClient } from "./lexer.ts";

Deno.test("copiesWithClient() detects COPY with STDIN or STDOUT, but not inside quotes or comments", () => {
  const cases = [
    ["copy t from stdin", true],
    ["select ';'; COPY t TO STDOUT", true],
    ["/* a /* ; */ ; */ copy t from stdin", true],
    [`select E'\\';', "a;b"; copy t from stdin`, true],
    ["-- ; copy t from stdin\nselect 1;;", false],
    ["select $x$ $$ ; copy t from stdin $x$", false],
    ["select copy from stdin", false],
    ["copy t from 'stdin'", false],
    ["", false],
  ] as const;

  for (const [sql, expected] of cases) assertEquals(copiesWithClient(sql), expected, sql);
});
