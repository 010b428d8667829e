import { assertEquals } from "@std/assert";
import { RECOVERY_TARGET_TYPE } from "./options.ts";

Deno.test("a recovery target is a time, an LSN or a name, and a mistyped time is rejected", () => {
  const local = (text: string): unknown => ({ kind: "time", atMs: Date.parse(text) });
  // The current time is noon on 2027-02-01. A time of day means its latest occurrence.
  const cases: [string, unknown][] = [
    ["latest", { kind: "latest" }],
    ["1/A0", { kind: "lsn", lsn: 2 ** 32 + 160 }],
    ["2027-01-31T14:05:30Z", local("2027-01-31T14:05:30Z")],
    ["2027-01-31 14:05:30.123456+01", local("2027-01-31T13:05:30.123Z")],
    ["2027-01-31 14:05", local("2027-01-31T14:05")],
    ["10min ago", local("2027-02-01T11:50")],
    ["9:05", local("2027-02-01T09:05")],
    ["12:00:00", local("2027-02-01T12:00")],
    ["12:00:01", local("2027-01-31T12:00:01")],
    ["before upgrade", { kind: "name", name: "before upgrade" }],
    ["20270131-020000-7", { kind: "name", name: "20270131-020000-7" }],
    ["", null],
    ["24:00", null],
    ["2027-02-30T10:00Z", null],
    ["2027-01-31", null],
    ["10 ago", null],
    ["long ago", null],
  ];
  for (const [text, want] of cases) {
    const parsed = RECOVERY_TARGET_TYPE.parse(text);
    assertEquals(parsed.ok ? parsed.value(new Date(2027, 1, 1, 12)) : null, want, text);
  }
});
