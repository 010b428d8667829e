import { assertEquals } from "@std/assert";
import { RECOVERY_TARGET_TYPE } from "./options.ts";

const NOW = new Date("2027-02-01T12:00");

/** Returns the recovery target that a text stands for at `NOW`, or null if it is rejected. */
function parseTarget(text: string): unknown {
  const parsed = RECOVERY_TARGET_TYPE.parse(text);
  return parsed.ok ? parsed.value(NOW) : null;
}

/** The target for a time, which is local unless it ends in Z. */
function timeTarget(time: string): unknown {
  return { kind: "time", atMs: Date.parse(time) };
}

Deno.test('a recovery target can be "latest"', () => {
  assertEquals(parseTarget("latest"), { kind: "latest" });
});

Deno.test("a recovery target can be an LSN", () => {
  assertEquals(parseTarget("1/A0"), { kind: "lsn", lsn: 0x1_0000_00a0 });
});

Deno.test("a recovery target can be a timestamp with a time zone", () => {
  assertEquals(parseTarget("2027-01-31T14:05:30Z"), timeTarget("2027-01-31T14:05:30Z"));
  assertEquals(parseTarget("2027-01-31 14:05:30.123456+01"), timeTarget("2027-01-31T13:05:30.123Z"));
});

Deno.test("a recovery target without a time zone is in local time", () => {
  assertEquals(parseTarget("2027-01-31 14:05"), timeTarget("2027-01-31T14:05"));
});

Deno.test("a recovery target can be relative to now", () => {
  assertEquals(parseTarget("10min ago"), { kind: "time", atMs: NOW.getTime() - 10 * 60_000 });
});

Deno.test("a time of day as a recovery target means its latest occurrence", () => {
  // It is noon on 1 February, so 12:00:01 was yesterday.
  assertEquals(parseTarget("9:05"), timeTarget("2027-02-01T09:05"));
  assertEquals(parseTarget("12:00:00"), timeTarget("2027-02-01T12:00"));
  assertEquals(parseTarget("12:00:01"), timeTarget("2027-01-31T12:00:01"));
});

Deno.test("any other recovery target is the name of a backup or a restore point", () => {
  assertEquals(parseTarget("before upgrade"), { kind: "name", name: "before upgrade" });
  assertEquals(parseTarget("20270131-020000-7"), { kind: "name", name: "20270131-020000-7" });
});

Deno.test("a mistyped time is rejected instead of being taken for a name", () => {
  for (const text of ["24:00", "2027-02-30T10:00Z", "2027-01-31", "10 ago", "long ago"]) {
    assertEquals(parseTarget(text), null, text);
  }
});

Deno.test("an empty recovery target is rejected", () => {
  assertEquals(parseTarget(""), null);
});
