import { assertEquals } from "@std/assert";
import { findInPgpass } from "./pgpass.ts";

Deno.test("findInPgpass() returns the first matching line's password, honoring wildcards and escapes", () => {
  const text = [
    "#db:*:*:app:old",
    "db:5433:*:app:other",
    "\\:\\:1:*:*:*:six",
    "db:*:*:app:a\\:b\\\\",
    "*:*:*:app:last",
  ].join("\n");
  const find = (host: string, user: string): string => findInPgpass(text, [host, "5432", "shop", user]);

  assertEquals(find("db", "app"), "a:b\\");
  assertEquals(find("::1", "app"), "six");
  assertEquals(find("x", "app"), "last");
  assertEquals(find("db", "ann"), "");
});
