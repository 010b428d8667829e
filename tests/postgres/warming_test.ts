/**
 * Tests cache warming with real servers. A scan lists the primary's frequently used blocks, the "hot set". A pass loads
 * them into a standby's shared buffers with pg_prewarm. `provenShare()` is the part that a pass found already cached.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { nullIfMissing, present, Scope, seededRandom, systemClock } from "../../base/mod.ts";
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
const TABLE_BLOCKS = 1000;
const UNLIMITED: LoadOptions = {
  clock: systemClock(),
  random: seededRandom(1),
  signal,
  maxRate: () => 0,
  isReplayBehind: () => false,
};

interface Servers {
  readonly primary: TestInstance;
  readonly standby: TestInstance;
}

/** Runs statements in the database shop, and returns the first value of the last. */
async function run({ instance }: TestInstance, ...statements: string[]): Promise<unknown> {
  return await instance.connections.session({ ...LIMIT, database: "shop" }, async (query) => {
    let rows: object[] = [];
    for (const statement of statements) rows = await query(statement);
    return Object.values(rows[0] ?? {})[0];
  });
}

function addPrewarm({ instance }: TestInstance): Promise<null> {
  return changeCatalog(instance, { kind: "create_extension", name: "pg_prewarm", database: "shop" });
}

/** Creates a table with one row in each block. */
function createTable(name: string, kind = ""): string {
  return `create ${kind} table public.${name} (id int, filler text) with (fillfactor = 10, autovacuum_enabled = off);
    insert into public.${name} select id, repeat('x', 1000) from generate_series(1, ${TABLE_BLOCKS}) as id`;
}

/** The tables are written before a restart, so they are hot only if a test reads them. The standby starts cold. */
async function startServers(kit: InstanceKit, tables: readonly string[], standbyBuffers = "64MB"): Promise<Servers> {
  const primary = await kit.primary("a");
  await primary.instance.query("create role shopkeeper");
  await primary.instance.query("create database shop owner shopkeeper", [], LIMIT);
  await addPrewarm(primary);
  await run(primary, "create schema tests", "create extension pg_buffercache schema tests");
  await run(primary, ...tables.map((name) => createTable(name, name === "unlogged" ? name : "")));
  await primary.instance.stop("fast");
  await primary.instance.startAsPrimary(LIMIT);
  const standby = await kit.standby("b", primary, { parameters: new Map([["shared_buffers", standbyBuffers]]) });
  return { primary, standby };
}

/** Reads a whole table `uses` times on the primary. */
function makeHot({ primary }: Servers, table: string, uses = 3): Promise<unknown> {
  return run(primary, `select count(pg_prewarm('public.${table}')) from generate_series(1, ${uses})`);
}

async function scan({ primary }: Servers, availableBytes = Infinity): Promise<HotSet> {
  const oid = Number(await run(primary, "select oid from pg_database where datname = 'shop'"));
  return await scanHotSet(primary.instance, { databases: [oid], availableBytes, signal });
}

function replayed({ primary, standby }: Servers): Promise<void> {
  return waitUntil("the standby has replayed everything", () => hasReplayedAll(standby, primary));
}

async function load(servers: Servers, hotSet: HotSet, options: Partial<LoadOptions> = {}): Promise<PassCounts> {
  await replayed(servers);
  return await loadHotSet(servers.standby.instance, hotSet, { ...UNLIMITED, ...options });
}

async function bufferedBlocks({ standby }: Servers, table: string): Promise<number> {
  return Number(
    await run(
      standby,
      `select count(*) from tests.pg_buffercache join pg_class using (relfilenode)
       where relname = '${table}' and relforknumber = 0`,
    ),
  );
}

Deno.test("a standby loads the primary's hot blocks once, and no others", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot", "scattered", "read_once"]);
    await makeHot(servers, "hot");
    await makeHot(servers, "read_once", 1);
    await run(
      servers.primary,
      `select count(pg_prewarm('public.scattered', 'buffer', 'main', block, block))
       from generate_series(0, ${TABLE_BLOCKS - 1}, 10) as block, generate_series(1, 3)`,
    );
    const hotSet = await scan(servers);

    const first = await load(servers, hotSet);
    const buffered = await Promise.all(
      ["hot", "scattered", "read_once"].map((table) => bufferedBlocks(servers, table)),
    );
    assertEquals(buffered, [TABLE_BLOCKS, TABLE_BLOCKS / 10, 0]);
    // The first pass loads all of `hot` and a tenth of `scattered`. The second finds them cached.
    assert(first.loaded >= 1.1 * TABLE_BLOCKS && provenShare(first) < 0.2, JSON.stringify(first));
    const second = await load(servers, hotSet);
    assertEquals([second.loaded, provenShare(second)], [0, 1]);
    // The scan leaves no function behind.
    assertEquals(await servers.primary.instance.query("select from pg_proc where proname = 'buffers'"), []);
  }));

Deno.test("a sample estimates the share that a standby holds, and notices a hot set that has moved", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["a", "b", "c", "d"]);
    for (const table of ["a", "b", "c"]) await makeHot(servers, table);
    const firstHotSet = await scan(servers);
    await load(servers, firstHotSet);
    const stable = await sampleHotSet(servers.standby.instance, firstHotSet, UNLIMITED);
    assert(!hasMoved(stable) && provenShare(stable) > 0.99, JSON.stringify(stable));

    await makeHot(servers, "d");
    const moved = await sampleHotSet(servers.standby.instance, await scan(servers), UNLIMITED);
    // Three of four hot tables are cached, and the sample has loaded a quarter of the fourth.
    assert(hasMoved(moved) && Math.abs(provenShare(moved) - 0.75) < 0.03, JSON.stringify(moved));
    assertEquals(await bufferedBlocks(servers, "d"), TABLE_BLOCKS / 4);
  }));

Deno.test("a standby with smaller buffers keeps the hottest blocks, and reports its smaller share", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["tepid", "warm", "hottest"], "20MB");
    await makeHot(servers, "tepid", 2);
    await makeHot(servers, "warm", 3);
    await makeHot(servers, "hottest", 5);
    const hotSet = await scan(servers);

    await load(servers, hotSet);
    const share = provenShare(await load(servers, hotSet));
    assert(share > 0.4 && share < 0.7, String(share));
    assertEquals([await bufferedBlocks(servers, "hottest"), await bufferedBlocks(servers, "tepid")], [TABLE_BLOCKS, 0]);
  }));

Deno.test("blocks that no longer exist on the standby are neither loaded nor counted as missing", () =>
  withInstances(async (kit) => {
    const tables = ["dropped", "truncated", "rewritten", "shrunk", "unlogged", "kept"];
    const servers = await startServers(kit, tables);
    for (const table of tables) await makeHot(servers, table);
    const hotSet = await scan(servers);

    await run(
      servers.primary,
      "drop table public.dropped",
      "truncate public.truncated",
      "vacuum full public.rewritten",
      "delete from public.shrunk where id > 100",
      "vacuum public.shrunk",
      "select pg_switch_wal()",
    );

    await load(servers, hotSet);
    assertEquals(provenShare(await load(servers, hotSet)), 1);
    assertEquals(await bufferedBlocks(servers, "kept"), TABLE_BLOCKS);

    await servers.primary.instance.query("drop database shop", [], LIMIT);
    assertEquals((await load(servers, hotSet)).hot, 0);
  }));

Deno.test("a locked table is skipped, and counts as missing", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["locked", "free"]);
    await makeHot(servers, "locked");
    await makeHot(servers, "free");
    const hotSet = await scan(servers);
    const locker = await servers.primary.instance.open({ ...LIMIT, database: "shop" });
    kit.defer(() => locker.end());
    await locker.run("begin; lock table public.locked; select pg_switch_wal()", [], LIMIT_MS);

    await load(servers, hotSet);
    const { hot, found } = await load(servers, hotSet);
    assertEquals(hot - found, TABLE_BLOCKS);
    assertEquals([await bufferedBlocks(servers, "locked"), await bufferedBlocks(servers, "free")], [0, TABLE_BLOCKS]);
  }));

/** Starts a pass, and holds it between two batches of the table `hot` while `meanwhile` runs. */
async function loadAround(servers: Servers, meanwhile: () => Promise<unknown>): Promise<PassCounts> {
  const hotSet = await scan(servers);
  let stage: "before" | "held" | "after" = "before";
  const loading = load(servers, hotSet, {
    onProgress: ({ loaded }) => {
      if (stage === "before" && loaded > TABLE_BLOCKS / 2) stage = "held";
    },
    isReplayBehind: () => stage === "held",
  });
  await waitUntil("the pass is held", () => stage === "held");
  assert(await bufferedBlocks(servers, "hot") < TABLE_BLOCKS);
  await meanwhile();
  await replayed(servers);
  stage = "after";
  return await loading;
}

Deno.test("a pass that yields to replay holds no lock, and does not keep its database from being dropped", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    const locks = "select from pg_locks where relation is not null and pid <> pg_backend_pid()";

    let isDropped = false;
    await assertRejects(() =>
      loadAround(servers, async () => {
        assertEquals(await servers.standby.instance.query(locks), []);
        await servers.primary.instance.query("create database copy template shop", [], LIMIT);
        await servers.primary.instance.query("alter database shop rename to former");
        await servers.primary.instance.query("drop database former", [], LIMIT);
        await replayed(servers);
        isDropped = true;
      })
    );

    assert(isDropped);
  }));

Deno.test("an owner who drops public during a pass cannot have a function run under the OID of pg_prewarm", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    const oid = await run(servers.primary, "select oid from pg_proc where proname = 'pg_prewarm'");
    // Before PostgreSQL 15, the schema belongs to the superuser.
    await run(servers.primary, "alter schema public owner to shopkeeper", "alter table public.hot set schema tests");

    const counts = await loadAround(servers, () =>
      run(
        servers.primary,
        "set role shopkeeper",
        "drop schema public cascade",
        "create schema public",
        `create function public.pg_prewarm(regclass, text, text, bigint, bigint) returns bigint
         language plpgsql as $$ begin copy (select) to program 'touch trapped'; return 0; end $$`,
        // The owner would need hours to wrap the OID counter around.
        "reset role",
        `update pg_proc set oid = ${oid}
         where pronamespace = 'public'::regnamespace and not exists (select from pg_proc where oid = ${oid})`,
      ));

    assertEquals(await nullIfMissing(Deno.stat(join(servers.standby.dataDir, "trapped"))), null);
    assertEquals(counts.found + counts.loaded, counts.hot);
    assertEquals(await bufferedBlocks(servers, "hot"), TABLE_BLOCKS);
  }));

const UNTRUSTED_INSTALLATIONS = {
  "outside pg_catalog": "alter extension pg_prewarm set schema public",
  "that no superuser owns": "update pg_extension set extowner = 'shopkeeper'::regrole where extname = 'pg_prewarm'",
};

for (const [what, statement] of Object.entries(UNTRUSTED_INSTALLATIONS)) {
  Deno.test(`a pg_prewarm ${what} is not used until adding the extension again replaces it`, () =>
    withInstances(async (kit) => {
      const servers = await startServers(kit, ["hot"]);
      await makeHot(servers, "hot");
      const hotSet = await scan(servers);

      await run(servers.primary, statement);

      await assertRejects(() => load(servers, hotSet), Error, "pg_prewarm");
      assertEquals(await bufferedBlocks(servers, "hot"), 0);

      await addPrewarm(servers.primary);
      await load(servers, hotSet);

      assertEquals(await bufferedBlocks(servers, "hot"), TABLE_BLOCKS);
    }));
}

Deno.test("a pass is abandoned if replay stays behind", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    const hotSet = await scan(servers);
    const options = { clock: createSkippingClock(), isReplayBehind: () => true };

    await assertRejects(() => load(servers, hotSet, options), Error, "Replay");
    assertEquals(await bufferedBlocks(servers, "hot"), 0);
  }));

Deno.test("a pass is also abandoned if replay catches up only for moments", () =>
  withInstances(async (kit) => {
    const tables = ["a", "b", "c"];
    const servers = await startServers(kit, tables);
    for (const table of tables) await makeHot(servers, table);
    const hotSet = await scan(servers);
    const pollsPerLag = 600;
    let polls = 0;
    const options = { clock: createSkippingClock(), isReplayBehind: () => ++polls % pollsPerLag !== 0 };

    await assertRejects(() => load(servers, hotSet, options), Error, "Replay");
  }));

Deno.test("an aborted pass closes its session", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    await using scope = new Scope();
    const hotSet = await scan(servers);

    await assertRejects(() => load(servers, hotSet, { signal: scope.signal, onProgress: () => scope.abort() }));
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

Deno.test("a pass releases its connection when clients need it", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    let isHeld = false;
    const loading = load(servers, await scan(servers), { isReplayBehind: () => isHeld = true });
    const rejection = assertRejects(() => loading, Error, "max_connections");
    await waitUntil("the pass is held", () => isHeld);

    await fillConnections(kit, servers.standby);
    await rejection;
  }));

Deno.test("nothing is scanned or loaded when memory or connections are short", () =>
  withInstances(async (kit) => {
    const servers = await startServers(kit, ["hot"]);
    await makeHot(servers, "hot");
    await assertRejects(() => scan(servers, 1024 * 1024), Error, "memory");

    const hotSet = await scan(servers);
    await fillConnections(kit, servers.standby);
    await assertRejects(() => load(servers, hotSet), Error, "max_connections");
    assertEquals(await bufferedBlocks(servers, "hot"), 0);
  }));
