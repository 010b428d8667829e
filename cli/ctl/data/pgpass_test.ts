import { assertEquals } from "@std/assert";
import { findInPgpass } from "./pgpass.ts";

/** Host, port, database and user. A line of .pgpass has these four fields, and then the password. */
const CONNECTION = ["db", "5432", "shop", "app"] as const;

Deno.test("findInPgpass() uses the first line that matches", () => {
  const pgpass = ["db:5433:*:app:other-port", "db:*:*:app:first", "*:*:*:app:second"].join("\n");

  assertEquals(findInPgpass(pgpass, CONNECTION), "first");
});

Deno.test("findInPgpass() takes * for any value", () => {
  const pgpass = ["other:*:*:app:other-host", "*:*:*:*:anything"].join("\n");

  assertEquals(findInPgpass(pgpass, CONNECTION), "anything");
});

Deno.test("findInPgpass() skips a comment", () => {
  const pgpass = ["#db:*:*:app:old", "db:*:*:app:new"].join("\n");

  assertEquals(findInPgpass(pgpass, CONNECTION), "new");
});

Deno.test("findInPgpass() unescapes the colons of an IPv6 address", () => {
  const pgpass = String.raw`\:\:1:*:*:*:secret`;

  assertEquals(findInPgpass(pgpass, ["::1", "5432", "shop", "app"]), "secret");
});

Deno.test("findInPgpass() unescapes colons and backslashes in the password", () => {
  const pgpass = String.raw`db:*:*:app:a\:b\\`;

  assertEquals(findInPgpass(pgpass, CONNECTION), "a:b\\");
});

Deno.test("findInPgpass() returns an empty password if no line matches", () => {
  const pgpass = ["db:*:*:ann:other-user", "*:*:*:ann:other-user"].join("\n");

  assertEquals(findInPgpass(pgpass, CONNECTION), "");
});
