import { assertEquals } from "@std/assert";
import { VARIABLES_TYPE } from "./sections/value_types.ts";

Deno.test("pass_environment accepts variable names, except those of pgraft and libpq", () => {
  const accepted = ["", "ORACLE_HOME, TNS_ADMIN", "http_proxy", "PGBACKREST_STANZA", "HOME"];
  const rejected = ["A=b", "AWS_*", "A,,B", "PGRAFT_TOKEN", "PGHOSTADDR", "PGDATA", "LC_ALL"];

  assertEquals([...accepted, ...rejected].filter((text) => VARIABLES_TYPE.parse(text).ok), accepted);
});
