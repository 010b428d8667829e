import { assertEquals } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { parseIni, quoteIniValue } from "./ini.ts";

const assertWording = wordingOf(import.meta.url);

const VALUES: readonly (readonly [written: string, value: string])[] = [
  ["plain", "plain"],
  ["  spaces around  ", "spaces around"],
  ["", ""],
  ["; only a comment", ""],
  ["# only a comment", ""],
  ["a ; comment", "a"],
  ["a # comment", "a"],
  ["a\t; comment", "a"],
  ["a;b#c", "a;b#c"],
  ['"a ; b"', "a ; b"],
  ["'a # b'", "a # b"],
  ['"a ; b" ; comment', "a ; b"],
  ['"  kept  "', "  kept  "],
  ['"say \\"hi\\" \\\\ there"', 'say "hi" \\ there'],
  ["'it''s'", "it's"],
  ["'back\\slash'", "back\\slash"],
  ["it's ; comment", "it's"],
  ['host all "my ; user" all ; c', 'host all "my ; user" all'],
  ['"$user", public', '"$user", public'],
  ['"a" "b"', '"a" "b"'],
  ["'\"$user\", public'", '"$user", public'],
  ["a = b = c", "a = b = c"],
  ["[::1]:7400", "[::1]:7400"],
  ["E'x'", "E'x'"],
  ['""', ""],
  ["''", ""],
  ["(' ; ')", "(' ; ')"],
];

Deno.test("parseIni() reads values with their comments, quotes and escapes", () => {
  for (const [written, value] of VALUES) {
    const file = parseIni(`[s]\nk = ${written}`);
    assertEquals(file.errors, [], written);
    assertEquals(file.entries, [{ section: "s", key: "k", value, line: 2 }], written);
  }
});

Deno.test("parseIni() keeps line numbers and order, and merges sections with the same name", () => {
  const text = [
    "\uFEFFtop = 1",
    "; comment",
    "[a] ; comment",
    "z.x = 1",
    "",
    "[b]",
    "  # indented comment",
    "k=1",
    "[ a ]",
    "a-b = 2",
  ].join("\r\n");
  assertEquals(parseIni(text), {
    entries: [
      { section: "", key: "top", value: "1", line: 1 },
      { section: "a", key: "z.x", value: "1", line: 4 },
      { section: "b", key: "k", value: "1", line: 8 },
      { section: "a", key: "a-b", value: "2", line: 10 },
    ],
    errors: [],
  });
});

Deno.test("parseIni() names both lines of a repeated key, also across merged sections", async (t) => {
  const file = parseIni("[a]\nk = 1\n[b]\nk = 2\n[a]\nk = 3\n[]\n");

  assertEquals(file.errors.map(({ line }) => line), [6, 7]);
  await assertWording(t, file.errors);
  assertEquals(file.entries.map((entry) => entry.value), ["1", "2"]);
});

Deno.test("parseIni() reports a malformed line, and continues with the next", async (t) => {
  const lines = [
    "no equals",
    "[open",
    "[a] b",
    "= 1",
    "two words = 1",
    'k = "open',
    "k = a 'open ; b",
    'k = "C:\\new"',
  ];
  const messages: Record<string, readonly string[]> = {};

  for (const line of lines) {
    const file = parseIni(`[s]\n${line}\nlast = 1`);
    assertEquals(file.errors.map((error) => error.line), [2], line);
    assertEquals(file.entries.at(-1)?.key, "last", line);
    messages[line] = file.errors.map(({ message }) => message);
  }
  await assertWording(t, messages);
});

Deno.test("quoteIniValue() round-trips through parseIni()", () => {
  const values = [
    ...VALUES.map(([, value]) => value),
    'a "quote" ; and \\ more',
    " leading",
    "trailing ",
    "'open",
    '"',
    "\\",
  ];
  for (const value of values) {
    const file = parseIni(`k = ${quoteIniValue(value)}`);
    assertEquals(file.errors, [], value);
    assertEquals(file.entries[0]?.value, value);
  }
});

Deno.test("quoteIniValue() adds quotes only where they are needed", () => {
  assertEquals(quoteIniValue("plain text"), "plain text");
  assertEquals(quoteIniValue("a ; b"), '"a ; b"');
});
