/**
 * Tests cache warming with real servers.
 *
 * - A scan lists the primary's frequently used blocks, the "hot set".
 * - A pass loads them into a standby's shared buffers with pg_prewarm. It pauses while the standby's replay is behind.
 * - A pass counts the blocks that are `hot`, that it `found` cached, and that it `loaded`. `provenShare()` is found /
 *   hot.
 * - A sample is a pass over about 1000 evenly spread blocks.
 *
 * The steps of a test share its servers, and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual, assertRejects } from "@std/assert";
import { join } from "node:path";
import { pathExists, present, seededRandom, systemClock } from "../../base/mod.ts";
import type { DedicatedConnection } from "../../pg/instance/mod.ts";
import { changeCatalog } from "../../server/catalog/changes.ts";
import { hasMoved, type HotSet, type PassCounts, provenShare } from "../../server/warming/hot_set.ts";
import { loadHotSet, type LoadOptions, sampleHotSet } from "../../server/warming/loader.ts";
import { scanHotSet } from "../../server/warming/scan.ts";
import {
  hasReplayedAll,
  type InstanceKit,
  LIMIT_MS,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { createSkippingClock } from "../kits/server/store/skipping_clock.ts";

const { signal } = new AbortController();
const LIMIT = { timeoutMs: LIMIT_MS };
/** The size of every table that `startServers()` creates. */
const TABLE_BLOCKS = 1000;
/** A pass at full speed, which replay never holds up. */
const UNLIMITED: LoadOptions = {
  clock: systemClock(),
  random: seededRandom(1),
  signal,
  maxRate: () => 0, // No limit.
  isReplayBehind: () => false,
};

interface Servers {
  readonly primary: TestInstance;
  readonly standby: TestInstance;
}

Deno.test("warming a cold standby", (t) =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot", "scattered", "read_once"]);
    // A block is hot from its second use on. makeHot() reads each block of a table three times by default.
    await makeHot(servers, "hot");
    await makeHot(servers, "read_once", { uses: 1 });
    // Use every tenth block three times.
    await run(
      servers.primary,
      `select count(pg_prewarm('public.scattered', 'buffer', 'main', block, block))
       from generate_series(0, ${TABLE_BLOCKS - 1}, 10) as block, generate_series(1, 3)`,
    );
    const hotSet = await scanPrimary(servers);

    const firstPass = await loadOnStandby(servers, hotSet);

    await t.step("the first pass loads the hot blocks, and no others", async () => {
      assertEquals(await bufferedBlocks(servers, "hot"), TABLE_BLOCKS);
      assertEquals(await bufferedBlocks(servers, "scattered"), TABLE_BLOCKS / 10);
      assertEquals(await bufferedBlocks(servers, "read_once"), 0);
    });

    await t.step("the first pass counts them as loaded, not as found", () => {
      // The hot set also has some blocks of the system catalogs, which may be cached.
      assertGreaterOrEqual(firstPass.loaded, TABLE_BLOCKS + TABLE_BLOCKS / 10);
      assert(provenShare(firstPass) < 0.2, JSON.stringify(firstPass));
    });

    await t.step("the second pass finds everything cached", async () => {
      const secondPass = await loadOnStandby(servers, hotSet);

      assertEquals(secondPass.loaded, 0);
      assertEquals(provenShare(secondPass), 1);
    });

    await t.step("the scan has left no helper function on the primary", async () => {
      // The scan reads the list of buffers through a function of this name.
      assertEquals(await servers.primary.instance.query("select from pg_proc where proname = 'buffers'"), []);
    });
  }));

Deno.test("a sample on a standby that has loaded three hot tables", (t) =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["a", "b", "c", "d"]);
    for (const table of ["a", "b", "c"]) await makeHot(servers, table);
    const hotSet = await scanPrimary(servers);
    await loadOnStandby(servers, hotSet);

    await t.step("finds the same hot set cached", async () => {
      const sample = await sampleHotSet(servers.standby.instance, hotSet, UNLIMITED);

      // hasMoved() is true if a sample had to load more than a tenth of its blocks.
      assertEquals(hasMoved(sample), false);
      assertGreater(provenShare(sample), 0.99);
    });

    await t.step("notices that a fourth table has become hot", async () => {
      await makeHot(servers, "d");
      const newHotSet = await scanPrimary(servers);

      const sample = await sampleHotSet(servers.standby.instance, newHotSet, UNLIMITED);

      assertEquals(hasMoved(sample), true);
      // Three of the four tables are cached. A sample of 1000 is exact to about three percentage points.
      assert(Math.abs(provenShare(sample) - 3 / 4) < 0.03, JSON.stringify(sample));
    });

    await t.step("has loaded only the sampled quarter of that table", async () => {
      // To sample about 1000 of 4000 blocks, it takes every fourth.
      assertEquals(await bufferedBlocks(servers, "d"), TABLE_BLOCKS / 4);
    });
  }));

Deno.test("a standby whose buffers cannot hold the hot set", (t) =>
  withInstances(async (kit) => {
    // 20 MB are 2560 buffers, of which a pass leaves 1024 spare. The other 1536 hold about half of the 3000 hot blocks.
    const servers = await startServers(kit, ["tepid", "warm", "hottest"], { standbyBuffers: "20MB" });
    await makeHot(servers, "tepid", { uses: 2 });
    await makeHot(servers, "warm", { uses: 3 });
    await makeHot(servers, "hottest", { uses: 5 });
    const hotSet = await scanPrimary(servers);

    await loadOnStandby(servers, hotSet);
    const secondPass = await loadOnStandby(servers, hotSet);

    await t.step("reports that it holds only about half", () => {
      const share = provenShare(secondPass);

      assert(share > 0.4 && share < 0.7, String(share));
    });

    await t.step("prefers the hottest blocks", async () => {
      assertEquals(await bufferedBlocks(servers, "hottest"), TABLE_BLOCKS);
      assertEquals(await bufferedBlocks(servers, "tepid"), 0);
    });
  }));

Deno.test("a pass does not count blocks that do not exist on the standby as missing", (t) =>
  withInstances(async (kit) => {
    const tables = ["dropped", "truncated", "rewritten", "shrunk", "unlogged", "kept"];
    const servers = await startServers(kit, tables);
    for (const table of tables) await makeHot(servers, table);
    const hotSet = await scanPrimary(servers);

    await t.step("those of unlogged tables, and of tables that have changed since the scan", async () => {
      await run(
        servers.primary,
        "drop table public.dropped",
        "truncate public.truncated",
        "vacuum full public.rewritten",
        "delete from public.shrunk where id > 100",
        "vacuum public.shrunk",
        "select pg_switch_wal()",
      );

      await loadOnStandby(servers, hotSet);
      const secondPass = await loadOnStandby(servers, hotSet);

      assertEquals(provenShare(secondPass), 1);
      assertEquals(await bufferedBlocks(servers, "kept"), TABLE_BLOCKS);
    });

    await t.step("those of a dropped database", async () => {
      await servers.primary.instance.query("drop database shop", [], LIMIT);

      const pass = await loadOnStandby(servers, hotSet);

      assertEquals(pass.hot, 0);
    });
  }));

Deno.test("a pass skips a locked table, which counts as missing", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["locked", "free"]);
    await makeHot(servers, "locked");
    await makeHot(servers, "free");
    const hotSet = await scanPrimary(servers);
    const locker = await servers.primary.instance.open({ ...LIMIT, database: "shop" });
    kit.defer(() => locker.end());
    // The switch flushes the lock's WAL record, so that the standby takes the lock too.
    await locker.run("begin; lock table public.locked; select pg_switch_wal()", [], LIMIT_MS);

    await loadOnStandby(servers, hotSet);
    const { hot, found } = await loadOnStandby(servers, hotSet);

    // After the first pass, only the locked table's blocks are not found.
    assertEquals(hot - found, TABLE_BLOCKS);
    assertEquals(await bufferedBlocks(servers, "locked"), 0);
    assertEquals(await bufferedBlocks(servers, "free"), TABLE_BLOCKS);
  }));

/** Starts a pass, and holds it halfway through the table "hot" by claiming that replay is behind. */
async function startHeldPass(servers: Servers): Promise<{ resume(): Promise<PassCounts> }> {
  const hotSet = await scanPrimary(servers);
  let stage: "before" | "held" | "after" = "before";
  const pass = loadOnStandby(servers, hotSet, {
    onProgress: ({ loaded }) => {
      if (stage === "before" && loaded > TABLE_BLOCKS / 2) stage = "held";
    },
    isReplayBehind: () => stage === "held",
  });
  // The pass may fail while it is held. resume() reports that.
  pass.catch(() => {});
  await waitUntil("the pass is held", () => stage === "held");
  assertGreater(TABLE_BLOCKS, await bufferedBlocks(servers, "hot"));
  return {
    resume: () => {
      stage = "after";
      return pass;
    },
  };
}

Deno.test("a pass that waits for replay", (t) =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);
    const { primary, standby } = servers;

    const pass = await startHeldPass(servers);

    await t.step("holds no lock", async () => {
      const locks = await standby.instance.query(
        "select from pg_locks where relation is not null and pid <> pg_backend_pid()",
      );

      assertEquals(locks, []);
    });

    await t.step("does not keep the standby from replaying a copy, rename or drop of its database", async () => {
      await primary.instance.query("create database copy template shop", [], LIMIT);
      await primary.instance.query("alter database shop rename to former");
      await primary.instance.query("drop database former", [], LIMIT);

      await waitForReplay(servers);
    });

    await t.step("fails once its database is gone", async () => {
      await assertRejects(() => pass.resume());
    });
  }));

/** As the database's owner, replaces the schema public, and plants a function that creates the file "trapped". */
async function plantFalsePrewarm(primary: TestInstance, oid: unknown): Promise<void> {
  await run(
    primary,
    "set role shopkeeper",
    "drop schema public cascade",
    "create schema public",
    `create function public.pg_prewarm(regclass, text, text, bigint, bigint) returns bigint
     language plpgsql as $$ begin copy (select) to program 'touch trapped'; return 0; end $$`,
    // If the real function's OID has become free, take it. The owner would need hours to wrap the counter around.
    "reset role",
    `update pg_proc set oid = ${oid}
     where pronamespace = 'public'::regnamespace and not exists (select from pg_proc where oid = ${oid})`,
  );
}

Deno.test("an owner who drops public during a pass cannot have a function run under the OID of pg_prewarm", () =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);
    const oid = await run(servers.primary, "select oid from pg_proc where proname = 'pg_prewarm'");
    // Before PostgreSQL 15, the schema belongs to the superuser.
    await run(servers.primary, "alter schema public owner to shopkeeper", "alter table public.hot set schema tests");
    const pass = await startHeldPass(servers);

    await plantFalsePrewarm(servers.primary, oid);
    await waitForReplay(servers);
    const { hot, found, loaded } = await pass.resume();

    assertEquals(await pathExists(join(servers.standby.dataDir, "trapped")), false);
    // The pass has still visited every block.
    assertEquals(found + loaded, hot);
    assertEquals(await bufferedBlocks(servers, "hot"), TABLE_BLOCKS);
  }));

const UNTRUSTED_INSTALLATIONS = {
  "outside pg_catalog": "alter extension pg_prewarm set schema public",
  "that no superuser owns": "update pg_extension set extowner = 'shopkeeper'::regrole where extname = 'pg_prewarm'",
};

for (const [what, statement] of Object.entries(UNTRUSTED_INSTALLATIONS)) {
  Deno.test(`a pg_prewarm ${what}`, (t) =>
    withInstances(async (kit) => {
      const servers = await startWithHotTable(kit);
      const hotSet = await scanPrimary(servers);
      await run(servers.primary, statement);

      await t.step("is not used", async () => {
        await assertRejects(() => loadOnStandby(servers, hotSet), Error, "pg_prewarm");

        assertEquals(await bufferedBlocks(servers, "hot"), 0);
      });

      await t.step("is repaired by adding the extension again", async () => {
        await addPrewarm(servers.primary);

        await loadOnStandby(servers, hotSet);

        assertEquals(await bufferedBlocks(servers, "hot"), TABLE_BLOCKS);
      });
    }));
}

// A pass polls replay at most 1200 times in all. The skipping clock leaves out the pauses between the polls.
Deno.test("a pass is abandoned if replay stays behind", () =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);
    const hotSet = await scanPrimary(servers);
    const options = { clock: createSkippingClock(), isReplayBehind: () => true };

    await assertRejects(() => loadOnStandby(servers, hotSet, options), Error, "Replay");

    assertEquals(await bufferedBlocks(servers, "hot"), 0);
  }));

Deno.test("a pass is also abandoned if replay catches up only for moments", () =>
  withInstances(async (kit) => {
    const tables = ["a", "b", "c"];
    const servers = await startServers(kit, tables);
    for (const table of tables) await makeHot(servers, table);
    const hotSet = await scanPrimary(servers);
    // No single wait reaches the limit of 1200 polls, but their sum does.
    const pollsPerWait = 600;
    let polls = 0;
    const isReplayBehind = (): boolean => {
      polls += 1;
      return polls % pollsPerWait !== 0;
    };

    await assertRejects(
      () => loadOnStandby(servers, hotSet, { clock: createSkippingClock(), isReplayBehind }),
      Error,
      "Replay",
    );
  }));

Deno.test("an aborted pass closes its session", () =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);
    const hotSet = await scanPrimary(servers);
    const controller = new AbortController();
    const options = { signal: controller.signal, onProgress: () => controller.abort() };

    await assertRejects(() => loadOnStandby(servers, hotSet, options));

    await waitUntil("the session has ended", async () => {
      return (await servers.standby.instance.query("select from pg_stat_activity where datname = 'shop'")).length === 0;
    });
  }));

/** Leaves clients at most one free slot. */
async function fillConnections(kit: InstanceKit, { instance }: TestInstance): Promise<void> {
  const [limit] = await instance.query<{ free: number }>(
    `select (current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
       - count(*))::int as free from pg_stat_activity where backend_type = 'client backend'`,
  );
  const clients: DedicatedConnection[] = [];
  kit.defer(() => Promise.all(clients.map((client) => client.end())));
  while (clients.length < present(limit, "a row").free - 1) clients.push(await instance.open(LIMIT));
}

Deno.test("a waiting pass releases its connection when clients need it", () =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);
    const hotSet = await scanPrimary(servers);
    let isWaiting = false;
    const isReplayBehind = (): boolean => {
      isWaiting = true;
      return true;
    };
    const passFails = assertRejects(() => loadOnStandby(servers, hotSet, { isReplayBehind }), Error, "max_connections");
    await waitUntil("the pass waits for replay", () => isWaiting);

    await fillConnections(kit, servers.standby);

    await passFails;
  }));

Deno.test("warming does not begin when resources are short", (t) =>
  withInstances(async (kit) => {
    const servers = await startWithHotTable(kit);

    await t.step("a scan is refused with only 1 MB of free memory", async () => {
      await assertRejects(() => scanPrimary(servers, { availableBytes: 1024 * 1024 }), Error, "memory");
    });

    await t.step("a pass is refused if it would take the last connection slot", async () => {
      const hotSet = await scanPrimary(servers);
      await fillConnections(kit, servers.standby);

      await assertRejects(() => loadOnStandby(servers, hotSet), Error, "max_connections");

      assertEquals(await bufferedBlocks(servers, "hot"), 0);
    });
  }));

/** The tables are written before a restart, so they are hot only if a test reads them. The standby starts cold. */
async function startServers(
  kit: InstanceKit,
  tables: readonly string[],
  { standbyBuffers = "64MB" } = {},
): Promise<Servers> {
  const primary = await kit.primary("a");
  await primary.instance.query("create role shopkeeper");
  await primary.instance.query("create database shop owner shopkeeper", [], LIMIT);
  await addPrewarm(primary);
  await run(primary, "create schema tests", "create extension pg_buffercache schema tests");
  await run(primary, ...tables.map(createTable));
  await primary.instance.stop("fast");
  await primary.instance.startAsPrimary(LIMIT);
  const standby = await kit.standby("b", primary, { parameters: new Map([["shared_buffers", standbyBuffers]]) });
  return { primary, standby };
}

/** Starts servers whose only table, "hot", is hot on the primary. */
async function startWithHotTable(kit: InstanceKit): Promise<Servers> {
  const servers = await startServers(kit, ["hot"]);
  await makeHot(servers, "hot");
  return servers;
}

/** Creates a table with one row in each block. The table "unlogged" is what its name says. */
function createTable(name: string): string {
  const kind = name === "unlogged" ? "unlogged table" : "table";
  return `create ${kind} public.${name} (id int, filler text) with (fillfactor = 10, autovacuum_enabled = off);
    insert into public.${name} select id, repeat('x', 1000) from generate_series(1, ${TABLE_BLOCKS}) as id`;
}

function addPrewarm({ instance }: TestInstance): Promise<null> {
  return changeCatalog(instance, { kind: "create_extension", name: "pg_prewarm", database: "shop" });
}

/** Reads a whole table `uses` times on the primary. More than one use makes it hot. */
function makeHot({ primary }: Servers, table: string, { uses = 3 } = {}): Promise<unknown> {
  return run(primary, `select count(pg_prewarm('public.${table}')) from generate_series(1, ${uses})`);
}

async function scanPrimary({ primary }: Servers, { availableBytes = Infinity } = {}): Promise<HotSet> {
  const oid = Number(await run(primary, "select oid from pg_database where datname = 'shop'"));
  return await scanHotSet(primary.instance, { databases: [oid], availableBytes, signal });
}

/** Runs one pass of `loadHotSet()`, once the standby has caught up. */
async function loadOnStandby(
  servers: Servers,
  hotSet: HotSet,
  options: Partial<LoadOptions> = {},
): Promise<PassCounts> {
  await waitForReplay(servers);
  return await loadHotSet(servers.standby.instance, hotSet, { ...UNLIMITED, ...options });
}

function waitForReplay({ primary, standby }: Servers): Promise<void> {
  return waitUntil("the standby has replayed everything", () => hasReplayedAll(standby, primary));
}

/** How many blocks of a table are in the standby's shared buffers. */
async function bufferedBlocks({ standby }: Servers, table: string): Promise<number> {
  return Number(
    await run(
      standby,
      `select count(*) from tests.pg_buffercache join pg_class using (relfilenode)
       where relname = '${table}' and relforknumber = 0`,
    ),
  );
}

/** Runs statements in the database shop, and returns the first value of the last. */
async function run({ instance }: TestInstance, ...statements: string[]): Promise<unknown> {
  return await instance.connections.session({ ...LIMIT, database: "shop" }, async (query) => {
    let rows: object[] = [];
    for (const statement of statements) rows = await query(statement);
    return Object.values(rows[0] ?? {})[0];
  });
}
