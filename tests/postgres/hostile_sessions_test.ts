/**
 * Runs each part of pgraft that logs in to a user's database against one whose owner is hostile. The owner has planted
 * "traps", which record each statement that runs them with a superuser's privileges. None may be triggered.
 *
 * @module
 */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { present, seededRandom, systemClock } from "../../base/mod.ts";
import { startTemporaryServer, type TemporaryServerOptions } from "../../pg/backup/postgres/temporary_server.ts";
import { AdoptedDatabase } from "../../pg/instance/adopted_database.ts";
import { readInventory } from "../../pg/upgrade/catalog.ts";
import { noteOutdatedExtensions } from "../../pg/upgrade/notes.ts";
import { analyzeAllDatabases, analyzePartitionedTables } from "../../pg/upgrade/statistics.ts";
import { ForeignServer } from "../../server/adopt/member/foreign_server.ts";
import { inspectServer } from "../../server/adopt/member/preflight.ts";
import { findDroppedTable } from "../../server/backup/restore/restored_catalog.ts";
import { changeCatalog } from "../../server/catalog/changes.ts";
import { examineDrop } from "../../server/catalog/drop.ts";
import { ExtensionWatch } from "../../server/catalog/extension_watch.ts";
import { queryExtensions } from "../../server/catalog/extensions.ts";
import { type Drop, inDatabase } from "../../server/catalog/queries.ts";
import type { Ha } from "../../server/ha/ha.ts";
import { DatabaseCheck } from "../../server/postgres/database_check.ts";
import { DatabaseSearch } from "../../server/router/search/database_search.ts";
import { installExtension } from "../../server/sql/extension.ts";
import { loadHotSet } from "../../server/warming/loader.ts";
import { scanHotSet } from "../../server/warming/scan.ts";
import { LIMIT_MS, PROGRAMS, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { createHostileDatabase, HOSTILE, obstructLogins, takeSprungTraps } from "../kits/postgres/hostile_database.ts";
import { needing } from "../kits/programs.ts";

const { signal } = new AbortController();
const clock = systemClock();

/** Does one job in the hostile database, and asserts that it was done. */
type Job = (primary: TestInstance) => Promise<void>;

/** Extensions of PostgreSQL's contrib whose scripts define many types and operators, or require another extension. */
const EXTENSIONS = ["pg_prewarm", "pg_stat_statements", "citext", "hstore", "ltree", "earthdistance", "pg_trgm"];

async function selectOid({ instance }: TestInstance, query: string): Promise<number> {
  const [row] = await inDatabase(instance, HOSTILE, (run) => run<{ oid: string }>(query));
  return Number(present(row, "a row").oid);
}

function databaseOid(primary: TestInstance): Promise<number> {
  return selectOid(primary, `select oid from pg_database where datname = '${HOSTILE}'`);
}

/** Runs a job on the stopped server's data directory, and starts the server again. */
async function whileStopped({ instance, dataDir }: TestInstance, job: () => Promise<void>): Promise<void> {
  await instance.stop("fast");
  // A stopped primary would start as a standby, unlike an adopted or restored database.
  await Deno.remove(join(dataDir, "standby.signal"));
  await job();
  await instance.startAsPrimary({ timeoutMs: LIMIT_MS });
}

/** Treats the data directory as a restored backup. */
function asRestored({ dataDir, port, options }: TestInstance): TemporaryServerOptions {
  const destination = { binaries: PROGRAMS, dataDir, purpose: "temporary", signal, onProgress: () => {} } as const;
  return { ...destination, socketDir: options.runDir, port, parameters: new Map() };
}

/**
 * Keyed by the file that logs in, as listed in docs/internals/database-owners.md. The first installs extensions for the
 * others.
 */
const JOBS: Readonly<Record<string, Job>> = {
  "server/catalog/changes.ts": async ({ instance }) => {
    for (const name of EXTENSIONS) await changeCatalog(instance, { kind: "create_extension", name, database: HOSTILE });
    const drop: Drop = { kind: "extension", name: "ltree", database: HOSTILE, terminate_sessions: false };
    await changeCatalog(instance, { kind: "drop", name: drop.name, database: HOSTILE, drop });
  },
  "server/catalog/routes.ts": async ({ instance }) => {
    const { offered } = await inDatabase(instance, HOSTILE, queryExtensions);
    assert(offered.some(({ name, installed }) => name === "citext" && installed !== null));
    const drop: Drop = { kind: "extension", name: "citext", database: HOSTILE, terminate_sessions: false };
    await inDatabase(instance, HOSTILE, (query) => examineDrop(query, drop));
  },
  "server/catalog/extension_watch.ts": async (primary) => {
    const ha = { node: { clock, signal }, servingInstance: () => primary.instance };
    const watch = new ExtensionWatch(ha as unknown as Ha);
    await watch.refresh();
    assertEquals(watch.withPrewarm(), [await databaseOid(primary)]);
  },
  "server/sql/extension.ts": async ({ instance }) => {
    assertEquals((await installExtension(instance, HOSTILE)).action, "created");
    assertEquals((await installExtension(instance, HOSTILE)).action, "current");
  },
  "server/postgres/database_check.ts": async ({ instance }) => {
    const firstRound = new AbortController();
    const check = new DatabaseCheck(() => {
      firstRound.abort();
      return instance;
    });
    await check.run(clock, firstRound.signal);
    // This login loads a client's libraries, and the owner has named a missing one.
    assertEquals(check.failures.map(({ name }) => name), [HOSTILE]);

    await instance.query(`alter database ${HOSTILE} reset local_preload_libraries`);
    const nextRound = new AbortController();
    const checking = check.run(clock, nextRound.signal);
    nextRound.abort();
    await checking;
    assertEquals(check.failures, []);
    await instance.query(`alter database ${HOSTILE} set local_preload_libraries = nowhere`);
  },
  "server/router/search/database_search.ts": async ({ instance }) => {
    const { unlogged } = await new DatabaseSearch(() => instance, clock).run(HOSTILE);
    assertStringIncludes(JSON.stringify(unlogged), "carts");
  },
  "server/warming/loader.ts": async (primary) => {
    const { instance } = primary;
    await inDatabase(instance, HOSTILE, (run) => run("select pg_prewarm('public.orders') from generate_series(1, 3)"));
    const hotSet = await scanHotSet(instance, {
      databases: [await databaseOid(primary)],
      availableBytes: Infinity,
      signal,
    });
    const options = { clock, random: seededRandom(1), signal, maxRate: () => 0, isReplayBehind: () => false };
    assert((await loadHotSet(instance, hotSet, options)).found > 0);
  },
  "pg/upgrade/catalog.ts": async ({ instance: { connections } }) => {
    assertStringIncludes((await readInventory(connections)).relations, "public.orders");
    assertEquals(await noteOutdatedExtensions(connections, HOSTILE), []);
  },
  "pg/upgrade/statistics.ts": async ({ instance }) => {
    await analyzeAllDatabases(instance.data, { isFirstTry: true, signal });
    await analyzePartitionedTables(instance.connections, HOSTILE, PROGRAMS.major, signal);
  },
  "server/adopt/member/preflight.ts": async ({ instance, port }) => {
    const server = new ForeignServer(PROGRAMS.dir, {
      host: instance.data.socketDir,
      port: `${port}`,
      user: "postgres",
    });
    assertStringIncludes(JSON.stringify(await inspectServer(server)), "carts");
  },
  "pg/instance/adopted_database.ts": (primary) =>
    whileStopped(primary, async () => {
      await new AdoptedDatabase(primary.instance.data, primary.instance.files).warnOfWritablePublic();
      assert(primary.log.some((line) => line.includes("public_schema_writable") && line.includes(HOSTILE)));
    }),
  "pg/backup/postgres/replay.ts": (primary) =>
    whileStopped(primary, async () => {
      await using server = await startTemporaryServer(asRestored(primary), {});
      await server.untilReady();
      await (await server.connect("postgres", HOSTILE)).end();
      await server.stop();
    }),
  "server/backup/restore/restored_catalog.ts": async (primary) => {
    const oids = [await selectOid(primary, "select 'public.orders'::regclass::oid")];
    const drop = { lsn: 0, atMs: 0, databaseOid: await databaseOid(primary), oids };
    await whileStopped(primary, async () => {
      const restored = { destination: asRestored(primary), superuser: "postgres" };
      const found = await findDroppedTable(restored, drop, { schema: null, name: "orders" }, null);
      assertEquals(found?.table.sql, "public.orders");
    });
  },
};

const { name, ignore } = needing("pgraft's sessions in a hostile database run none of its owner's code", "psql");

Deno.test(name, { ignore }, (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    await obstructLogins(primary);
    await primary.instance.connections.session(
      { timeoutMs: LIMIT_MS, database: HOSTILE },
      (run) => run("grant create on schema public to public"),
    );

    for (const [file, job] of Object.entries(JOBS)) {
      await t.step(file, async () => {
        await job(primary);

        assertEquals(await takeSprungTraps(primary), []);
      });
    }
  }));
