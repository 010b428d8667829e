import { assertEquals } from "@std/assert";
import { findRepeatedLines } from "./repeated_lines.ts";
import { parseSource } from "./source.ts";

function lines(count: number, form = "step(#);"): string {
  return Array.from(
    { length: count },
    (_, at) => `${form.replace("#", String(at))}\n`,
  ).join("");
}

function copies(files: Record<string, string>): string[] {
  const sources = Object.entries(files).map(([path, text]) =>
    [path, parseSource(text)] as const
  );
  return findRepeatedLines(sources).map(({ path, line }) => `${path}:${line}`);
}

function copiesIn(first: string, second = first): string[] {
  return copies({ "pg/a.ts": first, "raft/b.ts": second });
}

Deno.test("findRepeatedLines() reports a copy of six or more lines once", () => {
  assertEquals(copiesIn(lines(5)), []);
  assertEquals(copiesIn(lines(6)), ["raft/b.ts:1"]);
  assertEquals(copiesIn(lines(20)), ["raft/b.ts:1"]);
  assertEquals(copiesIn(lines(6) + lines(6), ""), ["pg/a.ts:7"]);
  assertEquals(copiesIn(lines(11, "same();"), ""), []);
});

Deno.test("findRepeatedLines() ignores indentation, brackets, comments and imports, but not strings", () => {
  const disguised = lines(6, "  step(#); // why\n\n});");
  assertEquals(copiesIn(lines(6), disguised), ["raft/b.ts:1"]);
  assertEquals(copiesIn(`/*\n${lines(6)}*/`), []);
  assertEquals(copiesIn(`import {\n${lines(6, "a#,")}} from "a";`), []);
  assertEquals(copiesIn(lines(6, 'f("a#");'), lines(6, 'f("b#");')), []);
});

Deno.test("findRepeatedLines() exempts what is not shipped, and only the listed run of a listed file", () => {
  const text = lines(6);
  assertEquals(
    copies({ "pg/a.ts": text, "pg/a_test.ts": text, "sim/a.ts": text }),
    [],
  );
  const path = "pg/sql/execute_sql.ts";
  const listed = `IF NOT waits THEN\n${text}`;
  assertEquals(copies({ [path]: listed + listed }), []);
  assertEquals(copies({ [path]: text + text }), [`${path}:7`]);
  assertEquals(copies({ [path]: listed, "pg/a.ts": listed }), ["pg/a.ts:1"]);
});
