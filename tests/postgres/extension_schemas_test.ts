/**
 * An extension's script runs as a superuser, so a database's owner must not be able to plant objects in the schema that
 * it uses. `HOSTILE` names such an owner, and their database. Their function `trap()` records each statement that runs
 * it as a superuser, and `takeSprungTraps()` returns those statements.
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

/** The geocoder's schema, with trapped namesakes of the types and functions that its script uses. */
const PLANTED_SCHEMA = `
create schema tiger;
create domain tiger.geometry as public.geometry;
create domain tiger.text as pg_catalog.text check (public.trap());
create function tiger.soundex(varchar) returns pg_catalog.text language plpgsql immutable
  as 'begin perform public.trap(); return null; end'`;

type Server = Parameters<typeof changeCatalog>[0];

/** Has pgraft create an extension in the hostile database. It first checks who owns the extension's schema. */
function addExtension(instance: Server, name: string): Promise<null> {
  return changeCatalog(instance, { kind: "create_extension", name, database: HOSTILE });
}

/** Wraps a server so that the owner plants the schema after pgraft's check, just before CREATE EXTENSION. */
function plantingAtLastMoment(primary: TestInstance): Server {
  return {
    open: async (options) => {
      const connection = await primary.instance.open(options);
      const run = connection.run.bind(connection);
      connection.run = async (statement, ...rest) => {
        if (statement.includes("create extension")) await runAsOwner(primary, PLANTED_SCHEMA);
        return await run(statement, ...rest);
      };
      return connection;
    },
    barrier: () => Promise.reject(new Error("A refused change does not wait for replication")),
  };
}

/** Defines a test on a primary whose hostile database has PostGIS. It is skipped if the server lacks the geocoder. */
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
  const server = plantingAtLastMoment(primary);

  const error = await assertRejects(() => addExtension(server, GEOCODER), Error);

  assertEquals(await takeSprungTraps(primary), []);
  assertStringIncludes(error.message, 'schema "tiger" already exists');
});
