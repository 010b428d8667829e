import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { commandWord, listNames, present } from "../../../base/mod.ts";
import { findTableDrops } from "../../../pg/archive/mod.ts";
import { requireLsn } from "../../../pg/instance/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  flagsOfNode,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  startWithNodeFlags,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { PATIENT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";

const ODD = `"Odd ""Schema"""."Größe.*'\\ x"`;
const SHOP = `
create table customers (id int primary key);
insert into customers values (1), (2);
create table orders (
  id serial primary key, number int generated always as identity, customer int references customers,
  parent int references orders, note text not null default 'none' check (note <> ''));
create index by_note on orders (note);
insert into orders (customer) values (1), (2), (2);
create role clerk; create role stranger;
alter table orders owner to app;
grant select, update (note) on orders to clerk;
create view open_orders as select * from orders;
create table items (order_id int references orders);
create schema "Odd ""Schema""";
create table ${ODD} (id int primary key, day int) partition by range (id);
create table low partition of ${ODD} for values from (0) to (10);
create table high partition of ${ODD} for values from (10) to (99);
insert into ${ODD} select generate_series(1, 20);
create unlogged table fleeting ();
create type mood as enum ('fine');
create table diary (mood mood);
create schema attic; create table attic.orders (id int primary key);
alter default privileges grant select on tables to stranger`;

/** All that the catalog says of a table, and its rows. */
function describeSql(table: string): string {
  return `select concat_ws(' | ', relowner::regrole, relacl,
    (select string_agg(conname || pg_get_constraintdef(oid), ',' order by conname) from pg_constraint where conrelid = c.oid),
    (select string_agg(pg_get_indexdef(indexrelid), ',' order by indexrelid::regclass::text) from pg_index where indrelid = c.oid),
    (select string_agg(pg_get_expr(adbin, adrelid), ',' order by adnum) from pg_attrdef where adrelid = c.oid),
    (select string_agg(concat(attname, attacl, attidentity), ',' order by attnum) from pg_attribute where attrelid = c.oid),
    (select string_agg(t::text, ',' order by id) from ${table} as t)) from pg_class as c where oid = '${table}'::regclass`;
}

async function inShop(cluster: PgCluster, ...statements: string[]): Promise<string> {
  using session = await (await cluster.settled()).primary.connect("shop");
  let value = "";
  for (const statement of statements) value = (await session.query(statement, BACKUP_WAIT_MS)).rows[0]?.[0] ?? "";
  return value;
}

async function standbyOf(cluster: PgCluster): Promise<PgNode> {
  const { primary } = await cluster.settled();
  return present(cluster.nodes.find((node) => node !== primary), "a standby");
}

async function rescue(cluster: PgCluster, words: string, code = 0): Promise<string> {
  await untilRestorable(cluster);
  return await runWithNodeFlags(flagsOfNode(await standbyOf(cluster)), `pgraft ctl rescue ${words}`, code);
}

async function findsDropsInWal(cluster: PgCluster): Promise<void> {
  const names = [1, 3, 4, 8, 11, 12, 13, 23, 24, 35, 62, 63].map((length) =>
    "é".repeat(length >> 1) + "x".repeat(length & 1)
  );
  const startLsn = requireLsn(await inShop(cluster, "select pg_switch_wal()", "select pg_current_wal_lsn()"));
  for (const name of names) {
    await inShop(
      cluster,
      `create table ${name} (a text primary key)`,
      `truncate ${name}`,
      `vacuum full ${name}`,
      `drop table ${name}`,
    );
    await inShop(cluster, `create temp table ${name} (a text)`, `drop table ${name}`);
  }
  const { primary } = await cluster.settled();
  const [file = "", end, major] = (await inShop(
    cluster,
    "select concat_ws(' ', pg_walfile_name(lsn), lsn, current_setting('server_version_num')::int / 10000) from pg_current_wal_flush_lsn() as lsn",
  )).split(" ");
  const bytes = await Deno.readFile(join(primary.dataDir, "pg_wal", file));
  const firstLsn = startLsn - startLsn % bytes.length;
  // With a page for a segment, many commits end in a later segment than they begin in.
  for (const segmentBytes of [bytes.length, 8192]) {
    const wal = {
      segmentBytes,
      stretches: [{ startLsn: firstLsn, endLsn: requireLsn(end), atMs: 0 }],
      readSegment: (segment: number) => Promise.resolve(bytes.subarray(segment * segmentBytes - firstLsn)),
    };
    for (const name of [...names, "never"]) {
      const drops = await Array.fromAsync(findTableDrops(wal, Number(major), name, () => {}));
      assertEquals(drops.length, name === "never" ? 0 : 1, name);
    }
  }
}

async function bringsADroppedTableBack(cluster: PgCluster): Promise<void> {
  await inShop(cluster, "insert into orders (customer, note) values (1, E'last\\n\\\\.')");
  const before = await inShop(cluster, describeSql("orders"));
  await inShop(cluster, "drop table orders cascade");
  await untilRestorable(cluster);
  const said = await runWithNodeFlags(flagsOfNode(await standbyOf(cluster)), docBlock("docs/backup.md#rescue-table"));
  assertMatch(
    said,
    /back in shop as public.orders\n.*items_order_id_fkey on table public.items\n.*view public.open_orders\n$/,
  );
  assertEquals(await inShop(cluster, describeSql("orders")), before);
  assertEquals(await inShop(cluster, "insert into orders default values returning id > 4 and number > 4"), "t");
}

async function bringsItBackBesideItself(cluster: PgCluster): Promise<void> {
  const lsn = await inShop(cluster, "select pg_current_wal_insert_lsn()");
  await inShop(cluster, "delete from orders where customer = 2; delete from customers where id = 2");
  const before = await inShop(cluster, describeSql("orders"));
  await untilRestorable(cluster);
  const said = await runWithNodeFlags(
    flagsOfNode((await cluster.settled()).primary),
    `pgraft ctl rescue --table public.orders --into shop --time ${lsn}`,
  );
  assertMatch(
    said,
    /as public.orders_rescued\n[^]*foreign key is missing: .*violates.*\n +alter table public.orders_rescued add/,
  );
  assertEquals(
    await inShop(cluster, "insert into orders_rescued default values", "select count(*) from orders_rescued"),
    "6",
  );
  assertMatch(await inShop(cluster, describeSql("orders_rescued")), /REFERENCES orders_rescued.*orders_id_seq_rescued/);
  assertEquals(await inShop(cluster, describeSql("orders")), before);
}

async function bringsPartitionsBack(cluster: PgCluster): Promise<void> {
  assertMatch(await rescue(cluster, "--table low --into shop --time latest"), /low_rescued[^]*was a partition of/);
  assertEquals(await inShop(cluster, "select count(*) from low_rescued"), "9");
  await inShop(cluster, `drop schema "Odd ""Schema""" cascade; create table high ()`);
  assertMatch(
    await rescue(cluster, `--before-drop ${commandWord(ODD)} --into shop`),
    /high_rescued[^]*schema .* made again/,
  );
  assertEquals(await inShop(cluster, `select count(*) || ' ' || count(distinct tableoid) from ${ODD}`), "20 2");
}

async function changesNothingIfItFails(cluster: PgCluster): Promise<void> {
  await inShop(cluster, "drop table diary; drop type mood");
  for (
    const [words, said] of [
      ["--table diary --into shop", /Nothing was restored.*type "public.mood" does not exist/],
      ["--table diary --into shpo", /database "shpo" does not exist/],
      ["--table never --into shop", /no commit that dropped never in shop/],
      ["--table fleeting --into shop --time latest", /is unlogged/],
      ["--time latest --dir /nowhere", /can't write to \/nowhere/],
    ] as const
  ) assertMatch(await rescue(cluster, words, 1), said);
  assertEquals(await inShop(cluster, "select to_regclass('diary')"), "");
}

async function rollsBackWhenInterrupted(cluster: PgCluster): Promise<void> {
  await inShop(
    cluster,
    "create table slow (id int check (pg_advisory_xact_lock(id)::text = ''))",
    "insert into slow values (1)",
    "drop table slow",
  );
  await untilRestorable(cluster);
  using holder = await (await cluster.settled()).primary.connect("shop");
  await holder.query("select pg_advisory_lock(1)");
  await using process = startWithNodeFlags(
    flagsOfNode(await standbyOf(cluster)),
    "pgraft ctl rescue --table slow --into shop",
  );
  const untilLoads = (count: string, filter: string): Promise<unknown> =>
    until(
      async () =>
        await onPrimary(
          cluster,
          `select count(*) from pg_stat_activity where application_name = 'pgraft rescue' and ${filter}`,
        ) === count,
      { what: `${count} loads run`, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 500 },
    );
  await untilLoads("1", "wait_event = 'advisory'");
  process.signal("SIGINT");
  await process.ended;
  await untilLoads("0", "true");
  assertEquals(await inShop(cluster, "select to_regclass('slow')"), "");
}

async function worksWithoutItsNode(cluster: PgCluster): Promise<void> {
  const flags = [...flagsOfNode(cluster.node(1)), `--api-socket=${cluster.node(1).agent.directory}/none.sock`];
  assertMatch(await runWithNodeFlags(flags, "pgraft ctl rescue --time latest --dry-run"), /can be restored here/);
  assertMatch(
    await runWithNodeFlags(flags, "pgraft ctl rescue --table slow --into shop", 1),
    /No node could be reached/,
  );
}

async function opensOneDatabaseBeforeADrop(cluster: PgCluster, dir: string): Promise<void> {
  const count = await inShop(cluster, "select count(*) from orders");
  await inShop(cluster, "update customers set id = id", "drop table orders", "drop table attic.orders");
  {
    using session = await (await cluster.settled()).primary.connect("other");
    await session.query("update big set id = 0 where id % 20000 = 0; create table orders (id int)");
    await session.query("drop table orders");
  }
  await untilRestorable(cluster);
  const line = `pgraft ctl rescue --before-drop public.orders --database shop --dir ${dir}`;
  await withPreview(await standbyOf(cluster), line, async (session, socketDir) => {
    const place = { socket: join(socketDir, ".s.PGSQL.3") };
    using shop = await connectPostgres({ place, database: "shop" });
    assertEquals((await shop.query("select count(*) from orders")).rows, [[count]]);
    await assertRejects(() => connectPostgres({ place, database: "other" }), Error, "does not exist");
    const copy = (await session.query("show data_directory")).rows[0]?.[0];
    const oid = await onPrimary(cluster, "select oid from pg_database where datname = 'other'");
    assert(copy?.startsWith(dir), String(copy));
    const folder = join(String(copy), "base", oid);
    const files = await Promise.all((await listNames(folder)).map((name) => Deno.stat(join(folder, name))));
    const big = present(files.toSorted((a, b) => b.size - a.size)[0], "a file");
    assert((big.blocks ?? Infinity) * 512 < big.size / 4, JSON.stringify(big));
  });
  assertEquals(await listNames(dir), []);
}

Deno.test("ctl rescue", async (t) => {
  await using target = await makeTestTarget();
  const [scratch, dir] = [join(target.root, "scratch"), join(target.root, "dir")];
  for (const path of [scratch, dir]) await Deno.mkdir(path);
  await giveToNodes(target.root);
  const flags = { ...PATIENT_FLAGS, ...target.flags, "backup-test-interval": "0", "backup-scratch-dir": scratch };
  await withPgCluster({ size: 2, witness: true, flags }, async (cluster) => {
    await onPrimary(cluster, "create database shop", "create database other");
    {
      using session = await (await cluster.settled()).primary.connect("other");
      await session.query("create table big as select generate_series(1, 100000) as id");
      // Otherwise the first read would put each page into the WAL.
      await session.query("vacuum freeze big");
    }
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");
    await inShop(cluster, SHOP);
    await runSteps(t, cluster, [
      ["finds each drop in the WAL, and nothing else", findsDropsInWal],
      ["brings a dropped table back from a standby, as it was", bringsADroppedTableBack],
      ["brings it back under a new name, without a foreign key that no longer holds", bringsItBackBesideItself],
      ["brings back a partition, and a partitioned table with an odd name", bringsPartitionsBack],
      ["changes nothing if it fails, and says why", changesNothingIfItFails],
      ["rolls the load back when it is interrupted", rollsBackWhenInterrupted],
      ["needs its node only to load a table", worksWithoutItsNode],
      ["opens one database before a drop, on another disk", (cluster) => opensOneDatabaseBeforeADrop(cluster, dir)],
    ]);
    assertEquals(await listNames(scratch), []);
  });
});
