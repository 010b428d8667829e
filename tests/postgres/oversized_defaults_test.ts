/**
 * A database's owner can make the defaults of ALTER ROLE or ALTER DATABASE, or a definition, huge. These tests check
 * that pgraft never loads such a value, in its own process or in a backend.
 *
 * `HOSTILE` names both a database and its unprivileged owner. The agent is the part of pgraft that manages the server.
 * `DatabaseSearch` reads a database's defaults and definitions, to find out whether the connection router can move its
 * sessions to another server. The steps of a test share its server, and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { present } from "../../base/mod.ts";
import { InstanceError } from "../../pg/instance/mod.ts";
import { encodeRawText } from "../../pg/protocol/mod.ts";
import { queryServer, queryWeakCommits } from "../../server/health/measure/server_facts.ts";
import { type InspectQuery, withInspectQuery } from "../../server/postgres/inspect.ts";
import { hasUnreadDefaults, movePresetOf } from "../../server/router/data_path/scripts/database_facts.ts";
import { type Preset, PRESETS_QUERY } from "../../server/router/search/presets.ts";
import { LIMIT_MS, PROGRAMS, type TestInstance, waitUntil, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { createDatabaseSearch } from "../kits/postgres/database_search.ts";
import {
  createHostileDatabase,
  HOSTILE,
  OVERSIZED_BYTES,
  runAsOwner,
  setOversizedDefault,
} from "../kits/postgres/hostile_database.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
/** More than the 1 MB that pgraft accepts in a message other than a row, and the 8 kB that it accepts as defaults. */
const TWO_MB = 2_000_000;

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

Deno.test("reading the defaults of a server where some are oversized", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await primary.instance.query(`create role other; alter role other set client_min_messages = error;
      alter role other set synchronous_commit = off; alter role other set app.tenant = 1`);
    // Each call runs ALTER … SET application_name as the owner, with a value of OVERSIZED_BYTES (20 MB).
    await setOversizedDefault(primary, `role ${HOSTILE}`);
    await setOversizedDefault(primary, `database ${HOSTILE}`);

    await withInspectQuery(primary.instance, LIMIT, async (query) => {
      const bytesBefore = await peakMemoryBytes(query);

      await t.step("queryServer() reports the oversized ones", async () => {
        const { oversizedDefaults } = await queryServer(query, PROGRAMS.major);

        assertEquals(oversizedDefaults, [{ role: HOSTILE, database: null }, { role: null, database: HOSTILE }]);
      });

      await t.step("queryServer() still finds another role that hides warnings", async () => {
        const { hiddenWarnings } = await queryServer(query, PROGRAMS.major);

        // Its client_min_messages is `error`.
        assertEquals(hiddenWarnings, [{ role: "other", database: null }]);
      });

      await t.step("queryWeakCommits() still finds another role with synchronous_commit off", async () => {
        assertEquals(await queryWeakCommits(query), [{ role: "other", database: null }]);
      });

      await t.step("PRESETS_QUERY still finds another role's custom parameter", async () => {
        const allDatabasesOid = 0;

        const presets = await query<Preset>(PRESETS_QUERY, [allDatabasesOid]);

        assertEquals(presets.map(({ name }) => name), ["app.tenant"]);
      });

      await t.step("none of these queries has loaded an oversized value into the backend", async () => {
        const grownBytes = await peakMemoryBytes(query) - bytesBefore;

        assert(grownBytes < OVERSIZED_BYTES, `the backend has grown by ${grownBytes} bytes`);
      });
    });
  }));

Deno.test("a login to a database with an oversized default", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await setOversizedDefault(primary, `database ${HOSTILE}`);
    const logIn = () => primary.instance.connections.session({ ...LIMIT, database: HOSTILE }, (run) => run("select"));

    await t.step("is refused before a session begins", async () => {
      const sessionsBefore = await countSessions(primary);

      // The error advises this remedy.
      await assertRejects(logIn, InstanceError, `ALTER DATABASE "${HOSTILE}" RESET ALL`);

      assertEquals(await countSessions(primary), sessionsBefore);
    });

    await t.step("succeeds once the default is reset", async () => {
      await primary.instance.query(`alter database ${HOSTILE} reset all`);

      await logIn();
    });
  }));

Deno.test("an oversized default of a role does not keep pgraft out of any database", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);

    await setOversizedDefault(primary, `role ${HOSTILE} in database ${HOSTILE}`);

    // This logs in to the database as pgraft, and throws if it is refused.
    await runAsOwner(primary, "select");
  }));

Deno.test("an oversized default of the database postgres does not keep the agent out", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await primary.instance.query(`alter database postgres owner to ${HOSTILE}`);

    await setOversizedDefault(primary, "database postgres");

    // This logs in to the database postgres as the agent, and throws if it is refused.
    await primary.instance.connections.session(LIMIT, (run) => run("select"));
  }));

// The router looks a role up by the bytes of a client's startup packet, which `encodeRawText()` produces.
Deno.test("DatabaseSearch finds the defaults of roles with non-ASCII names", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const { instance } = primary;
    await instance.query(`create role "zoë"; alter role "zoë" set pgraft.move_sessions = off;
      create role "andré"; alter role "andré" set app.padding = '${"x".repeat(TWO_MB)}'`);
    await instance.query(
      "create database latin encoding 'LATIN1' lc_collate 'C' lc_ctype 'C' template template0",
      [],
      LIMIT,
    );

    for (const database of ["postgres", "latin"]) {
      const facts = await createDatabaseSearch(primary).run(database);

      await t.step(`it reads a small default in the database ${database}`, () => {
        // movePresetOf() returns a role's default for pgraft.move_sessions.
        assertEquals(movePresetOf(facts, encodeRawText("zoë")), "off");
        assertEquals(hasUnreadDefaults(facts, encodeRawText("zoë")), false);
      });

      await t.step(`it marks an oversized default as unread in the database ${database}`, () => {
        assertEquals(hasUnreadDefaults(facts, encodeRawText("andré")), true);
      });
    }
  }));

/** Runs a statement as the database's owner, with an oversized string literal in place of its `%L`. */
function createOversized(primary: TestInstance, statement: string): Promise<void> {
  return runAsOwner(primary, `do $$ begin execute format('${statement}', repeat('x', ${OVERSIZED_BYTES})); end $$`);
}

Deno.test("DatabaseSearch does not read an oversized definition", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    const search = createDatabaseSearch(primary);

    await t.step("it fails with the name of a function", async () => {
      await createOversized(primary, "create function public.large() returns text language sql as $f$select %L$f$");

      await assertRejects(() => search.run(HOSTILE), Error, "function public.large is too large");
    });

    await t.step("it fails with the name of a view", async () => {
      await runAsOwner(primary, "drop function public.large");
      await createOversized(primary, "create view public.large as select %L::pg_catalog.text");

      await assertRejects(() => search.run(HOSTILE), Error, "view public.large is too large");
    });

    await t.step("it succeeds once the definition is dropped", async () => {
      await runAsOwner(primary, "drop view public.large");

      await search.run(HOSTILE);
    });
  }));

Deno.test("DatabaseSearch accepts a view that joins many wide tables", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const { instance } = primary;
    // The SQL is short, but PostgreSQL stores this view as a node tree of about 9 MB.
    const columns = Array.from({ length: 80 }, (_, index) => `column${index} int`);
    const joins = Array.from({ length: 38 }, (_, index) => `join public.wide as alias${index} on true`);
    await instance.query(`create table public.wide (${columns.join()})`);
    await instance.query(`create view public.report as select wide.column0 from public.wide ${joins.join(" ")}`);

    const facts = await createDatabaseSearch(primary).run("postgres");

    // A blocker is something in the database that keeps the router from moving its sessions.
    assertEquals(facts.blockers, []);
  }));

Deno.test("the agent's connection limits the size of messages", (t) =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");

    await t.step("large rows are received", async () => {
      const rows = await instance.query(`select repeat('x', ${TWO_MB}) from generate_series(1, 3)`);

      assertEquals(rows.length, 3);
    });

    await t.step("an oversized error ends the connection unread", async () => {
      // PostgreSQL's error quotes the whole invalid integer.
      const error = await assertRejects(() => instance.query(`select repeat('x', ${TWO_MB})::int`), InstanceError);

      assertEquals(error.code, "no_connection");
      // Any bound far below TWO_MB would do.
      assert(error.message.length < 1000, "the error quotes the oversized value");
    });

    await t.step("the next query connects again", async () => {
      assertEquals(await instance.query("select 1 as one"), [{ one: 1 }]);
    });
  }));

/** Stands for a query that does not notice that its client has left. */
const ENDLESS_QUERY = "select set_config('client_connection_check_interval', '0', false), pg_sleep(1000)";

Deno.test("a query that times out in pgraft also ends on the server", (t) =>
  withInstances(async (kit) => {
    const { instance } = await kit.primary("a");
    const timeoutMs = 100;
    const hasEnded = async (): Promise<boolean> =>
      (await instance.query("select from pg_stat_activity where query = $1", [ENDLESS_QUERY])).length === 0;

    await t.step("on a dedicated connection", async () => {
      const dedicated = await instance.open(LIMIT);
      kit.defer(() => dedicated.end());

      await assertRejects(() => dedicated.run(ENDLESS_QUERY, [], timeoutMs), InstanceError);

      await waitUntil("the backend has exited", hasEnded);
    });

    await t.step("on a connection that the agent keeps open", async () => {
      // Connect first, so that the timeout hits the query and not the login.
      await instance.query("select", [], { connection: "auxiliary" });

      await assertRejects(
        () => instance.query(ENDLESS_QUERY, [], { connection: "auxiliary", timeoutMs }),
        InstanceError,
      );

      await waitUntil("the backend has exited", hasEnded);
    });
  }));
