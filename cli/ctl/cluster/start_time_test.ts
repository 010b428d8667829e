import { assertEquals } from "@std/assert";
import { parseStartTime } from "./start_time.ts";

Deno.test("parseStartTime() accepts a time of day, a delay or a timestamp", () => {
  const now = new Date(2027, 0, 31, 12, 0);
  const cases = {
    "now": null,
    "12:01": new Date(2027, 0, 31, 12, 1).getTime(),
    "3:00": new Date(2027, 1, 1, 3, 0).getTime(),
    "+2h": now.getTime() + 7_200_000,
    "2027-02-01 03:00": new Date(2027, 1, 1, 3, 0).getTime(),
    "2027-02-01T03:00+01": Date.UTC(2027, 1, 1, 2),
    "2027-02-01T03:00:30Z": Date.UTC(2027, 1, 1, 3, 0, 30),
  };

  for (const [text, atMs] of Object.entries(cases)) {
    assertEquals(parseStartTime(text)?.(now), atMs, text);
  }
});

Deno.test("parseStartTime() rejects ambiguous and impossible times", () => {
  for (const text of ["", "3", "+5", "24:00", "2027-02-30 03:00", "2027-13-01 03:00", "2027-02-01", "tonight"]) {
    assertEquals(parseStartTime(text), null, text);
  }
});
