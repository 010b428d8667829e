/**
 * Tests that pgraft notices lost and corrupted objects in the backup repository, and repairs or reports them. The steps
 * of a test share its cluster, and run in order.
 *
 * The repository holds the cluster's archive: WAL objects, metadata, and base backups in numbered parts. A backup
 * without a `parent` is a full one. A preview is a temporary read-only server that is restored from the archive.
 * `untilRestorable()` waits until the archive has every commit, and returns the output of `backup list`.
 *
 * A cluster takes its first backup by itself. `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that
 * succeeds.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, pathExists, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  flagsOfNode,
  listWalKeys,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { orderedSteps, type Step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { EXIT_FAILURE, FIRST_PART, NO_SCHEDULED_VERIFY, queryPreview } from "./support.ts";

/** An audit compares the repository's objects with what the cluster has uploaded. */
const FAST_AUDITS = { "backup-audit-interval": "2s", ...NO_SCHEDULED_VERIFY };
const SECOND_PART = "00000001";
const PAGE_BYTES = 8192;
/** An arbitrary number of rows that fills several pages. */
const COLD_ROWS = 5000;
/** The number of archiver rounds that must pass without an upload. */
const IDLE_ROUNDS = 5;

Deno.test("the backup status reflects the contents of the repository", async (t) => {
  const step = orderedSteps(t);
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...FAST_AUDITS } }, async (cluster) => {
    await untilRestorable(cluster);

    await idleSteps(cluster, step);
    await step("lost metadata and recent WAL are uploaded again", () => reuploadsLostObjects(cluster, repository));
    await lostPartSteps(cluster, repository, step);
    await corruptedPartSteps(cluster, repository, step);
    await expirySteps(cluster, step);
    await corruptStandbySteps(cluster, step);
    await switchoverSteps(cluster, step);
    await corruptPageSteps(cluster, step);
  });
});

/** Returns the directory of the cluster's current archive. */
async function archiveOf(cluster: PgCluster, repository: TestRepository): Promise<string> {
  return join(repository.path, present((await untilRestorable(cluster)).archive, "an archive").id);
}

/** Waits until the archive's time has advanced for several rounds while its LSN has not. */
async function untilIdle(cluster: PgCluster): Promise<void> {
  const timesByLsn = new Map<string, Set<number | null>>();
  await untilBackups(cluster, "the archived time advances while the archived LSN does not", ({ archive }) => {
    const lsn = archive?.lsn ?? "";
    const times = timesByLsn.get(lsn) ?? new Set();
    times.add(archive?.archived_at_ms ?? null);
    timesByLsn.set(lsn, times);
    return times.size > IDLE_ROUNDS;
  });
}

async function idleSteps(cluster: PgCluster, step: Step): Promise<void> {
  // pgraft keeps probing the primary with commits that contain only a logical message.
  await step("no WAL is uploaded while the only commits are pgraft's probes", () => untilIdle(cluster));

  await step("a user's commit is uploaded even if it looks like a probe", async () => {
    const before = await untilRestorable(cluster);

    await onPrimary(cluster, "select pg_logical_emit_message(true, 'tenant', '')");

    const after = await untilRestorable(cluster);
    assertNotEquals(after.archive?.lsn, before.archive?.lsn);
  });
}

async function newestFileIn(folder: string): Promise<string> {
  return join(folder, present((await listNames(folder)).sort().at(-1), "an object"));
}

async function hasReuploadedWal(archive: string): Promise<boolean> {
  // A WAL folder's name starts with a number that identifies its writer. The number 0 is reserved for repairs.
  return (await listWalKeys(archive)).some((key) => key.startsWith("wal/00000000-"));
}

async function reuploadsLostObjects(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const archive = await archiveOf(cluster, repository);
  await finishSegments(cluster, 1);
  await untilRestorable(cluster);
  const metadataFolders = [
    join(repository.path, "archives"),
    join(archive, "catalog"),
    join(archive, "history"),
    join(archive, "wal-index"),
  ];
  const metadata = await Promise.all(metadataFolders.map(newestFileIn));
  const secondNewestWal = present((await listWalKeys(archive)).at(-2), "a WAL object");

  for (const file of [...metadata, join(archive, secondNewestWal)]) await Deno.remove(file);

  await until(async () => {
    const hasMetadata = (await Promise.all(metadata.map(pathExists))).every(Boolean);
    return hasMetadata && await hasReuploadedWal(archive) || null;
  }, { what: "all objects are uploaded again", timeoutMs: BACKUP_WAIT_MS });
  await runBackupCtl(cluster, "verify");
}

/** Begins and ends with one intact backup. */
async function lostPartSteps(cluster: PgCluster, repository: TestRepository, step: Step): Promise<void> {
  const { id } = present((await untilRestorable(cluster)).backups[0], "a backup");

  const status = await step("a full backup follows the loss of a backup's part", async () => {
    await Deno.remove(join(await archiveOf(cluster, repository), `base/${id}/${FIRST_PART}`));

    const status = await untilBackups(cluster, "a new backup is taken", ({ backups }) => backups.length === 2);

    // Backups are listed from oldest to newest.
    const [_damaged, replacement] = status.backups;
    assertEquals(replacement?.parent, null);
    assertEquals(replacement?.damage, null);
    return status;
  });

  await step("the lost part is reported", () => {
    const [damaged] = status.backups;

    assertMatch(damaged?.damage ?? "", new RegExp(`${FIRST_PART} is missing`));
    assertMatch(status.warnings.join(), /Part of the recovery window cannot be restored/);
  });

  await step("deleting the damaged backup clears the warning", async () => {
    await runCtl(cluster, `backup delete ${id} --yes`);

    await untilBackups(cluster, "the warning clears", ({ warnings }) => warnings.length === 0);
  });
}

/** Begins and ends with one intact backup. */
async function corruptedPartSteps(cluster: PgCluster, repository: TestRepository, step: Step): Promise<void> {
  const { id } = present((await untilRestorable(cluster)).backups.at(-1), "a backup");

  await step("a test restore detects a corrupted part", async () => {
    await Deno.writeTextFile(join(await archiveOf(cluster, repository), `base/${id}/${SECOND_PART}`), "rot");

    const { err } = await tryCtl(cluster, "backup verify -t 240");

    assertMatch(err, BACKUP.partDamagedOrForged);
  });

  await step("a full backup replaces the corrupted one", async () => {
    await untilBackups(cluster, "a full backup follows", ({ backups }) => {
      const newest = backups.at(-1);
      return newest?.id !== id && !newest?.parent;
    });

    await untilRestorable(cluster);
    await runCtl(cluster, `backup delete ${id} --yes`);
  });
}

async function expirySteps(cluster: PgCluster, step: Step): Promise<void> {
  await step("a backup can be exempted from expiry", async () => {
    // The documentation's commands create and keep a backup named end-of-year.
    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backups.md#keep"));

    assertMatch(await runCtl(cluster, "backup list"), BACKUP.listedAsKept);
  });

  await step("that exemption can be withdrawn", async () => {
    await runCtl(cluster, "backup keep end-of-year --off");

    const { backups } = await untilRestorable(cluster);
    assertEquals(backups.at(-1)?.is_kept, false);
  });
}

/** Returns the path of a new table's file, which no node will write again. */
async function createColdTable(cluster: PgCluster, name: string): Promise<string> {
  const path = await onPrimary(
    cluster,
    `create table ${name} with (autovacuum_enabled = off) as select generate_series(1, ${COLD_ROWS}) as id`,
    `vacuum freeze ${name}`,
    "checkpoint",
    `select pg_relation_filepath('${name}')`,
  );
  await onPrimary(cluster, `create table after_${name} ()`);
  for (const node of await cluster.standbys()) {
    await until(() => node.query(`table after_${name}`), { what: "the standby has replayed the checkpoint" });
    await node.queryLocally("checkpoint");
  }
  return path;
}

/** Overwrites a range of a file with one byte value. */
async function overwrite(file: string, { from, to, byte }: { from: number; to: number; byte: number }): Promise<void> {
  const bytes = await Deno.readFile(file);
  await Deno.writeFile(file, bytes.fill(byte, from, to));
}

async function corruptStandbySteps(cluster: PgCluster, step: Step): Promise<void> {
  const path = await createColdTable(cluster, "cold");
  const { primary } = await cluster.settled();
  for (const { dataDir } of await cluster.standbys()) {
    // Zeros are a valid page, so no checksum would reveal this.
    await overwrite(join(dataDir, path), { from: 0, to: PAGE_BYTES, byte: 0 });
  }

  const { health } = await step("a backup runs on the primary, but its test restore on a standby", async () => {
    await runBackupCtl(cluster, "create");
    await runBackupCtl(cluster, "verify");

    const status = await untilRestorable(cluster);
    const [backupJob, testJob] = status.jobs.slice(-2);
    assertEquals(backupJob?.node_id, primary.id);
    assertNotEquals(present(testJob, "a test restore").node_id, primary.id);
    return status;
  });

  await step("corruption on the standbys does not get into that backup", async () => {
    const rows = await queryPreview(primary, "pgraft ctl backup restore --time latest", "select count(*) from cold");

    assertEquals(rows, [[String(COLD_ROWS)]]);
    assertEquals(health?.problems, []);
  });

  // A corrupted standby will become the primary.
  await onPrimary(cluster, "drop table cold");
}

async function switchoverSteps(cluster: PgCluster, step: Step): Promise<void> {
  const newPrimary = await step("a switchover triggers no backup", async () => {
    const { jobs: jobsBefore } = await untilRestorable(cluster);

    await runCtl(cluster, "switchover --yes");
    const { primary } = await cluster.settled();

    for (let round = 0; round < IDLE_ROUNDS; round++) assertEquals((await untilRestorable(cluster)).jobs, jobsBefore);
    return primary;
  });

  await step("only the first backup of the new primary is a full one", async () => {
    await runBackupCtl(cluster, "create");
    await runBackupCtl(cluster, "create");

    const [first, second] = (await untilRestorable(cluster)).backups.slice(-2);
    assertEquals(first?.node_id, newPrimary.id);
    assertEquals(first?.parent, null);
    assertEquals(second?.parent, first?.id);
  });
}

async function corruptPageSteps(cluster: PgCluster, step: Step): Promise<void> {
  const path = await createColdTable(cluster, "rot");
  const { primary } = await cluster.settled();
  // The range and the value are arbitrary: any change within the first page invalidates its checksum.
  await overwrite(join(primary.dataDir, path), { from: 8000, to: 8004, byte: 7 });

  await step("a corrupt page on the primary marks the backup", async () => {
    const output = await runBackupCtl(cluster, "create");

    assertMatch(output, /is complete, but contains a corrupt page/);
    const { backups } = await untilRestorable(cluster);
    assertMatch(backups.at(-1)?.bad_page ?? "", new RegExp(path));
  });

  await step("health names the node and the file of that page", async () => {
    const { out } = await tryCtl(cluster, "health");

    assertMatch(out, new RegExp(`Needs attention.*node${primary.id}: .*${path}`, "s"));
  });

  await step("a full backup of an intact new primary clears the problem", async () => {
    await runCtl(cluster, "switchover --yes");
    await runBackupCtl(cluster, "create");

    const { backups, health } = await untilRestorable(cluster);
    assertEquals(backups.at(-1)?.parent, null);
    assertEquals(backups.at(-1)?.bad_page, null);
    assertEquals(health?.problems, []);
  });
}

/** Archives one row of `notes` intact, and a second in corrupted WAL objects. Returns an LSN between the two. */
async function corruptWalAfterFirstRow(cluster: PgCluster, repository: TestRepository): Promise<string> {
  await untilRestorable(cluster);
  await onPrimary(cluster, "create table notes as select 1 as id");
  const { archive } = await untilRestorable(cluster);
  const root = await archiveOf(cluster, repository);
  const intactKeys = await listWalKeys(root);

  await onPrimary(cluster, "insert into notes values (2)");
  await untilRestorable(cluster);
  for (const key of await listWalKeys(root)) {
    if (!intactKeys.includes(key)) await Deno.writeTextFile(join(root, key), "rot");
  }
  return archive?.lsn ?? "";
}

Deno.test("a restore from an archive with corrupted WAL", async (t) => {
  const step = orderedSteps(t);
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ flags, size: 1 }, async (cluster) => {
    const node = cluster.node(1);
    const lastIntactLsn = await corruptWalAfterFirstRow(cluster, repository);
    const countNotes = "select count(*) from notes";

    await step("succeeds if its target is before the corruption", async () => {
      const rows = await queryPreview(node, `pgraft restore --preview --to ${lastIntactLsn}`, countNotes);

      // Of the two rows, only the first is in intact WAL.
      assertEquals(rows, [["1"]]);
    });

    await step("fails if it needs the corrupted WAL", async () => {
      const output = await runWithNodeFlags(flagsOfNode(node), "pgraft restore --preview --to latest", EXIT_FAILURE);

      assertMatch(output, /is corrupted.*--allow-short/);
    });

    await step("stops before the corruption with --allow-short", async () => {
      const rows = await queryPreview(node, "pgraft restore --preview --to latest --allow-short", countNotes);

      assertEquals(rows, [["1"]]);
    });
  });
});
