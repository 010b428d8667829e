import { assertEquals } from "@std/assert";
import { createPaint, escapeLine, escapeLines, quoteInput, wrapText } from "./text.ts";

Deno.test("wrapText() leaves a line that fits unchanged", () => {
  assertEquals(wrapText("  3    ok", 20), ["  3    ok"]);
  assertEquals(wrapText("", 20), [""]);
});

Deno.test("wrapText() breaks at spaces and keeps the indentation", () => {
  assertEquals(wrapText("  aa bb cc", 7), ["  aa bb", "  cc"]);
});

Deno.test("wrapText() leaves a word that is longer than a line whole", () => {
  assertEquals(wrapText("a bbbbbbbb c", 4), ["a", "bbbbbbbb", "c"]);
});

Deno.test("escapeLine() escapes control characters and bidirectional overrides, but not other Unicode", () => {
  assertEquals(escapeLine("a\x1b[1m\n\t\x9b\u202eb é 日"), "a\\u001b[1m\\u000a\\u0009\\u009b\\u202eb é 日");
});

Deno.test("escapeLines() leaves line feeds and tabs", () => {
  assertEquals(escapeLines("a\n\tb\r\x07"), "a\n\tb\\u000d\\u0007");
});

Deno.test("createPaint() adds color codes only when enabled", () => {
  assertEquals(createPaint(true)("red", "x"), "\x1b[31mx\x1b[39m");
  assertEquals(createPaint(false)("red", "x"), "x");
});

Deno.test("quoteInput() escapes C1 controls and bidirectional overrides too", () => {
  assertEquals(quoteInput('a"\n\x7f\x9b\u202eé'), '"a\\"\\n\\u007f\\u009b\\u202eé"');
});
