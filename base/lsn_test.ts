import { assert, assertEquals } from "@std/assert";
import { formatLsn, parseLsn } from "./lsn.ts";

Deno.test("formatLsn() reverses parseLsn()", () => {
  for (const text of ["0/0", "0/1", "0/FFFFFFFF", "1/0", "16/B374D848", "1FFFFF/FFFFFFFF"]) {
    const lsn = parseLsn(text);

    assert(lsn !== null, text);
    assertEquals(formatLsn(lsn), text);
  }
});

Deno.test("parseLsn() returns the byte offset in the WAL", () => {
  assertEquals(parseLsn("1/0"), 2 ** 32);
  assertEquals(parseLsn("0/b374d848"), 0xb374d848);
});

Deno.test("parseLsn() rejects text that is not an LSN", () => {
  const texts = ["", "0", "/", "0/", "/0", "0/0 ", "g/0", "0/123456789", "-1/0"];
  for (const text of texts) assertEquals(parseLsn(text), null, text);
});

Deno.test("parseLsn() rejects an LSN above Number.MAX_SAFE_INTEGER", () => {
  assertEquals(parseLsn("200000/0"), null); // 2 ** 53
  assertEquals(parseLsn("FFFFFFFF/FFFFFFFF"), null);
});
