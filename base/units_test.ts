import { assertEquals } from "@std/assert";
import { formatByteSize, formatDuration, parseByteSize, parseDurationMs } from "./units.ts";

Deno.test("parseByteSize() reads a plain number as bytes", () => {
  assertEquals(parseByteSize("0"), 0);
  assertEquals(parseByteSize("65536"), 65536);
});

Deno.test("parseByteSize() accepts PostgreSQL's units", () => {
  assertEquals(parseByteSize("17B"), 17);
  assertEquals(parseByteSize("64kB"), 64 * 1024);
  assertEquals(parseByteSize("1.5kB"), 1.5 * 1024);
  assertEquals(parseByteSize("1MB"), 1024 ** 2);
  assertEquals(parseByteSize("1TB"), 1024 ** 4);
});

Deno.test("parseByteSize() ignores the case of a unit and the spaces around it", () => {
  assertEquals(parseByteSize("64KB"), 64 * 1024);
  assertEquals(parseByteSize("2gb"), 2 * 1024 ** 3);
  assertEquals(parseByteSize(" 1 MB "), 1024 ** 2);
});

Deno.test("parseByteSize() rejects other units and notations", () => {
  for (const text of ["", "MB", "-1", "1MiB", "1 M B", "0x10", "1e3"]) assertEquals(parseByteSize(text), null, text);
});

Deno.test("parseByteSize() rejects a size that is not a safe integer", () => {
  assertEquals(parseByteSize("1.3"), null);
  assertEquals(parseByteSize("99999TB"), null);
});

Deno.test("parseDurationMs() reads a plain number as milliseconds", () => {
  assertEquals(parseDurationMs("100"), 100);
});

Deno.test("parseDurationMs() accepts PostgreSQL's units", () => {
  assertEquals(parseDurationMs("500ms"), 500);
  assertEquals(parseDurationMs("5s"), 5000);
  assertEquals(parseDurationMs("5 s"), 5000);
  assertEquals(parseDurationMs("0.5s"), 500);
  assertEquals(parseDurationMs("1min"), 60_000);
  assertEquals(parseDurationMs("2h"), 7_200_000);
  assertEquals(parseDurationMs("1d"), 86_400_000);
});

Deno.test("parseDurationMs() rejects other units and notations", () => {
  // Every object inherits "toString", so a careless lookup would take it for a unit.
  for (const text of ["", "soon", "-5s", "1m", "1S", "1toString"]) assertEquals(parseDurationMs(text), null, text);
});

Deno.test("parseDurationMs() rejects a fraction of a millisecond", () => {
  assertEquals(parseDurationMs("0.5"), null);
});

Deno.test("parseDurationMs() applies the default unit only to a plain number", () => {
  assertEquals(parseDurationMs("3", { unit: "s" }), 3000);
  assertEquals(parseDurationMs("3ms", { unit: "s" }), 3);
});

const FORMATTED_SIZES: [bytes: number, text: string][] = [
  [0, "0"],
  [1000, "1000"],
  [1024, "1kB"],
  [1536, "1536"],
  [1024 ** 2, "1MB"],
  [1024 ** 3, "1GB"],
];

Deno.test("formatByteSize() uses the largest unit that gives an integer", () => {
  for (const [bytes, text] of FORMATTED_SIZES) assertEquals(formatByteSize(bytes), text);
});

Deno.test("parseByteSize() reads what formatByteSize() writes", () => {
  for (const [bytes, text] of FORMATTED_SIZES) assertEquals(parseByteSize(text), bytes);
});

const FORMATTED_DURATIONS: [ms: number, text: string][] = [
  [0, "0ms"],
  [100, "100ms"],
  [1500, "1500ms"],
  [5000, "5s"],
  [60_000, "1min"],
  [90_000, "90s"],
  [86_400_000, "1d"],
];

Deno.test("formatDuration() uses the largest unit that gives an integer", () => {
  for (const [ms, text] of FORMATTED_DURATIONS) assertEquals(formatDuration(ms), text);
});

Deno.test("parseDurationMs() reads what formatDuration() writes", () => {
  for (const [ms, text] of FORMATTED_DURATIONS) assertEquals(parseDurationMs(text), ms);
});
