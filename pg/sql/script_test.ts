// Tests the SQL that installs pgraft's functions and views, as an extension or as a plain script.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { EXTENSION_VERSION } from "./definitions.ts";
import { SQL_FUNCTIONS } from "./functions.ts";
import { extensionFiles, plainSql, signatureOf } from "./script.ts";
import { SQL_VIEWS } from "./views.ts";

Deno.test("the control file names the version of the script", () => {
  const [control, script] = extensionFiles();
  assert(control?.text.includes(`default_version = '${EXTENSION_VERSION}'\n`));
  assertEquals(script?.name, `pgraft--${EXTENSION_VERSION}.sql`);
});

Deno.test("the extension never uses OR REPLACE, and the plain script always does", () => {
  for (const { text } of extensionFiles()) assert(!text.includes("OR REPLACE"));

  assertEquals([...plainSql().matchAll(/^CREATE (FUNCTION|VIEW) /gm)], []);
});

Deno.test("every function is revoked from PUBLIC, in both schemas", () => {
  const sql = plainSql();
  for (const row of SQL_FUNCTIONS) {
    for (const schema of ["pgraft", "public"]) {
      const name = `${schema}.${signatureOf(row)}`;
      assert(sql.includes(`REVOKE ALL ON FUNCTION ${name} FROM PUBLIC;`), name);
      assert(sql.includes(`GRANT EXECUTE ON FUNCTION ${name} TO pgraft_${row.access};`), name);
    }
  }
});

Deno.test("every function in the schema pgraft has a fixed search_path", () => {
  const bodies = plainSql().split(/^CREATE OR REPLACE FUNCTION /m).slice(1);
  const unpinned = bodies.filter((text) =>
    text.startsWith("pgraft.") && !text.startsWith("pgraft._schema_version") &&
    !/SET search_path = pg_catalog, pg_temp/.test(text)
  );

  assertEquals(unpinned.map((text) => text.slice(0, 60)), []);
});

Deno.test("the scripts are ASCII, so that they load in every database encoding", () => {
  const texts = [plainSql(), ...extensionFiles().map(({ text }) => text)];
  for (const text of texts) assertEquals(text.match(/[^\n -~]/g), null);
});

Deno.test("function signatures and view names are unique", () => {
  const signatures = SQL_FUNCTIONS.map(signatureOf);
  assertEquals(new Set(signatures).size, signatures.length);

  const views = SQL_VIEWS.map(({ schema, name }) => `${schema}.${name}`);
  assertEquals(new Set(views).size, views.length);
});

Deno.test("every function and view has a description", () => {
  for (const { name, doc } of [...SQL_FUNCTIONS, ...SQL_VIEWS]) {
    assertMatch(doc, /^\S[^]*\.$/, name);
  }
});
