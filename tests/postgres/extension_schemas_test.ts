/**
 * An extension's script runs as a superuser, so a database's owner must not be able to plant objects in the schema that
 * it uses. A "trap" is a function of the owner's that records when a superuser runs it.
 *
 * @module
 */
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { changeCatalog } from "../../server/catalog/changes.ts";
import { inDatabase } from "../../server/catalog/queries.ts";
import { type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { createHostileDatabase, HOSTILE, runAsOwner, takeSprungTraps } from "../kits/postgres/hostile_database.ts";
import { needing } from "../kits/programs.ts";

/** Its control file names the schema `tiger`, and its script calls functions without their schema. */
const GEOCODER = "postgis_tiger_geocoder";

const PLANTED_SCHEMA = `
create schema tiger;
create domain tiger.geometry as public.geometry;
create domain tiger.text as pg_catalog.text check (public.trap());
create function tiger.soundex(varchar) returns pg_catalog.text language plpgsql immutable
  as 'begin perform public.trap(); return null; end'`;

function addExtension(instance: Parameters<typeof changeCatalog>[0], name: string): Promise<null> {
  return changeCatalog(instance, { kind: "create_extension", name, database: HOSTILE });
}

/** Defines a test that is skipped if PostGIS is not installed. */
function testWithPostgis(behavior: string, test: (primary: TestInstance) => Promise<void>): void {
  const { name, ignore } = needing(behavior, "psql");
  Deno.test(name, { ignore }, (t) =>
    withInstances(async (kit) => {
      const primary = await kit.primary("a");
      const offered = await inDatabase(
        primary.instance,
        "postgres",
        (query) => query(`select from pg_available_extensions where name = '${GEOCODER}'`),
      );
      await t.step({
        name: "with PostGIS",
        ignore: offered.length === 0,
        fn: async () => {
          await createHostileDatabase(primary);
          await addExtension(primary.instance, "postgis");
          await test(primary);
        },
      });
    }));
}

testWithPostgis("an extension is refused if the database's owner has created its schema", async (primary) => {
  await runAsOwner(primary, PLANTED_SCHEMA);

  const error = await assertRejects(() => addExtension(primary.instance, GEOCODER), Error);

  assertEquals(await takeSprungTraps(primary), []);
  assertStringIncludes(error.message, `the schema "tiger", which belongs to "${HOSTILE}"`);
});

testWithPostgis("an extension is refused if the owner creates its schema just after the check", async (primary) => {
  const { instance } = primary;
  // Intercept the connection, to plant the schema between the check and CREATE EXTENSION.
  const open: typeof instance.open = async (options) => {
    const connection = await instance.open(options);
    const run = connection.run.bind(connection);
    connection.run = async (statement, ...rest) => {
      if (statement.includes("create extension")) await runAsOwner(primary, PLANTED_SCHEMA);
      return await run(statement, ...rest);
    };
    return connection;
  };

  const error = await assertRejects(() => addExtension({ open, barrier: () => Promise.reject() }, GEOCODER), Error);

  assertEquals(await takeSprungTraps(primary), []);
  assertStringIncludes(error.message, 'schema "tiger" already exists');
});
