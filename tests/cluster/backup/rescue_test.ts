/**
 * Tests `ctl backup restore`, which opens a preview: a read-only copy of a past state beside the running cluster. With
 * `--before-drop`, it searches the WAL for the commit that dropped a table, and stops just before it.
 *
 * The steps run in order on one cluster with the databases `shop` and `other`.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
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
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import type { WireConnection } from "../../kits/postgres/wire.ts";
import { step } from "../../kits/steps.ts";
import { RESTORE } from "../../wording/patterns/restore.ts";
import { EXIT_FAILURE, NO_SCHEDULED_VERIFY } from "./support.ts";

/** A table name that needs every kind of quoting. */
const ODD_TABLE = `"Odd ""Schema"""."Größe.*'\\ x"`;
const CREATE_SHOP_TABLES = `
create table customers (id int primary key);
insert into customers values (1), (2);
create table orders (id serial primary key, customer int references customers);
insert into orders (customer) values (1), (2), (2);
create schema "Odd ""Schema""";
create table ${ODD_TABLE} (id int primary key, day int) partition by range (id);
create table low partition of ${ODD_TABLE} for values from (0) to (99);
insert into ${ODD_TABLE} select generate_series(1, 20);
create schema attic; create table attic.orders (id int primary key)`;

/** These lengths in bytes cover the alignments in a catalog row, up to the longest identifier. */
const NAME_LENGTHS = [1, 3, 4, 8, 11, 12, 13, 23, 24, 35, 62, 63];
const WAL_PAGE_BYTES = 8192;
/** The unit of `Deno.FileInfo.blocks`. */
const DISK_BLOCK_BYTES = 512;

Deno.test("ctl backup restore", async (t) => {
  await using repository = await createTestRepository();
  const scratchDir = join(repository.root, "scratch");
  const previewDir = join(repository.root, "dir");
  await Deno.mkdir(scratchDir);
  await Deno.mkdir(previewDir);
  await chownToNodeUser(repository.root);
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...repository.flags,
    ...NO_SCHEDULED_VERIFY,
    "backup-scratch-dir": scratchDir,
  };

  await withPgCluster({ size: 2, witness: true, flags }, async (cluster) => {
    await onPrimary(cluster, "create database shop", "create database other");
    // Without the freeze, the first read would put each page into the WAL.
    await runIn(cluster, "other", "create table big as select generate_series(1, 100000) as id", "vacuum freeze big");
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");
    await runIn(cluster, "shop", CREATE_SHOP_TABLES);

    await runWalSearchSteps(t, cluster);
    await runCommandSteps(t, cluster);
    await runSingleDatabaseSteps(t, cluster, previewDir);

    await step(t, "leaves no file of any preview behind", async () => {
      assertEquals(await listNames(previewDir), []);
      assertEquals(await listNames(scratchDir), []);
    });
  });
});

/** Runs statements in a database, and returns the first value of the last one. */
async function runIn(cluster: PgCluster, database: string, ...statements: string[]): Promise<string> {
  const { primary } = await cluster.settled();
  using session = await primary.connect(database);
  let value = "";
  for (const statement of statements) value = (await session.query(statement, BACKUP_WAIT_MS)).rows[0]?.[0] ?? "";
  return value;
}

async function standbyOf(cluster: PgCluster): Promise<PgNode> {
  const { primary } = await cluster.settled();
  return present(cluster.nodes.find((node) => node !== primary), "a standby");
}

/** A preview listens only on a Unix socket, which is named after port 3. */
function connectToPreview(socketDir: string, database: string): Promise<WireConnection> {
  return connectPostgres({ address: { socket: join(socketDir, ".s.PGSQL.3") }, database });
}

/** Asserts that `ctl backup restore ARGS` fails on the standby, and returns its output. */
async function restoreError(cluster: PgCluster, args: string): Promise<string> {
  await untilRestorable(cluster);
  const nodeFlags = flagsOfNode(await standbyOf(cluster));
  return await runWithNodeFlags(nodeFlags, `pgraft ctl backup restore ${args}`, EXIT_FAILURE);
}

/** Returns a name of that many bytes, mostly in two-byte characters. */
function nameOfLength(bytes: number): string {
  return "é".repeat(Math.floor(bytes / 2)) + "x".repeat(bytes % 2);
}

/** Drops one permanent table of that name, among decoys: TRUNCATE, VACUUM FULL and a temporary table. */
async function dropAmongDecoys(cluster: PgCluster, name: string): Promise<void> {
  const create = `create table ${name} (a text primary key)`;
  await runIn(cluster, "shop", create, `truncate ${name}`, `vacuum full ${name}`, `drop table ${name}`);
  await runIn(cluster, "shop", `create temp table ${name} (a text)`, `drop table ${name}`);
}

/** Runs the steps that call `findTableDrops()` on a real WAL segment of the primary. */
async function runWalSearchSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  const names = NAME_LENGTHS.map(nameOfLength);
  const startLsn = requireLsn(await runIn(cluster, "shop", "select pg_switch_wal()", "select pg_current_wal_lsn()"));
  for (const name of names) await dropAmongDecoys(cluster, name);

  const { primary } = await cluster.settled();
  const major = Number(await runIn(cluster, "shop", "select current_setting('server_version_num')::int / 10000"));
  const endLsn = await runIn(cluster, "shop", "select pg_current_wal_flush_lsn()");
  const segmentName = await runIn(cluster, "shop", `select pg_walfile_name('${endLsn}')`);
  const segment = await Deno.readFile(join(primary.dataDir, "pg_wal", segmentName));
  const segmentStartLsn = startLsn - startLsn % segment.length;

  /** Searches that WAL as if its segments had this size. */
  const countDrops = async (table: string, segmentBytes: number): Promise<number> => {
    const wal = {
      segmentBytes,
      stretches: [{ startLsn: segmentStartLsn, endLsn: requireLsn(endLsn), atMs: 0 }],
      readSegment: (number: number) => Promise.resolve(segment.subarray(number * segmentBytes - segmentStartLsn)),
    };
    const drops = await Array.fromAsync(findTableDrops(wal, major, table, () => {}));
    return drops.length;
  };

  await step(t, "finds exactly the drop of each permanent table in the WAL", async () => {
    // Each name also had a TRUNCATE, a VACUUM FULL and a dropped temporary table, none of which may count.
    for (const name of names) assertEquals(await countDrops(name, segment.length), 1, name);
  });

  await step(t, "finds a drop whose commit record spans WAL segments", async () => {
    // With a page for a segment, many commits end in a later segment than they begin in.
    for (const name of names) assertEquals(await countDrops(name, WAL_PAGE_BYTES), 1, name);
  });

  await step(t, "finds no drop of a table that never existed", async () => {
    assertEquals(await countDrops("never", segment.length), 0);
    assertEquals(await countDrops("never", WAL_PAGE_BYTES), 0);
  });
}

async function runCommandSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await step(t, "finds the drop of a partitioned table whose name needs quoting", async () => {
    await runIn(cluster, "shop", `drop schema "Odd ""Schema""" cascade`);
    await untilRestorable(cluster);
    const command = `pgraft ctl backup restore --before-drop ${quoteShellWord(ODD_TABLE)}`;

    const { rows } = await withPreview(await standbyOf(cluster), command, async (_session, socketDir) => {
      using shop = await connectToPreview(socketDir, "shop");
      return await shop.query(`select count(*) from ${ODD_TABLE}`);
    });

    // CREATE_SHOP_TABLES has inserted 20 rows.
    assertEquals(rows, [["20"]]);
  });

  await step(t, "explains an unknown database", async () => {
    assertMatch(await restoreError(cluster, "--time latest --database shpo"), /Database shpo did not exist/);
  });

  await step(t, "explains a table that was never dropped", async () => {
    const error = await restoreError(cluster, "--before-drop never --database shop");

    assertMatch(error, /no commit that dropped never in shop/);
  });

  await step(t, "explains an unwritable directory", async () => {
    assertMatch(await restoreError(cluster, "--time latest --dir /nowhere"), /cannot write to \/nowhere/);
  });

  await step(t, "works when the node's API is unreachable", async () => {
    const node = cluster.node(1);
    const flags = [...flagsOfNode(node), `--api-socket=${node.agent.directory}/none.sock`];

    const output = await runWithNodeFlags(flags, "pgraft ctl backup restore --time latest --dry-run");

    assertMatch(output, RESTORE.possible);
  });
}

async function largestFileIn(directory: string): Promise<Deno.FileInfo> {
  const files = await Promise.all((await listNames(directory)).map((name) => Deno.stat(join(directory, name))));
  return present(files.toSorted((a, b) => b.size - a.size)[0], "a file");
}

async function runSingleDatabaseSteps(t: Deno.TestContext, cluster: PgCluster, previewDir: string): Promise<void> {
  const orderCount = await runIn(cluster, "shop", "select count(*) from orders");
  await runIn(cluster, "shop", "update customers set id = id", "drop table orders");
  // Later drops of tables with the same name, in another schema and in another database, must be ignored.
  await runIn(cluster, "shop", "drop table attic.orders");
  // The UPDATE changes 5 of the 100,000 rows of `big`.
  await runIn(
    cluster,
    "other",
    "update big set id = 0 where id % 20000 = 0; create table orders (id int)",
    "drop table orders",
  );
  await untilRestorable(cluster);
  const command = `pgraft ctl backup restore --before-drop public.orders --database shop --dir ${previewDir}`;

  await withPreview(await standbyOf(cluster), command, async (session, socketDir) => {
    const dataDir = String((await session.query("show data_directory")).rows[0]?.[0]);

    await step(t, "stops before the drop in the given schema and database", async () => {
      using shop = await connectToPreview(socketDir, "shop");

      assertEquals((await shop.query("select count(*) from orders")).rows, [[orderCount]]);
    });

    await step(t, "opens no database but that of --database", async () => {
      await assertRejects(() => connectToPreview(socketDir, "other"), Error, "does not exist");
    });

    await step(t, "keeps the preview in the directory of --dir", () => {
      assert(dataDir.startsWith(previewDir), dataDir);
    });

    await step(t, "leaves the files of other databases sparse", async () => {
      const oid = await onPrimary(cluster, "select oid from pg_database where datname = 'other'");

      const bigTable = await largestFileIn(join(dataDir, "base", oid));

      const allocatedBytes = (bigTable.blocks ?? Infinity) * DISK_BLOCK_BYTES;
      // The replay writes only the few pages that the UPDATE of `big` has changed. A quarter is a generous bound.
      assert(allocatedBytes < bigTable.size / 4, JSON.stringify(bigTable));
    });
  });
}
