/**
 * Tests backups and restores under faults: a blocked repository, interrupted jobs, corruption, and unusual server
 * settings. The steps of each test share a cluster and run in order.
 *
 * - The backlog is the WAL that nodes keep while they cannot upload it. `max_backlog` limits it.
 * - A test restore, which `backup verify` runs, restores the newest backup into a scratch directory and checks it.
 * - A preview is a restore into a temporary read-only server.
 *
 * A cluster takes its first backup by itself. `untilRestorable()` waits until every commit is archived and no backup
 * job runs, and returns `backup list --json`. `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that
 * succeeds.
 *
 * @module
 */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { basename, join } from "node:path";
import { listNames, parseLsn, present } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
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
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask, post } from "../../kits/postgres/scenario_kit.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { createNodeDirectory, FIRST_PART, NO_SCHEDULED_VERIFY, queryPreview, restorableArchiveId } from "./support.ts";

const SEGMENT_BYTES = 16 * 1024 * 1024;
/** The limit is ten WAL segments. */
const SMALL_BACKLOG = { "backup-max-backlog": "160MB" };
const SEGMENTS_BEYOND_BACKLOG = 12;
/** Keeps a backup running long enough to interrupt it. */
const SLOW_BACKUPS = { "backup-max-rate": "8MB" };
const KEEP_ONE_FULL_BACKUP = { "backup-keep-for": "0", "backup-keep-full": "1" };
const PREVIEW_LATEST = "pgraft ctl backup restore --time latest";

Deno.test("backups under faults", async (t) => {
  await using repository = await createTestRepository();
  const flags = {
    ...repository.flags,
    ...NO_SCHEDULED_VERIFY,
    ...SMALL_BACKLOG,
    ...SLOW_BACKUPS,
    ...KEEP_ONE_FULL_BACKUP,
  };
  const options = { flags, parameters: { wal_keep_size: "64MB" }, readyTimeoutMs: BACKUP_WAIT_MS };
  const groups = [runRecoveryTargetSteps, runBacklogSteps, runRetentionSteps, runInterruptSteps, runCorruptionSteps];

  await withPgCluster(options, async (cluster) => {
    for (const runGroup of groups) {
      await untilIdle(cluster);
      await runGroup(t, cluster, repository);
    }
  });
});

/** Returns a path within the cluster's current archive. */
async function pathInArchive(cluster: PgCluster, { path }: TestRepository, ...names: string[]): Promise<string> {
  return join(path, await restorableArchiveId(cluster), ...names);
}

/** Waits until every commit is archived, opens a preview with the command, and returns the query's rows. */
async function restoreAndQuery(cluster: PgCluster, command: string, sql: string): Promise<unknown> {
  await untilRestorable(cluster);
  return await queryPreview(cluster.node(1), command, sql);
}

/** Starts a full backup on the primary, and returns its directory once it has stored a part. */
async function startBackup(cluster: PgCluster, repository: TestRepository): Promise<string> {
  const backupsDir = await pathInArchive(cluster, repository, "base");
  const { primary } = await cluster.settled();
  await post(primary, "/v1/backup-job", { kind: "full" });
  const { jobs } = await untilBackups(cluster, "the job runs", ({ jobs }) => jobs.at(-1)?.state === "running");
  const job = present(jobs.at(-1), "a job");
  assertEquals(job.node_id, primary.id);
  const backupDir = join(backupsDir, job.id);
  await until(async () => (await listNames(backupDir))[0] ?? null, { what: "a part is stored" });
  return backupDir;
}

async function untilFailedAndRemoved(cluster: PgCluster, backupDir: string): Promise<void> {
  await untilBackups(cluster, "the job has failed", ({ jobs }) => jobs.at(-1)?.state === "failed");
  await until(async () => assertEquals(await listNames(backupDir), []), { what: "its parts are removed" });
}

/** Overwrites eight bytes in the middle of a file's first 8 kB, which is a table's block 0, with an arbitrary value. */
async function corrupt(path: string): Promise<void> {
  const bytes = await Deno.readFile(path);
  await Deno.writeFile(path, bytes.fill(7, 4000, 4008));
}

async function runRecoveryTargetSteps(t: Deno.TestContext, cluster: PgCluster): Promise<void> {
  await onPrimary(cluster, "create table marks as select 1 as mark");
  await runBackupCtl(cluster, "create first");
  const lsnAfterThree = await onPrimary(
    cluster,
    "insert into marks values (2)",
    "select pg_create_restore_point('before three')",
    "insert into marks values (3)",
    "select pg_current_wal_lsn()",
  );
  await onPrimary(cluster, "insert into marks values (4)");
  // All three recovery targets are then on an earlier timeline.
  await runCtl(cluster, "switchover --yes");
  const lastMarkAfter = (command: string): Promise<unknown> =>
    restoreAndQuery(cluster, command, "select max(mark) from marks");

  await step(t, "a restore stops at a named backup", async () => {
    assertEquals(await lastMarkAfter("pgraft ctl backup restore first"), [["1"]]);
  });

  await step(t, "a restore stops at a restore point", async () => {
    assertEquals(await lastMarkAfter("pgraft restore --preview --to 'before three'"), [["2"]]);
  });

  await step(t, "a restore stops at an LSN", async () => {
    assertEquals(await lastMarkAfter(`pgraft restore --preview --to ${lsnAfterThree}`), [["3"]]);
  });
}

async function runBacklogSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  await step(t, "the backlog survives re-cloning every node", async () => {
    await repository.setBlocked(true);
    await finishSegments(cluster, 2);

    for (const node of cluster.nodes) {
      const isPrimary = (await cluster.settled()).primary === node;
      if (isPrimary) await runCtl(cluster, "switchover --yes");
      await cluster.settled();
      await completeMemberTask(cluster, node, "reinit");
    }
    await repository.setBlocked(false);

    assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    await runBackupCtl(cluster, "verify");
  });

  await untilIdle(cluster);
  await step(t, "exceeding max_backlog is reported as missing WAL", async () => {
    await repository.setBlocked(true);

    await finishSegments(cluster, SEGMENTS_BEYOND_BACKLOG);
    // The archiver's replication slot releases the WAL, and checkpoints remove it.
    await until(async () => {
      await onPrimary(cluster, "checkpoint");
      assertStringIncludes(await runCtl(cluster, "backup list"), "Missing WAL after");
    }, { what: "WAL is reported as missing", longestPauseMs: 1000 });

    assertMatch((await tryCtl(cluster, "health")).out, /Needs attention[^]*is missing WAL .* max_backlog/);
  });

  await step(t, "archiving resumes after missing WAL", async () => {
    await repository.setBlocked(false);

    await untilRestorable(cluster);
    await runBackupCtl(cluster, "verify");
  });
}

/** The missing WAL has caused a new full backup, so all earlier backups expire. */
async function runRetentionSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { backups } = await untilBackups(cluster, "one backup is left", ({ backups }) => backups.length === 1);
  const newest = present(backups[0], "a backup");
  const archiveDir = await pathInArchive(cluster, repository);

  await step(t, "the WAL before the oldest remaining backup is removed", async () => {
    const startLsn = present(parseLsn(newest.start_lsn), "the backup's start");
    const segmentStartLsn = startLsn - startLsn % SEGMENT_BYTES;

    await until(async () => {
      // A WAL object's name starts with its LSN in hexadecimal.
      const [oldestKey = ""] = await listWalKeys(archiveDir);
      assertEquals(parseInt(basename(oldestKey), 16), segmentStartLsn);
    }, { what: "old WAL is removed" });
  });

  await step(t, "expired backups are removed from the catalog", async () => {
    assertEquals(await listNames(join(archiveDir, "catalog")), [newest.id]);
  });

  await step(t, "the newest backup cannot be deleted", async () => {
    const { err } = await tryCtl(cluster, `backup delete ${newest.id} --yes`);

    assertMatch(err, /Cannot delete the newest restorable backup/);
  });
}

async function runInterruptSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  await step(t, "a backup interrupted by a switchover is cleaned up", async () => {
    const backupDir = await startBackup(cluster, repository);

    await runCtl(cluster, "switchover --yes");

    await untilFailedAndRemoved(cluster, backupDir);
  });

  await untilIdle(cluster);
  await step(t, "a backup whose node is killed is cleaned up", async () => {
    const { primary } = await cluster.settled();
    const backupDir = await startBackup(cluster, repository);

    await primary.kill();

    await untilFailedAndRemoved(cluster, backupDir);
    primary.restart();
  });
}

async function runCorruptionSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const tableFile = await onPrimary(
    cluster,
    "create table rotten as select 1",
    "vacuum freeze rotten",
    "select pg_relation_filepath('rotten')",
  );
  await runBackupCtl(cluster, "create");
  for (const node of cluster.nodes) {
    await node.queryLocally("checkpoint");
    await corrupt(join(node.dataDir, tableFile));
  }
  const backup = JSON.parse(await runBackupCtl(cluster, "create --full --json"));

  await step(t, "a test restore fails on a page that was corrupt before the backup", async () => {
    const { err } = await tryCtl(cluster, "backup verify");

    assertMatch(err, new RegExp(`Block 0 of ${tableFile} has an invalid checksum`));
  });

  await step(t, "a test restore fails on a corrupted object in the repository", async () => {
    await onPrimary(cluster, "drop table rotten");
    await corrupt(await pathInArchive(cluster, repository, "base", backup.id, FIRST_PART));

    const { err } = await tryCtl(cluster, "backup verify");

    assertStringIncludes(err, `${FIRST_PART} is corrupted`);
  });

  await step(t, "health reports the failed test restore", async () => {
    assertMatch((await tryCtl(cluster, "health")).out, /A test restore has failed/);
  });
}

/** Waits until all standbys stream, every commit is archived, and no backup job runs. */
async function untilIdle(cluster: PgCluster): Promise<void> {
  await cluster.settled();
  await untilRestorable(cluster);
}

Deno.test("a restore leaves a running node's tablespace alone", async (t) => {
  await using repository = await createTestRepository();
  const options = { size: 1, extension: true, flags: { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY } };
  const tablespaceDir = await createNodeDirectory(join(repository.root, "space"));
  const sumOfIds = "select sum(id) from far";

  await withPgCluster(options, async (original) => {
    await untilRestorable(original);
    await onPrimary(
      original,
      `create tablespace space location '${tablespaceDir}'`,
      "create table far tablespace space as select 1 as id",
    );
    await untilRestorable(original);

    await step(t, "a preview has a table from a tablespace that the WAL creates", async () => {
      const sql = "select sum(id) || pg_relation_filepath('far') from far";

      const rows = await restoreAndQuery(original, PREVIEW_LATEST, sql);

      assertEquals(rows, [[await onPrimary(original, sql)]]);
    });

    await step(t, "a preview stores the tablespace inside its own data directory", async () => {
      const sql = "select pg_tablespace_location(oid) from pg_tablespace where spcname = 'space'";

      const location = await restoreAndQuery(original, PREVIEW_LATEST, sql);

      assertMatch(String(location), /^pg_tblspc\//);
    });

    await step(t, "a test restore succeeds beside the running node", async () => {
      assertMatch(await runBackupCtl(original, "verify"), BACKUP.pagesVerified);
    });

    await step(t, "a preview has a table from a tablespace in an incremental backup", async () => {
      await runBackupCtl(original, "create");
      await onPrimary(original, "insert into far values (2)");

      const rows = await restoreAndQuery(original, PREVIEW_LATEST, sumOfIds);

      assertEquals(rows, [[`${1 + 2}`]]);
    });

    await step(t, "a cluster is restored although one database rejects UTF-8 clients", async () => {
      await onPrimary(original, "create database closed encoding 'MULE_INTERNAL' locale 'C' template template0");
      await untilRestorable(original);

      await withRestoredCluster(options, "pgraft restore --to latest", async (restored) => {
        await onPrimary(restored, "checkpoint");
        await onPrimary(restored, "insert into far values (4)");
        assertEquals(await onPrimary(restored, sumOfIds), `${1 + 2 + 4}`);
      });
    });

    await step(t, "the restored cluster's write has not reached the original's tablespace", async () => {
      // The restart makes the original read the table from disk.
      await runCtl(original, "restart 1 --in-place --yes");

      assertEquals(await onPrimary(original, sumOfIds), `${1 + 2}`);
    });
  });
});

Deno.test("a restore replays WAL that needs higher limits than the backup's settings", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...repository.flags, ...NO_SCHEDULED_VERIFY } }, async (cluster) => {
    await untilRestorable(cluster);
    // The backup allows no prepared transaction and ten replication origins. PostgreSQL 18 has a setting for origins.
    const originsSetting = await onPrimary(
      cluster,
      "select min(name) from pg_settings where name in ('max_active_replication_origins', 'max_replication_slots')",
    );
    await runCtl(cluster, `config set max_prepared_transactions=5 ${originsSetting}=20`);
    await runCtl(cluster, "restart 1 --in-place --yes");
    // One prepared transaction and 11 origins exceed both limits. Every test cluster has the empty table `ledger`.
    await onPrimary(
      cluster,
      "begin; insert into ledger values (0, 0); prepare transaction 'one'",
      `select pg_replication_origin_create(name), pg_replication_origin_advance(name, '0/1')
         from generate_series(1, 11) as n, format('origin%s', n) as name`,
      "commit prepared 'one'",
    );

    const rows = await restoreAndQuery(cluster, PREVIEW_LATEST, "select count(*) from ledger");

    assertEquals(rows, [["1"]]);
  });
});

Deno.test("a library in shared_preload_libraries that has gone missing", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ size: 1, flags: { ...repository.flags, ...NO_SCHEDULED_VERIFY } }, async (cluster) => {
    await untilRestorable(cluster);
    const libraryDir = await onPrimary(cluster, "select setting from pg_config where name = 'PKGLIBDIR'");
    const library = join(repository.root, "preloaded.so");
    const installLibrary = (): Promise<void> => Deno.copyFile(join(libraryDir, "auto_explain.so"), library);
    await installLibrary();
    await runCtl(cluster, `config set shared_preload_libraries=${library} --yes`);
    await runCtl(cluster, "restart 1 --in-place --yes");
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");
    await Deno.remove(library);

    await step(t, "fails a test restore", async () => {
      assertMatch((await tryCtl(cluster, "backup verify -t 240")).err, /preloaded/);
    });

    await step(t, "makes the cluster unhealthy", async () => {
      assertMatch((await tryCtl(cluster, "health")).out, /Needs attention[^]*A test restore has failed/);
    });

    await step(t, "marks neither of the two backups as damaged", async () => {
      const { backups } = await untilRestorable(cluster);

      // The first is the automatic one. `damage` is the reason why a backup cannot be restored.
      assertEquals(backups.map(({ damage }) => damage), [null, null]);
    });

    await step(t, "is no longer reported once it is back and a test restore has passed", async () => {
      await installLibrary();

      await runBackupCtl(cluster, "verify");

      assertEquals((await untilRestorable(cluster)).health?.problems, []);
    });
  });
});
