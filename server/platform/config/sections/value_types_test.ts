// Tests the types of settings. A type parses a text into a value, and formats that value in a canonical form.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../../tests/wording/mod.ts";
import { INITDB_OPTIONS_TYPE } from "./postgresql.ts";
import {
  ADDRESS_TYPE,
  BOOLEAN_TYPE,
  byteSizeType,
  durationType,
  enumSettingType,
  HOST_TYPE,
  integerType,
  MEMBERS_TYPE,
  NAME_TYPE,
  optionalType,
  PATH_TYPE,
  PEERS_TYPE,
  type SettingType,
  USER_TYPE,
} from "./value_types.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Asserts that each key parses, that it is formatted as its value, and that this canonical form means the same. */
function assertNormalizes(type: SettingType<unknown>, canonicalByText: Record<string, string>): void {
  for (const [text, canonical] of Object.entries(canonicalByText)) {
    const parsed = type.parse(text);
    assert(parsed.ok, `${JSON.stringify(text)} must be accepted`);
    assertEquals(type.format(parsed.value), canonical);
    assertEquals(type.parse(canonical), parsed, `${canonical} must be read back`);
  }
}

function assertRejectsAll(type: SettingType<unknown>, texts: string[]): void {
  for (const text of texts) assertEquals(type.parse(text).ok, false, `${JSON.stringify(text)} must be rejected`);
}

const POSITIVE_INTEGER = integerType({ min: 1, max: 1000 });
const NEGATIVE_INTEGER = integerType({ min: -20, max: 0 });

Deno.test("an integer type accepts the numbers in its range", () => {
  assertNormalizes(POSITIVE_INTEGER, { "1": "1", "1000": "1000", "007": "7" });
  assertNormalizes(NEGATIVE_INTEGER, { "-20": "-20", "0": "0" });
});

Deno.test("an integer type rejects the numbers outside its range", () => {
  assertRejectsAll(POSITIVE_INTEGER, ["0", "1001", "-1"]);
  assertRejectsAll(NEGATIVE_INTEGER, ["-21", "1"]);
});

Deno.test("an integer type rejects anything but plain decimal digits", () => {
  assertRejectsAll(POSITIVE_INTEGER, ["", "1.5", "0x1", "1e2", " 1", "NaN"]);
  assertRejectsAll(NEGATIVE_INTEGER, ["-", "--1", "- 1"]);
});

Deno.test("the options of initdb lose their extra spaces", () => {
  assertNormalizes(INITDB_OPTIONS_TYPE, { "": "", " --wal-segsize=64  --lc-time=C ": "--wal-segsize=64 --lc-time=C" });
});

Deno.test("the options of initdb must have the form --name=value", () => {
  assertRejectsAll(INITDB_OPTIONS_TYPE, ["--wal-segsize 64", "--wal-segsize=", "-D/tmp"]);
});

Deno.test("the options of initdb must not override what pgraft decides", () => {
  assertRejectsAll(INITDB_OPTIONS_TYPE, ["--pgdata=/tmp", "--waldir=/wal", "--no-data-checksums", "--auth=trust"]);
});

Deno.test("the boolean type accepts the usual spellings in any case", () => {
  assertNormalizes(BOOLEAN_TYPE, { true: "true", ON: "true", yes: "true", "1": "true", off: "false", No: "false" });
});

Deno.test("the boolean type rejects other words and abbreviations", () => {
  assertRejectsAll(BOOLEAN_TYPE, ["", "maybe", "2", "tru"]);
});

const LEVEL = enumSettingType(["info", "warning"], { warn: "warning" });

Deno.test("an enum type accepts its words and their synonyms in any case", () => {
  assertNormalizes(LEVEL, { info: "info", INFO: "info", warn: "warning" });
});

Deno.test("an enum type rejects abbreviations and the names of object properties", () => {
  assertRejectsAll(LEVEL, ["", "inf", "toString"]);
});

const SIZE = byteSizeType({ min: 1024, max: 1024 * 1024 });

Deno.test("a size is formatted in the largest unit that is exact", () => {
  assertNormalizes(SIZE, { "1kB": "1kB", "1024": "1kB", "1MB": "1MB", "1025": "1025" });
});

Deno.test("a size must be within its range, in a known unit", () => {
  assertRejectsAll(SIZE, ["1023", "1048577", "", "1EB"]);
});

// The bounds are in milliseconds. The second argument is the unit of a bare number.
const MILLISECONDS = durationType({ min: 100, max: 60_000 }, "ms");
const SECONDS = durationType({ min: 1000, max: 60_000 }, "s");

Deno.test("a duration is formatted in the largest unit that is exact", () => {
  assertNormalizes(MILLISECONDS, { "100": "100ms", "1s": "1s", "1min": "1min" });
  assertNormalizes(SECONDS, { "5": "5s", "2000ms": "2s" });
});

Deno.test("a duration must be within its range, in a known unit", () => {
  assertRejectsAll(MILLISECONDS, ["99", "61s", "", "1 parsec"]);
  assertRejectsAll(SECONDS, ["0", "61"]);
});

Deno.test("a name may have only ASCII letters, digits, dots, hyphens and underscores", () => {
  assertNormalizes(NAME_TYPE, { node1: "node1", "a.b-c_d": "a.b-c_d" });
  assertRejectsAll(NAME_TYPE, [" a", "a b", "ä", "a/b"]);
});

Deno.test("a name must not begin with a dot or a hyphen", () => {
  assertRejectsAll(NAME_TYPE, [".a", "-a"]);
});

Deno.test("a name must have 1 to 63 characters", () => {
  assertRejectsAll(NAME_TYPE, ["", "a".repeat(64)]);
});

Deno.test("a user may have spaces and letters beyond ASCII", () => {
  assertNormalizes(USER_TYPE, { postgres: "postgres", "my user": "my user", "ä": "ä" });
});

Deno.test("a user must be one line of 1 to 63 bytes", () => {
  // Each "ä" takes two bytes.
  assertRejectsAll(USER_TYPE, ["", "a\nb", "ä".repeat(32)]);
});

Deno.test("a path loses its trailing slash, unless it is the root", () => {
  assertNormalizes(PATH_TYPE, { "/a/b": "/a/b", "/a/": "/a", "/": "/", "//": "/" });
});

Deno.test("a path must be absolute", () => {
  assertRejectsAll(PATH_TYPE, ["", "a", "./a", "~/a"]);
});

Deno.test("a path must not have control characters", () => {
  assertRejectsAll(PATH_TYPE, ["/a\u0000b", "/a\nb"]);
});

const OPTIONAL_PATH = optionalType(PATH_TYPE, "none");

Deno.test("an optional type accepts the empty text besides the values of its type", () => {
  assertNormalizes(OPTIONAL_PATH, { "": "", "/a": "/a" });
  assertRejectsAll(OPTIONAL_PATH, ["a"]);
});

Deno.test("an address must be a host and a port above 0, with IPv6 in brackets", () => {
  assertNormalizes(ADDRESS_TYPE, { "10.0.0.1:7400": "10.0.0.1:7400", "[::1]:7400": "[::1]:7400" });
  assertRejectsAll(ADDRESS_TYPE, ["", "7400", "::1:7400", "a:0"]);
});

Deno.test("peers are addresses, whose IDs are dropped", () => {
  assertNormalizes(PEERS_TYPE, { "": "", "a:1": "a:1", "2@a:1, b:2": "a:1, b:2" });
});

Deno.test("peers must be complete addresses with one comma between them", () => {
  assertRejectsAll(PEERS_TYPE, ["a", "x@a:1", "a:1,,b:2", "a:1 b:2"]);
});

Deno.test("members are sorted by ID", () => {
  assertNormalizes(MEMBERS_TYPE, {
    "": "",
    "1@10.0.0.1:7400": "1@10.0.0.1:7400",
    "2@b:1,1@[::1]:2": "1@[::1]:2, 2@b:1",
    "1000@a:1 ,  1@a:2": "1@a:2, 1000@a:1",
  });
});

Deno.test("a member must have an ID from 1 to 1000", () => {
  assertRejectsAll(MEMBERS_TYPE, ["0@a:1", "1001@a:1", "@a:1", "a:1", "x@a:1"]);
});

Deno.test("members must be complete addresses with one comma between them", () => {
  assertRejectsAll(MEMBERS_TYPE, ["1@a", "1@a:1,", "1@a:1 2@b:1"]);
});

Deno.test("members must not share an ID or an address", () => {
  assertRejectsAll(MEMBERS_TYPE, ["1@a:1, 1@b:1", "1@a:1, 2@A:1"]);
});

Deno.test("the members type names the invalid member", async (t) => {
  const cases = [
    { text: "1@a:1, 2@", says: '"2@" is not a valid member' },
    { text: "1@a:1, 1@b:1", says: "id 1 is listed twice" },
    { text: "1@a:1, 2@a:1", says: "a:1 is listed twice" },
  ];

  for (const { text, says } of cases) {
    const result = MEMBERS_TYPE.parse(text);

    assert(!result.ok, text);
    assertStringIncludes(result.reason ?? "", says);
    await assertWording(t, { [text]: result.reason });
  }
});

Deno.test("a host may be a name or an IP address", () => {
  for (const host of ["db.example.com", "db_1", "10.0.0.1", "::1"]) {
    assertEquals(HOST_TYPE.parse(host), { ok: true, value: host });
  }
});

Deno.test("a host must be a name that is valid in a certificate", () => {
  const hyphenAtEdgeOfLabel = ["db-.example.com", "a.-b.example.com"];
  const labelTooLong = `${"a".repeat(64)}.com`;
  const numericLastLabel = "db.1";

  assertRejectsAll(HOST_TYPE, [...hyphenAtEdgeOfLabel, labelTooLong, numericLastLabel]);
});
