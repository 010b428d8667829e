/**
 * Tests backups and restores under faults: a blocked repository, interrupted jobs, corruption, and unusual server
 * settings.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { basename, join } from "node:path";
import { listNames, parseLsn, present } from "../../../base/mod.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  listWalKeys,
  onPrimary,
  runBackupCtl,
  type TestRepository,
  untilBackups,
  untilRestorable,
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask, post } from "../../kits/postgres/scenario_kit.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const wrongChecksumMessage = (file: string): RegExp => new RegExp(`Block 0 of ${file} has an invalid checksum`);

const SEGMENT_BYTES = 16 << 20;

type Step = (cluster: PgCluster, repository: TestRepository) => Promise<void>;

/** Returns a path within the cluster's current archive. */
async function folderOf(cluster: PgCluster, { path }: TestRepository, ...names: string[]): Promise<string> {
  return join(path, present((await untilRestorable(cluster)).archive, "an archive").id, ...names);
}

/** Opens a preview with `pgraft ARGS`, and returns the first value of the query. */
async function previewValue(cluster: PgCluster, args: string, query: string): Promise<unknown> {
  await untilRestorable(cluster);
  return await withPreview(
    cluster.node(1),
    `pgraft ${args}`,
    async (session) => (await session.query(query)).rows[0]?.[0],
  );
}

/** Starts a backup, interrupts it once it has stored a part, and waits until it has failed and its parts are removed. */
async function interruptBackup(
  cluster: PgCluster,
  repository: TestRepository,
  interrupt: () => Promise<unknown>,
): Promise<void> {
  const base = await folderOf(cluster, repository, "base");
  const { primary } = await cluster.settled();
  await post(primary, "/v1/backup-job", { kind: "full" });
  const { id, node_id } = present(
    (await untilBackups(cluster, "the job runs", ({ jobs }) => jobs.at(-1)?.state === "running")).jobs.at(-1),
    "a job",
  );
  assertEquals(node_id, primary.id);
  await until(async () => (await listNames(join(base, id)))[0] ?? null, { what: "a part is stored" });
  await interrupt();
  await untilBackups(cluster, "the job has failed", ({ jobs }) => jobs.at(-1)?.state === "failed");
  await until(async () => (await listNames(join(base, id))).length === 0 || null, { what: "its parts are removed" });
}

const STEPS: Readonly<Record<string, Step>> = {
  "a restore stops at a named backup, a restore point or an LSN": async (cluster) => {
    await onPrimary(cluster, "create table marks as select 1 as mark");
    await runBackupCtl(cluster, "create first");
    const lsn = await onPrimary(
      cluster,
      "insert into marks values (2)",
      "select pg_create_restore_point('before three')",
      "insert into marks values (3)",
      "select pg_current_wal_lsn()",
    );
    await onPrimary(cluster, "insert into marks values (4)");
    await runCtl(cluster, "switchover --yes");

    const marks = [];
    for (
      const args of [
        "ctl backup restore first",
        "restore --preview --to 'before three'",
        `restore --preview --to ${lsn}`,
      ]
    ) {
      marks.push(await previewValue(cluster, args, "select max(mark) from marks"));
    }
    assertEquals(marks, ["1", "2", "3"]);
  },
  "the WAL backlog survives re-cloning every node": async (cluster, repository) => {
    await repository.setBlocked(true);
    await finishSegments(cluster, 2);

    for (const node of cluster.nodes) {
      if ((await cluster.settled()).primary === node) {
        await runCtl(cluster, "switchover --yes");
      }
      await cluster.settled();
      await completeMemberTask(cluster, node, "reinit");
    }

    await repository.setBlocked(false);
    assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    await runBackupCtl(cluster, "verify");
  },
  "exceeding max_backlog is reported as missing WAL, and archiving resumes afterwards": async (cluster, repository) => {
    await repository.setBlocked(true);
    await finishSegments(cluster, 12);
    // The slot gives way, and checkpoints remove what it has kept.
    await until(async () => {
      await onPrimary(cluster, "checkpoint");
      return (await runCtl(cluster, "backup list")).includes("Missing WAL after") || null;
    }, { what: "a gap is declared", longestPauseMs: 1000 });
    assertMatch((await tryCtl(cluster, "health")).out, /Needs attention[^]*is missing WAL .* max_backlog/);

    await repository.setBlocked(false);
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "verify");
  },
  "an expired backup is removed with its WAL, and the newest cannot be deleted": async (cluster, repository) => {
    const { backups } = await untilBackups(cluster, "one backup is left", ({ backups }) => backups.length === 1);
    const folder = await folderOf(cluster, repository);
    const startLsn = present(parseLsn(backups[0]?.start_lsn ?? ""), "the backup's start");
    await until(async () => {
      const [oldest = ""] = await listWalKeys(folder);
      assertEquals(parseInt(basename(oldest), 16), startLsn - startLsn % SEGMENT_BYTES);
    }, { what: "old WAL is removed" });
    assertEquals(await listNames(join(folder, "catalog")), backups.map(({ id }) => id));

    assertMatch(
      (await tryCtl(cluster, `backup delete ${backups[0]?.id} --yes`)).err,
      /Cannot delete the newest restorable backup/,
    );
  },
  "a backup interrupted by a switchover is cleaned up": (cluster, repository) =>
    interruptBackup(cluster, repository, () => runCtl(cluster, "switchover --yes")),
  "a backup whose node is killed is cleaned up": async (cluster, repository) => {
    const { primary } = await cluster.settled();
    await interruptBackup(cluster, repository, () => primary.kill());
    primary.restart();
  },
  "a test restore fails on a corrupt page, and on a corrupted object": async (cluster, repository) => {
    const file = await onPrimary(
      cluster,
      "create table rotten as select 1",
      "vacuum freeze rotten",
      "select pg_relation_filepath('rotten')",
    );
    await runBackupCtl(cluster, "create");
    /** Overwrites eight bytes in the middle of the first page. */
    const damage = async (path: string): Promise<void> =>
      await Deno.writeFile(path, (await Deno.readFile(path)).fill(7, 4000, 4008));
    for (const node of cluster.nodes) {
      await node.queryLocally("checkpoint");
      await damage(join(node.dataDir, file));
    }

    const { id } = JSON.parse(await runBackupCtl(cluster, "create --full --json"));
    assertMatch((await tryCtl(cluster, "backup verify")).err, wrongChecksumMessage(file));

    // Now corrupt the first part of the backup itself.
    await onPrimary(cluster, "drop table rotten");
    await damage(await folderOf(cluster, repository, "base", id, "00000000"));
    assertMatch((await tryCtl(cluster, "backup verify")).err, /00000000 is corrupted/);
    assertMatch((await tryCtl(cluster, "health")).out, /A test restore has failed/);
  },
};

Deno.test("backups under faults", async (t) => {
  await using repository = await createTestRepository();
  const flags = {
    ...repository.flags,
    "backup-test-interval": "0",
    "backup-max-backlog": "160MB",
    "backup-max-rate": "8MB",
    "backup-keep-for": "0",
    "backup-keep-full": "1",
  };
  await withPgCluster(
    { flags, parameters: { wal_keep_size: "64MB" }, readyTimeoutMs: BACKUP_WAIT_MS },
    async (cluster) => {
      for (const [name, run] of Object.entries(STEPS)) {
        await cluster.settled();
        await untilRestorable(cluster);
        assert(await t.step(name, () => run(cluster, repository)));
      }
    },
  );
});

Deno.test("a restore leaves a running node's tablespace alone, and handles a database that rejects UTF-8 clients", async () => {
  await using repository = await createTestRepository();
  const options = { size: 1, extension: true, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  const space = join(repository.root, "space");
  await Deno.mkdir(space);
  await chownToNodeUser(space);

  await withPgCluster(options, async (cluster) => {
    await untilRestorable(cluster);
    await onPrimary(
      cluster,
      `create tablespace space location '${space}'`,
      "create table far tablespace space as select 1 as id",
    );
    await untilRestorable(cluster);

    // A preview has the tablespace's rows, but stores them inside its own data directory.
    const query = "select sum(id) || pg_relation_filepath('far') from far";
    assertEquals(
      await previewValue(cluster, "ctl backup restore --time latest", query),
      await onPrimary(cluster, query),
    );
    const locationQuery = "select pg_tablespace_location(oid) from pg_tablespace where spcname = 'space'";
    assertMatch(`${await previewValue(cluster, "ctl backup restore --time latest", locationQuery)}`, /^pg_tblspc\//);
    assertMatch(await runBackupCtl(cluster, "verify"), BACKUP.pagesVerified);

    // The same holds for an incremental backup.
    await runBackupCtl(cluster, "create");
    await onPrimary(cluster, "insert into far values (2)");
    assertEquals(await previewValue(cluster, "ctl backup restore --time latest", "select sum(id) from far"), "3");

    await onPrimary(
      cluster,
      // No client with UTF-8 can log in to it.
      "create database closed encoding 'MULE_INTERNAL' locale 'C' template template0",
    );
    await untilRestorable(cluster);

    // Writes to a restored cluster do not reach the original's tablespace.
    await withRestoredCluster(options, "pgraft restore --to latest", async (copy) => {
      await onPrimary(copy, "checkpoint");
      await onPrimary(copy, "insert into far values (4)");
      assertEquals(await onPrimary(copy, "select sum(id) from far"), "7");
    });
    await runCtl(cluster, "restart 1 --in-place --yes");
    assertEquals(await onPrimary(cluster, "select sum(id) from far"), "3");
  });
});

Deno.test("a restore replays prepared transactions and replication origins that exceed the backup's settings", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...repository.flags, "backup-test-interval": "0" } }, async (cluster) => {
    await untilRestorable(cluster);

    // Raise both limits after the backup. PostgreSQL 18 has a separate setting for origins.
    const originsSetting = await onPrimary(
      cluster,
      "select min(name) from pg_settings where name in ('max_active_replication_origins', 'max_replication_slots')",
    );
    await runCtl(cluster, `config set max_prepared_transactions=5 ${originsSetting}=20`);
    await runCtl(cluster, "restart 1 --in-place --yes");

    // Eleven origins are one more than the default allows.
    await onPrimary(
      cluster,
      "begin; insert into ledger values (0, 0); prepare transaction 'one'",
      `select pg_replication_origin_create(name), pg_replication_origin_advance(name, '0/1')
         from generate_series(1, 11) as n, format('origin%s', n) as name`,
      "commit prepared 'one'",
    );

    assertEquals(await previewValue(cluster, "ctl backup restore --time latest", "select count(*) from ledger"), "1");
  });
});

Deno.test("a missing preloaded library fails the restore test and health, but marks no backup", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...repository.flags, "backup-test-interval": "0" } }, async (cluster) => {
    await untilRestorable(cluster);

    const directory = await onPrimary(cluster, "select setting from pg_config where name = 'PKGLIBDIR'");
    const library = join(repository.root, "preloaded.so");
    const install = (): Promise<void> => Deno.copyFile(join(directory, "auto_explain.so"), library);
    await install();
    await runCtl(cluster, `config set shared_preload_libraries=${library} --yes`);
    await runCtl(cluster, "restart 1 --in-place --yes");
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");
    await Deno.remove(library);

    assertMatch((await tryCtl(cluster, "backup verify -t 240")).err, /preloaded/);
    assertMatch((await tryCtl(cluster, "health")).out, /Needs attention[^]*A test restore has failed/);
    assertEquals((await untilRestorable(cluster)).backups.map(({ damage }) => damage), [null, null]);

    await install();
    await runBackupCtl(cluster, "verify");
    assertEquals((await untilRestorable(cluster)).health?.problems, []);
  });
});
