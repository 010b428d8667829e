/**
 * Runs each part of pgraft that logs in to a user's database against one whose owner is hostile. `HOSTILE` names both.
 *
 * The owner's functions, triggers and constraints are "traps", which record each statement that runs them as a
 * superuser. The owner also sets defaults that obstruct sessions, and has the tables `orders` and (unlogged) `carts`.
 * Each step does one job, checks that it was really done, and must spring no trap. The steps share a server and run in
 * order, since the first installs extensions for the others.
 *
 * @module
 */
import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { present, seededRandom, systemClock } from "../../base/mod.ts";
import { startTemporaryServer, type TemporaryServerOptions } from "../../pg/backup/postgres/temporary_server.ts";
import { AdoptedDatabase } from "../../pg/instance/adopted_database.ts";
import { readInventory } from "../../pg/upgrade/catalog.ts";
import { noteOutdatedExtensions } from "../../pg/upgrade/notes.ts";
import { checkOwners } from "../../pg/upgrade/owners.ts";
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
import { installExtension } from "../../server/sql/extension.ts";
import { loadHotSet } from "../../server/warming/loader.ts";
import { scanHotSet } from "../../server/warming/scan.ts";
import { LIMIT_MS, PROGRAMS, type TestInstance, withInstances } from "../kits/pg/instance/instance_kit.ts";
import { createDatabaseSearch } from "../kits/postgres/database_search.ts";
import { createHostileDatabase, HOSTILE, obstructLogins, takeSprungTraps } from "../kits/postgres/hostile_database.ts";
import { needing } from "../kits/programs.ts";

const { signal } = new AbortController();
const clock = systemClock();

/** Something that pgraft does in a user's database. */
interface Job {
  readonly name: string;
  /** The file that logs in, as listed in docs/internals/database-owners.md. */
  readonly file: string;
  run(primary: TestInstance): Promise<void>;
}

/** Extensions of PostgreSQL's contrib whose scripts define many types and operators, or require another extension. */
const EXTENSIONS = ["pg_prewarm", "pg_stat_statements", "citext", "hstore", "ltree", "earthdistance", "pg_trgm"];

const JOBS: readonly Job[] = [
  {
    name: "adding and dropping extensions",
    file: "server/catalog/changes.ts",
    run: async ({ instance }) => {
      for (const name of EXTENSIONS) {
        await changeCatalog(instance, { kind: "create_extension", name, database: HOSTILE });
      }
      await changeCatalog(instance, { kind: "drop", name: "ltree", database: HOSTILE, drop: dropOfExtension("ltree") });
    },
  },
  {
    name: "listing the extensions",
    file: "server/catalog/routes.ts",
    run: async ({ instance }) => {
      const { offered } = await inDatabase(instance, HOSTILE, queryExtensions);

      // The first step has installed citext.
      assert(offered.some(({ name, installed }) => name === "citext" && installed !== null));
    },
  },
  {
    name: "previewing the drop of an extension",
    file: "server/catalog/routes.ts",
    run: async ({ instance }) => {
      await inDatabase(instance, HOSTILE, (query) => examineDrop(query, dropOfExtension("citext")));
    },
  },
  {
    name: "finding the databases with pg_prewarm",
    file: "server/catalog/extension_watch.ts",
    run: async (primary) => {
      const watch = createExtensionWatch(primary);

      await watch.refresh();

      // The first step has installed pg_prewarm in this database only.
      assertEquals(watch.withPrewarm(), [await databaseOid(primary)]);
    },
  },
  {
    name: "installing pgraft's extension, and checking its version",
    file: "server/sql/extension.ts",
    run: async ({ instance }) => {
      const first = await installExtension(instance, HOSTILE);
      const second = await installExtension(instance, HOSTILE);

      assertEquals(first.action, "created");
      assertEquals(second.action, "current");
    },
  },
  {
    name: "checking whether clients can log in",
    file: "server/postgres/database_check.ts",
    run: async ({ instance }) => {
      const check = new DatabaseCheck(() => instance);

      // This login loads the same libraries as a client's. obstructLogins() has named the missing library `nowhere`.
      await runOneRound(check);
      assertEquals(check.failures.map(({ name }) => name), [HOSTILE]);

      await instance.query(`alter database ${HOSTILE} reset local_preload_libraries`);
      await runOneRound(check);
      assertEquals(check.failures, []);

      // The later steps face the obstacle again.
      await instance.query(`alter database ${HOSTILE} set local_preload_libraries = nowhere`);
    },
  },
  {
    name: "the router's search for unlogged tables",
    file: "server/router/search/database_search.ts",
    run: async (primary) => {
      const { unlogged } = await createDatabaseSearch(primary).run(HOSTILE);

      assertStringIncludes(JSON.stringify(unlogged), "carts");
    },
  },
  {
    name: "listing the cached pages and loading them again",
    file: "server/warming/loader.ts",
    run: async (primary) => {
      const { instance } = primary;
      // Repeated reads make the table's pages count as hot.
      await inDatabase(
        instance,
        HOSTILE,
        (run) => run("select pg_prewarm('public.orders') from generate_series(1, 3)"),
      );
      const databases = [await databaseOid(primary)];
      const unthrottled = { clock, random: seededRandom(1), signal, maxRate: () => 0, isReplayBehind: () => false };

      const hotSet = await scanHotSet(instance, { databases, availableBytes: Infinity, signal });
      const { found } = await loadHotSet(instance, hotSet, unthrottled);

      // `found` counts the listed pages that were already cached, as they are on the same server.
      assert(found > 0);
    },
  },
  {
    name: "reading the catalogs for a major upgrade",
    file: "pg/upgrade/catalog.ts",
    run: async ({ instance }) => {
      const { relations } = await readInventory(instance.connections);
      const outdatedExtensions = await noteOutdatedExtensions(instance.connections, HOSTILE);

      assertStringIncludes(relations, "public.orders");
      // The earlier steps have installed each extension in its current version.
      assertEquals(outdatedExtensions, []);
    },
  },
  {
    name: "checking the owners before pg_upgrade",
    file: "pg/upgrade/owners.ts",
    run: (primary) =>
      whileStopped(primary, async () => {
        const stopped = { binaries: PROGRAMS, dataDir: primary.dataDir, settings: [], signal };

        await assertRejects(() => checkOwners(stopped, []), Error, `"${HOSTILE}" owns function public.`);
      }),
  },
  {
    name: "analyzing all tables after a major upgrade",
    file: "pg/upgrade/statistics.ts",
    run: async ({ instance }) => {
      await analyzeAllDatabases(instance.data, { isFirstTry: true, signal });
      await analyzePartitionedTables(instance.connections, HOSTILE, PROGRAMS.major, signal);
    },
  },
  {
    name: "inspecting a running server before its adoption",
    file: "server/adopt/member/preflight.ts",
    run: async ({ instance, port }) => {
      const login = { host: instance.data.socketDir, port: `${port}`, user: "postgres" };

      const findings = await inspectServer(new ForeignServer(PROGRAMS.dir, login));

      // The findings name the unlogged tables.
      assertStringIncludes(JSON.stringify(findings), "carts");
    },
  },
  {
    name: "warning of a writable schema public in a stopped database",
    file: "pg/instance/adopted_database.ts",
    run: (primary) =>
      whileStopped(primary, async () => {
        await new AdoptedDatabase(primary.instance.data, primary.instance.files).warnOfWritablePublic();

        assert(primary.log.some((line) => line.includes("public_schema_writable") && line.includes(HOSTILE)));
      }),
  },
  {
    name: "logging in to a restored backup",
    file: "pg/backup/postgres/replay.ts",
    run: (primary) =>
      whileStopped(primary, async () => {
        await using server = await startTemporaryServer(asRestored(primary), {});
        await server.untilReady();

        const session = await server.connect("postgres", HOSTILE);

        await session.end();
        await server.stop();
      }),
  },
  {
    name: "finding a dropped table in a restored backup",
    file: "server/backup/restore/restored_catalog.ts",
    run: async (primary) => {
      const oids = [await selectOid(primary, "select 'public.orders'::regclass::oid")];
      // Only the OIDs matter here, and not when the table was dropped.
      const drop = { lsn: 0, atMs: 0, databaseOid: await databaseOid(primary), oids };
      const restored = { destination: asRestored(primary), superuser: "postgres" };

      await whileStopped(primary, async () => {
        const found = await findDroppedTable(restored, drop, { schema: null, name: "orders" }, null);

        assertEquals(found?.table.sql, "public.orders");
      });
    },
  },
];

const { name, ignore } = needing("pgraft's sessions in a hostile database run none of its owner's code", "psql");

Deno.test(name, { ignore }, (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await createHostileDatabase(primary);
    // Adds defaults such as a statement_timeout of 1 ms, and a login trigger where PostgreSQL has those.
    await obstructLogins(primary);
    // One job warns of this privilege.
    await primary.instance.connections.session(
      { timeoutMs: LIMIT_MS, database: HOSTILE },
      (run) => run("grant create on schema public to public"),
    );

    for (const job of JOBS) {
      await t.step(`${job.name} (${job.file})`, async () => {
        await job.run(primary);

        assertEquals(await takeSprungTraps(primary), []);
      });
    }
  }));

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

function dropOfExtension(name: string): Drop {
  return { kind: "extension", name, database: HOSTILE, terminate_sessions: false };
}

/** Creates a watch with only the parts of a node that it uses. */
function createExtensionWatch({ instance }: TestInstance): ExtensionWatch {
  const ha = { node: { clock, signal }, servingInstance: () => instance };
  return new ExtensionWatch(ha as unknown as Ha);
}

/** Runs a single round of the check, which otherwise repeats until its signal is aborted. */
async function runOneRound(check: DatabaseCheck): Promise<void> {
  const round = new AbortController();
  const running = check.run(clock, round.signal);
  round.abort();
  await running;
}
