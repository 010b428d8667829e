// `parseStartTime()` parses the value of --at. It returns a function that resolves it against the current time.
import { assertEquals } from "@std/assert";
import { parseStartTime } from "./start_time.ts";

/** Returns a time in the local time zone, in milliseconds. */
function localTime(text: string): number {
  return new Date(text).getTime();
}

const NOW = new Date(localTime("2027-01-31T12:00"));

Deno.test('parseStartTime() sets no start time for "now"', () => {
  assertEquals(parseStartTime("now")?.(NOW), null);
});

Deno.test("parseStartTime() takes a time of day for its next occurrence", () => {
  assertEquals(parseStartTime("12:01")?.(NOW), localTime("2027-01-31T12:01"));
  assertEquals(parseStartTime("3:00")?.(NOW), localTime("2027-02-01T03:00"));
});

Deno.test("parseStartTime() accepts a delay", () => {
  assertEquals(parseStartTime("+2h")?.(NOW), localTime("2027-01-31T14:00"));
});

Deno.test("parseStartTime() takes a timestamp without a time zone for local time", () => {
  assertEquals(parseStartTime("2027-02-01 03:00")?.(NOW), localTime("2027-02-01T03:00"));
});

Deno.test("parseStartTime() applies the time zone of a timestamp", () => {
  assertEquals(parseStartTime("2027-02-01T03:00+01")?.(NOW), Date.parse("2027-02-01T02:00:00Z"));
  assertEquals(parseStartTime("2027-02-01T03:00:30Z")?.(NOW), Date.parse("2027-02-01T03:00:30Z"));
});

Deno.test("parseStartTime() rejects an ambiguous time", () => {
  for (const text of ["", "3", "+5", "2027-02-01", "tonight"]) assertEquals(parseStartTime(text), null, text);
});

Deno.test("parseStartTime() rejects an impossible time", () => {
  for (const text of ["24:00", "2027-02-30 03:00", "2027-13-01 03:00"]) assertEquals(parseStartTime(text), null, text);
});
