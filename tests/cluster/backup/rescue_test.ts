/**
 * Tests `ctl backup restore`, which opens a read-only copy of a past state beside a running cluster.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { listNames, present, quoteShellWord } from "../../../base/mod.ts";
import { findTableDrops } from "../../../pg/backup/archive/mod.ts";
import { requireLsn } from "../../../pg/instance/mod.ts";
import { chownToNodeUser } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { RESTORE } from "../../wording/patterns/restore.ts";

/** A table name that needs every kind of quoting. */
const ODD_TABLE = `"Odd ""Schema"""."Größe.*'\\ x"`;
const PREVIEW_SOCKET = ".s.PGSQL.3";
const SHOP = `
create table customers (id int primary key);
insert into customers values (1), (2);
create table orders (id serial primary key, customer int references customers);
insert into orders (customer) values (1), (2), (2);
create schema "Odd ""Schema""";
create table ${ODD_TABLE} (id int primary key, day int) partition by range (id);
create table low partition of ${ODD_TABLE} for values from (0) to (99);
insert into ${ODD_TABLE} select generate_series(1, 20);
create schema attic; create table attic.orders (id int primary key)`;

/** Runs the statements in the database `shop`, and returns the first value of the last one. */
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

async function rescue(cluster: PgCluster, args: string, code = 0): Promise<string> {
  await untilRestorable(cluster);
  return await runWithNodeFlags(flagsOfNode(await standbyOf(cluster)), `pgraft ctl backup restore ${args}`, code);
}

async function findsDropsInWal(cluster: PgCluster): Promise<void> {
  // Names of these lengths in bytes cover the alignments in a catalog row, up to the longest identifier.
  const names = [1, 3, 4, 8, 11, 12, 13, 23, 24, 35, 62, 63].map((length) =>
    "é".repeat(length >> 1) + "x".repeat(length & 1)
  );
  const startLsn = requireLsn(await inShop(cluster, "select pg_switch_wal()", "select pg_current_wal_lsn()"));

  // Only the drop of the permanent table counts. TRUNCATE, VACUUM FULL and a temporary table are decoys.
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

async function findsAnOddName(cluster: PgCluster): Promise<void> {
  await inShop(cluster, `drop schema "Odd ""Schema""" cascade`);
  await untilRestorable(cluster);

  const line = `pgraft ctl backup restore --before-drop ${quoteShellWord(ODD_TABLE)}`;
  await withPreview(await standbyOf(cluster), line, async (_session, socketDir) => {
    using shop = await connectPostgres({ address: { socket: join(socketDir, PREVIEW_SOCKET) }, database: "shop" });
    assertEquals((await shop.query(`select count(*) from ${ODD_TABLE}`)).rows, [["20"]]);
  });
}

async function explainsFailures(cluster: PgCluster): Promise<void> {
  for (
    const [args, expectedError] of [
      ["--time latest --database shpo", /Database shpo did not exist/],
      ["--before-drop never --database shop", /no commit that dropped never in shop/],
      ["--time latest --dir /nowhere", /cannot write to \/nowhere/],
    ] as const
  ) assertMatch(await rescue(cluster, args, 1), expectedError);
}

async function worksWithoutItsNode(cluster: PgCluster): Promise<void> {
  const flags = [...flagsOfNode(cluster.node(1)), `--api-socket=${cluster.node(1).agent.directory}/none.sock`];
  assertMatch(await runWithNodeFlags(flags, "pgraft ctl backup restore --time latest --dry-run"), RESTORE.possible);
}

async function opensOneDatabaseBeforeADrop(cluster: PgCluster, dir: string): Promise<void> {
  const count = await inShop(cluster, "select count(*) from orders");
  await inShop(cluster, "update customers set id = id", "drop table orders", "drop table attic.orders");
  // A later drop of a table with the same name in another database must be ignored.
  {
    using session = await (await cluster.settled()).primary.connect("other");
    await session.query("update big set id = 0 where id % 20000 = 0; create table orders (id int)");
    await session.query("drop table orders");
  }

  await untilRestorable(cluster);
  const line = `pgraft ctl backup restore --before-drop public.orders --database shop --dir ${dir}`;
  await withPreview(await standbyOf(cluster), line, async (session, socketDir) => {
    const address = { socket: join(socketDir, PREVIEW_SOCKET) };
    using shop = await connectPostgres({ address, database: "shop" });
    assertEquals((await shop.query("select count(*) from orders")).rows, [[count]]);
    await assertRejects(() => connectPostgres({ address, database: "other" }), Error, "does not exist");

    // The other database was not restored: its largest file is sparse. Blocks have 512 bytes.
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

Deno.test("ctl backup restore", async (t) => {
  await using repository = await createTestRepository();
  const [scratch, dir] = [join(repository.root, "scratch"), join(repository.root, "dir")];
  for (const path of [scratch, dir]) await Deno.mkdir(path);
  await chownToNodeUser(repository.root);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...repository.flags,
    "backup-test-interval": "0",
    "backup-scratch-dir": scratch,
  };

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
      ["finds each DROP TABLE in the WAL, and nothing else", findsDropsInWal],
      ["finds the drop of a partitioned table whose name needs quoting", findsAnOddName],
      ["explains an unknown database, an unknown table and an unwritable directory", explainsFailures],
      ["works when the node's API is unreachable", worksWithoutItsNode],
      [
        "restores a single database to just before a drop, in another directory",
        (cluster) => opensOneDatabaseBeforeADrop(cluster, dir),
      ],
    ]);
    assertEquals(await listNames(scratch), []);
  });
});
