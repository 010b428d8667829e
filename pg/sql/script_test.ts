// Tests the SQL that installs pgraft's functions and views, as an extension or as a plain script.

import { assert, assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { EXTENSION_VERSION } from "./definitions.ts";
import { SQL_FUNCTIONS } from "./functions.ts";
import { extensionFiles, plainSql, signatureOf } from "./script.ts";
import { SQL_VIEWS } from "./views.ts";

/** Every function is installed in both of these schemas. */
const SCHEMAS = ["pgraft", "public"];

Deno.test("the control file names the version of the script", () => {
  const [control, script] = extensionFiles();

  assertStringIncludes(control?.text ?? "", `default_version = '${EXTENSION_VERSION}'\n`);
  assertEquals(script?.name, `pgraft--${EXTENSION_VERSION}.sql`);
});

Deno.test("the extension never uses OR REPLACE, which could take over a user's object", () => {
  for (const { text } of extensionFiles()) assertNotMatch(text, /OR REPLACE/);
});

Deno.test("the plain script always uses OR REPLACE, so that it can run again", () => {
  assertNotMatch(plainSql(), /^CREATE (FUNCTION|VIEW) /m);
});

Deno.test("every function is revoked from PUBLIC", () => {
  const sql = plainSql();

  for (const definition of SQL_FUNCTIONS) {
    for (const schema of SCHEMAS) {
      const revoke = `REVOKE ALL ON FUNCTION ${schema}.${signatureOf(definition)} FROM PUBLIC;`;
      assert(sql.includes(revoke), revoke);
    }
  }
});

Deno.test("every function is granted to the role of its access level", () => {
  const sql = plainSql();

  for (const definition of SQL_FUNCTIONS) {
    for (const schema of SCHEMAS) {
      const grant = `GRANT EXECUTE ON FUNCTION ${schema}.${signatureOf(definition)} TO pgraft_${definition.access};`;
      assert(sql.includes(grant), grant);
    }
  }
});

Deno.test("every function in the schema pgraft, except _schema_version(), has a fixed search_path", () => {
  const [_preamble, ...definitions] = plainSql().split(/^CREATE OR REPLACE FUNCTION /m);
  const checked = definitions.filter((sql) => sql.startsWith("pgraft.") && !sql.startsWith("pgraft._schema_version"));

  assert(checked.length > 0);
  for (const sql of checked) assertStringIncludes(sql, "SET search_path = pg_catalog, pg_temp");
});

Deno.test("the scripts are printable ASCII, so that they load in every database encoding", () => {
  const texts = [plainSql(), ...extensionFiles().map(({ text }) => text)];

  for (const text of texts) assertEquals(text.match(/[^\n -~]/g), null);
});

Deno.test("function signatures are unique", () => {
  const signatures = SQL_FUNCTIONS.map(signatureOf);

  assertEquals(new Set(signatures).size, signatures.length);
});

Deno.test("view names are unique", () => {
  const views = SQL_VIEWS.map(({ schema, name }) => `${schema}.${name}`);

  assertEquals(new Set(views).size, views.length);
});

Deno.test("every function and view has a description that ends with a period", () => {
  for (const { name, doc } of [...SQL_FUNCTIONS, ...SQL_VIEWS]) {
    assertMatch(doc, /^\S[^]*\.$/, name);
  }
});
