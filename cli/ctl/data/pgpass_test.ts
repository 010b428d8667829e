import { assertEquals } from "@std/assert";
import { findInPgpass } from "./pgpass.ts";

Deno.test("the first matching line of a password file counts, with wildcards and escapes", () => {
  const text = "#db:*:*:app:old\ndb:5433:*:app:other\n\\:\\:1:*:*:*:six\ndb:*:*:app:a\\:b\\\\\n*:*:*:app:last";
  const find = (host: string, user: string): string => findInPgpass(text, [host, "5432", "shop", user]);
  assertEquals([find("db", "app"), find("::1", "app"), find("x", "app"), find("db", "ann")], [
    "a:b\\",
    "six",
    "last",
    "",
  ]);
});
