import { assertEquals } from "@std/assert";
import { createPaint, escapeLine, escapeLines, quoteInput, wrapText } from "./text.ts";

Deno.test("wrapText() leaves a line that fits unchanged", () => {
  assertEquals(wrapText("  3    ok", 20), ["  3    ok"]);
  assertEquals(wrapText("", 20), [""]);
});

Deno.test("wrapText() breaks at spaces, with the indentation of the first line", () => {
  assertEquals(wrapText("  aa bb cc", 7), ["  aa bb", "  cc"]);
});

Deno.test("wrapText() leaves a word that is longer than a line whole", () => {
  assertEquals(wrapText("a bbbbbbbb c", 4), ["a", "bbbbbbbb", "c"]);
});

Deno.test("escapeLine() escapes control characters", () => {
  assertEquals(escapeLine("a\x1b[1m\n\t\x9b"), String.raw`a\u001b[1m\u000a\u0009\u009b`);
});

Deno.test("escapeLine() escapes a bidirectional override, which would reverse the text after it", () => {
  assertEquals(escapeLine("a\u202eb"), String.raw`a\u202eb`);
});

Deno.test("escapeLine() leaves other Unicode unchanged", () => {
  assertEquals(escapeLine("é 日"), "é 日");
});

Deno.test("escapeLines() escapes control characters other than line feeds and tabs", () => {
  assertEquals(escapeLines("a\n\tb\r\x07"), "a\n\tb\\u000d\\u0007");
});

Deno.test("quoteInput() quotes a text as JSON does", () => {
  assertEquals(quoteInput('a"\né'), '"a\\"\\né"');
});

Deno.test("quoteInput() also escapes the control characters and overrides that JSON allows", () => {
  assertEquals(quoteInput("\x7f\x9b\u202e"), String.raw`"\u007f\u009b\u202e"`);
});

Deno.test("createPaint() adds color codes only when enabled", () => {
  const colored = createPaint(true);
  const plain = createPaint(false);

  assertEquals(colored("red", "x"), "\x1b[31mx\x1b[39m");
  assertEquals(plain("red", "x"), "x");
});
