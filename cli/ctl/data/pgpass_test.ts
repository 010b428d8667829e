import { assertEquals } from "@std/assert";
import { findInPgpass } from "./pgpass.ts";

/** Returns the password for the user "app" and the database "shop" at HOST:5432, from a .pgpass with these lines. */
function passwordIn(lines: string[], { host = "db" } = {}): string {
  return findInPgpass(lines.join("\n"), [host, "5432", "shop", "app"]);
}

Deno.test("findInPgpass() uses the first line that matches", () => {
  assertEquals(passwordIn(["db:5433:*:app:other-port", "db:*:*:app:first", "*:*:*:app:second"]), "first");
});

Deno.test("findInPgpass() takes * for any value", () => {
  assertEquals(passwordIn(["other:*:*:app:other-host", "*:*:*:*:anything"]), "anything");
});

Deno.test("findInPgpass() skips a comment", () => {
  assertEquals(passwordIn(["#db:*:*:app:old", "db:*:*:app:new"]), "new");
});

Deno.test("findInPgpass() unescapes the colons of an IPv6 address", () => {
  assertEquals(passwordIn([String.raw`\:\:1:*:*:*:secret`], { host: "::1" }), "secret");
});

Deno.test("findInPgpass() unescapes colons and backslashes in the password", () => {
  assertEquals(passwordIn([String.raw`db:*:*:app:a\:b\\`]), "a:b\\");
});

Deno.test("findInPgpass() returns an empty password if no line matches", () => {
  assertEquals(passwordIn(["db:*:*:ann:other-user", "*:*:*:ann:other-user"]), "");
});
