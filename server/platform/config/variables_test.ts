// Tests the values of pass_environment, which lists the environment variables that are passed on to PostgreSQL.

import { assertEquals } from "@std/assert";
import { VARIABLES_TYPE } from "./sections/value_types.ts";

function isAccepted(text: string): boolean {
  return VARIABLES_TYPE.parse(text).ok;
}

Deno.test("pass_environment accepts a list of variable names", () => {
  assertEquals(isAccepted(""), true);
  assertEquals(isAccepted("HOME"), true);
  assertEquals(isAccepted("http_proxy"), true);
  assertEquals(isAccepted("ORACLE_HOME, TNS_ADMIN"), true);
});

Deno.test("pass_environment accepts another program's variable that begins with PG", () => {
  assertEquals(isAccepted("PGBACKREST_STANZA"), true);
});

Deno.test("pass_environment rejects an item that is not a name", () => {
  assertEquals(isAccepted("A=b"), false);
  assertEquals(isAccepted("AWS_*"), false);
  assertEquals(isAccepted("A,,B"), false);
});

Deno.test("pass_environment rejects pgraft's own variables, which may hold secrets", () => {
  assertEquals(isAccepted("PGRAFT_TOKEN"), false);
});

Deno.test("pass_environment rejects PostgreSQL's variables, which would override pgraft's settings", () => {
  assertEquals(isAccepted("PGHOSTADDR"), false);
  assertEquals(isAccepted("PGDATA"), false);
});

Deno.test("pass_environment rejects LC_ALL, which would translate the output that pgraft parses", () => {
  assertEquals(isAccepted("LC_ALL"), false);
});
