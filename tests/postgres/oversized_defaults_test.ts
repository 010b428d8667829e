/**
 * A database's owner can make the defaults of ALTER ROLE or ALTER DATABASE, or a definition, huge. These tests check
 * that pgraft never loads such a value, in its own process or in a backend.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { present, systemClock } from "../../base/mod.ts";
import { InstanceError } from "../../pg/instance/mod.ts";
import { encodeRawText } from "../../pg/protocol/mod.ts";
import { queryServer, queryWeakCommits } from "../../server/health/measure/server_facts.ts";
import { type InspectQuery, withInspectQuery } from "../../server/postgres/inspect.ts";
import { hasUnreadDefaults, movePresetOf } from "../../server/router/data_path/scripts/database_facts.ts";
import { DatabaseSearch } from "../../server/router/search/database_search.ts";
import { type Preset, PRESETS_QUERY } from "../../server/router/search/presets.ts";
import { LIMIT_MS, PROGRAMS, type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";
import {
  createHostileDatabase,
  HOSTILE,
  OVERSIZED_BYTES,
  runAsOwner,
  setOversizedDefault,
} from "../kits/postgres/hostile_database.ts";

const LIMIT = { timeoutMs: LIMIT_MS };

/** The most memory that the session's backend has had at any time. */
async function peakMemoryBytes(query: InspectQuery): Promise<number> {
  const [row] = await query<{ pid: number }>("select pg_backend_pid() as pid");
  const status = await Deno.readTextFile(`/proc/${present(row, "a row").pid}/status`);
  return 1024 * Number(/VmHWM:\s+(\d+) kB/.exec(status)?.[1]);
}

/** The number of sessions that the hostile database has ever had. */
async function countSessions({ instance }: TestInstance): Promise<number> {
  await waitUntil("all sessions have ended", async () => {
    return (await instance.query("select from pg_stat_activity where datname = $1", [HOSTILE])).length === 0;
  });
  const [row] = await instance.query<{ count: number }>(
    "select sessions::int as count from pg_stat_database where datname = $1",
    [HOSTILE],
  );
  return present(row, "a row").count;
}

Deno.test("oversized defaults are reported without being read, and the other defaults are still checked", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await primary.instance.query(`create role other; alter role other set client_min_messages = error;
      alter role other set synchronous_commit = off; alter role other set app.tenant = 1`);
    await setOversizedDefault(primary, `role ${HOSTILE}`);
    await setOversizedDefault(primary, `database ${HOSTILE}`);

    await withInspectQuery(primary.instance, LIMIT, async (query) => {
      const bytesBefore = await peakMemoryBytes(query);
      const server = await queryServer(query, PROGRAMS.major);
      const weakCommits = await queryWeakCommits(query);
      const presets = await query<Preset>(PRESETS_QUERY, [0]);
      const grownBytes = await peakMemoryBytes(query) - bytesBefore;

      assert(grownBytes < OVERSIZED_BYTES, `the backend has grown by ${grownBytes} bytes`);
      assertEquals(server.oversizedDefaults, [{ role: HOSTILE, database: null }, { role: null, database: HOSTILE }]);
      assertEquals(server.hiddenWarnings, [{ role: "other", database: null }]);
      assertEquals(weakCommits, [{ role: "other", database: null }]);
      assertEquals(presets.map(({ name }) => name), ["app.tenant"]);
    });
  }));

Deno.test("pgraft does not log in to a database with an oversized default until it is reset", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    const logIn = () => primary.instance.connections.session({ ...LIMIT, database: HOSTILE }, (run) => run("select"));
    await setOversizedDefault(primary, `database ${HOSTILE}`);
    const sessionsBefore = await countSessions(primary);

    await assertRejects(logIn, InstanceError, `ALTER DATABASE "${HOSTILE}" RESET ALL`);

    assertEquals(await countSessions(primary), sessionsBefore);

    await primary.instance.query(`alter database ${HOSTILE} reset all`);
    await logIn();
  }));

Deno.test("an oversized default of a role does not keep pgraft out of any database", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);

    await setOversizedDefault(primary, `role ${HOSTILE} in database ${HOSTILE}`);

    await runAsOwner(primary, "select");
  }));

Deno.test("an oversized default of the database postgres does not keep the agent out", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await primary.instance.query(`alter database postgres owner to ${HOSTILE}`);

    await setOversizedDefault(primary, "database postgres");

    await primary.instance.connections.session(LIMIT, (run) => run("select"));
  }));

Deno.test("the search for session state encodes role names as a startup packet does", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    await instance.query(`create role "zoë"; alter role "zoë" set pgraft.move_sessions = off;
      create role "andré"; alter role "andré" set app.padding = '${"x".repeat(2_000_000)}'`);
    await instance.query(
      "create database latin encoding 'LATIN1' lc_collate 'C' lc_ctype 'C' template template0",
      [],
      LIMIT,
    );

    for (const database of ["postgres", "latin"]) {
      const facts = await new DatabaseSearch(() => instance, systemClock()).run(database);

      assertEquals(movePresetOf(facts, encodeRawText("zoë")), "off", database);
      assertEquals(hasUnreadDefaults(facts, encodeRawText("andré")), true, database);
      assertEquals(hasUnreadDefaults(facts, encodeRawText("zoë")), false, database);
    }
  }));

Deno.test("the search for session state names an oversized definition instead of reading it", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    const search = new DatabaseSearch(() => primary.instance, systemClock());
    const padding = `repeat('x', ${OVERSIZED_BYTES})`;
    const definitions = [
      { name: "function public.large", create: "function public.large() returns text language sql as $f$select %L$f$" },
      { name: "view public.large", create: "view public.large as select %L::pg_catalog.text" },
    ];

    for (const { name, create } of definitions) {
      await runAsOwner(primary, `do $$ begin execute format('create ${create}', ${padding}); end $$`);

      await assertRejects(() => search.run(HOSTILE), Error, `${name} is too large`);

      await runAsOwner(primary, `drop ${name}`);
    }
    await search.run(HOSTILE);
  }));

Deno.test("the search for session state accepts a view that joins many wide tables", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    const columns = Array.from({ length: 80 }, (_, index) => `column${index} int`);
    const joins = Array.from({ length: 38 }, (_, index) => `join public.wide as alias${index} on true`);
    await instance.query(`create table public.wide (${columns.join()})`);
    await instance.query(`create view public.report as select wide.column0 from public.wide ${joins.join(" ")}`);

    const facts = await new DatabaseSearch(() => instance, systemClock()).run("postgres");

    assertEquals(facts.blockers, []);
  }));

Deno.test("an oversized message ends the connection, and large rows do not", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");

    const rows = await instance.query("select repeat('x', 2000000) from generate_series(1, 3)");
    const error = await assertRejects(() => instance.query("select repeat('x', 2000000)::int"), InstanceError);

    assertEquals(rows.length, 3);
    assertEquals([error.code, error.message.length < 1000], ["no_connection", true]);
    assertEquals(await instance.query("select 1 as one"), [{ one: 1 }]);
  }));

/** Stands for a query that does not notice that its client has left. */
const ENDLESS_QUERY = "select set_config('client_connection_check_interval', '0', false), pg_sleep(1000)";

Deno.test("a query that times out in pgraft also ends on the server", () =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    const dedicated = await instance.open(LIMIT);
    kit.defer(() => dedicated.end());
    await instance.query("select", [], { connection: "auxiliary" });

    await assertRejects(() => dedicated.run(ENDLESS_QUERY, [], 100), InstanceError);
    await assertRejects(
      () => instance.query(ENDLESS_QUERY, [], { connection: "auxiliary", timeoutMs: 100 }),
      InstanceError,
    );

    await waitUntil("both backends have exited", async () => {
      return (await instance.query("select from pg_stat_activity where query = $1", [ENDLESS_QUERY])).length === 0;
    });
  }));
