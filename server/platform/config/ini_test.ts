import { assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parseIni, quoteIniValue } from "./ini.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** For each rule of the syntax: what is written after the equals sign, and the value that is read. */
const VALUES_BY_RULE: Record<string, [written: string, value: string][]> = {
  "trims an unquoted value": [
    ["plain", "plain"],
    ["  spaces around  ", "spaces around"],
    ["", ""],
  ],
  "drops a comment that follows white space": [
    ["; only a comment", ""],
    ["# only a comment", ""],
    ["a ; comment", "a"],
    ["a # comment", "a"],
    ["a\t; comment", "a"],
    ['"a ; b" ; comment', "a ; b"],
  ],
  "keeps punctuation inside an unquoted value": [
    ["a;b#c", "a;b#c"],
    ["a = b = c", "a = b = c"],
    ["[::1]:7400", "[::1]:7400"],
    ["E'x'", "E'x'"],
    ["it's ; comment", "it's"],
  ],
  "removes the quotes around a whole value": [
    ['"a ; b"', "a ; b"],
    ["'a # b'", "a # b"],
    ['"  kept  "', "  kept  "],
    ["'\"$user\", public'", '"$user", public'],
    ['""', ""],
    ["''", ""],
  ],
  "keeps the quotes around a part of a value": [
    ['host all "my ; user" all ; c', 'host all "my ; user" all'],
    ['"$user", public', '"$user", public'],
    ['"a" "b"', '"a" "b"'],
    ["(' ; ')", "(' ; ')"],
  ],
  "reads backslash escapes only in double quotes": [
    ['"say \\"hi\\" \\\\ there"', 'say "hi" \\ there'],
    ["'back\\slash'", "back\\slash"],
  ],
  "reads a doubled quote in single quotes as one": [
    ["'it''s'", "it's"],
  ],
};

for (const [rule, examples] of Object.entries(VALUES_BY_RULE)) {
  Deno.test(`parseIni() ${rule}`, () => {
    for (const [written, value] of examples) {
      const file = parseIni(`[s]\nk = ${written}`);

      assertEquals(file.errors, [], written);
      assertEquals(file.entries, [{ section: "s", key: "k", value, line: 2 }], written);
    }
  });
}

Deno.test("parseIni() lists the entries in order, each with its section and line", () => {
  const byteOrderMark = "\uFEFF";
  const lines = [
    `${byteOrderMark}top = 1`,
    "; comment",
    "[a] ; comment",
    "z.x = 1",
    "",
    "[b]",
    "  # indented comment",
    "k=1",
    "[ a ]",
    "a-b = 2",
  ];

  const file = parseIni(lines.join("\r\n"));

  assertEquals(file.errors, []);
  assertEquals(file.entries, [
    { section: "", key: "top", value: "1", line: 1 },
    { section: "a", key: "z.x", value: "1", line: 4 },
    { section: "b", key: "k", value: "1", line: 8 },
    { section: "a", key: "a-b", value: "2", line: 10 },
  ]);
});

Deno.test("parseIni() rejects a repeated key, also in a section that is opened again", async (t) => {
  const file = parseIni(["[a]", "k = 1", "[b]", "k = 2", "[a]", "k = 3"].join("\n"));

  assertEquals(file.entries.map(({ value }) => value), ["1", "2"]);
  assertEquals(file.errors.map(({ line }) => line), [6]);
  assertStringIncludes(file.errors[0]?.message ?? "", "k in [a] is already set on line 2");
  await assertWording(t, file.errors);
});

Deno.test("parseIni() reports a malformed line, and continues with the next", async (t) => {
  const cases = [
    { line: "no equals", says: "Syntax error" },
    { line: "[open", says: "Invalid section header" },
    { line: "[]", says: "Invalid section header" },
    { line: "[a] b", says: "Invalid section header" },
    { line: "= 1", says: "Invalid key" },
    { line: "two words = 1", says: "Invalid key" },
    { line: 'k = "open', says: "Missing closing quote" },
    { line: "k = a 'open ; b", says: "Missing closing quote" },
    { line: 'k = "C:\\new"', says: "valid escapes" },
  ];
  const messages: Record<string, readonly string[]> = {};

  for (const { line, says } of cases) {
    const file = parseIni(`[s]\n${line}\nlast = 1`);

    assertEquals(file.errors.map((error) => error.line), [2], line);
    assertStringIncludes(file.errors[0]?.message ?? "", says);
    assertEquals(file.entries.at(-1)?.key, "last", line);
    messages[line] = file.errors.map(({ message }) => message);
  }
  await assertWording(t, messages);
});

Deno.test("quoteIniValue() round-trips through parseIni()", () => {
  const parsedValues = Object.values(VALUES_BY_RULE).flat().map(([, value]) => value);
  const awkwardValues = ['a "quote" ; and \\ more', " leading", "trailing ", "'open", '"', "\\"];

  for (const value of [...parsedValues, ...awkwardValues]) {
    const file = parseIni(`k = ${quoteIniValue(value)}`);

    assertEquals(file.errors, [], value);
    assertEquals(file.entries[0]?.value, value);
  }
});

Deno.test("quoteIniValue() adds quotes only where they are needed", () => {
  assertEquals(quoteIniValue("plain text"), "plain text");
  assertEquals(quoteIniValue("a ; b"), '"a ; b"');
});
