/**
 * Tests what happens to the archive when a new primary lacks part of its history. The steps of each test run in order.
 *
 * - An archive is one cluster's backups and WAL within the repository. Its catalog has one entry for each backup.
 * - `pgraft recover` makes a surviving node a cluster of its own after the others are lost.
 * - The backlog is a directory in which a node saves WAL that is not uploaded yet, and that a re-clone would delete.
 *
 * A cluster takes its first backup by itself. `untilRestorable()` waits until every commit is archived and no backup
 * job runs, and returns `backup list --json`. Its `gaps` are the ranges of WAL that the archive lacks.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { BACKUP_KEYS_FILE } from "../../../pg/backup/archive/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { BACKLOG_DIRECTORY } from "../../../server/platform/state/data_directory.ts";
import { runMain } from "../../kits/cli/cli_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import {
  createTestRepository,
  finishSegments,
  onPrimary,
  runBackupCtl,
  type TestRepository,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask } from "../../kits/postgres/scenario_kit.ts";
import { step } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { firstStandby, killAtOnce, NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

/** Kills all nodes but the survivor, and returns the `recover` command that names them as lost. */
async function loseAllBut(cluster: PgCluster, survivor: PgNode): Promise<string> {
  const lost = cluster.nodes.filter((node) => node !== survivor);
  await killAtOnce(lost);
  return `recover --lost ${lost.map(({ id }) => id)}`;
}

/** Runs `ctl backup ARGS` on the primary, and asserts success. Works while other nodes are down. */
async function backupCtlOnPrimary(cluster: PgCluster, args: string): Promise<void> {
  const api = ctlSocketOf(cluster, (await cluster.untilWritable()).primary.id);
  const { code, err } = await runMain(["ctl", "--api", api, "backup", ...args.split(" "), "-t", "240"]);
  assertEquals(code, 0, err);
}

/** Runs the steps for a recovered survivor, which has missed the table `late` in the archive that `old` lists. */
async function runNewArchiveSteps(
  t: Deno.TestContext,
  cluster: PgCluster,
  repository: TestRepository,
  old: BackupsJson,
): Promise<void> {
  await step(t, "the survivor starts a new archive with a full backup", async () => {
    const { archive, backups, warnings } = await untilRestorable(cluster);

    assertNotEquals(archive?.id, old.archive?.id);
    assertEquals(archive?.gaps, []);
    assertEquals(warnings, []);
    // Only an incremental backup has a parent.
    assertEquals(backups.map(({ parent }) => parent), [null]);
  });

  await step(t, "the old archive keeps its backups", async () => {
    const catalog = await listNames(join(repository.path, `${old.archive?.id}/catalog`));

    assertEquals(catalog, old.backups.map(({ id }) => id));
  });

  await step(t, "the survivor lacks the commit that it has missed", async () => {
    assertEquals(await onPrimary(cluster, "select to_regclass('late') is null"), "t");
  });

  await step(t, "the new archive passes a test restore", () => backupCtlOnPrimary(cluster, "verify"));
}

Deno.test("recover on a survivor that has missed backups", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...repository.flags, ...NO_SCHEDULED_VERIFY } }, async (cluster) => {
    const [firstBackup] = (await untilRestorable(cluster)).backups;
    const survivor = await firstStandby(cluster);
    const runOnSurvivor = await localCommandOf(survivor.agent);

    // While the survivor is down, the others replace the only backup that it knows.
    await survivor.kill();
    await onPrimary(cluster, "create table late as select 1");
    await backupCtlOnPrimary(cluster, "create missed --full --keep");
    await backupCtlOnPrimary(cluster, `delete ${firstBackup?.id} --yes`);
    const catalog = join(repository.path, await restorableArchiveId(cluster), "catalog");
    await until(async () => assertEquals((await listNames(catalog)).length, 1), {
      what: "the deleted backup leaves the catalog",
    });
    const old = await untilRestorable(cluster);
    const recover = await loseAllBut(cluster, survivor);

    await step(t, "recover --skip-archive succeeds", async () => {
      // Without the flag, recover refuses to give up commits that only the archive has.
      const { code, text } = await runOnSurvivor(`${recover} --skip-archive`);

      assertEquals(code, 0, text);
    });

    survivor.restart();
    await runNewArchiveSteps(t, cluster, repository, old);
  });
});

/**
 * Lets a cluster with a blocked repository start its archive only after `survivor` is down. The archive starts once
 * every node can use the repository, so an invalid key file on the primary holds it back.
 */
async function startArchiveWithout(survivor: PgNode, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { primary } = await cluster.settled();
  const keyFile = join(primary.agent.directory, BACKUP_KEYS_FILE);
  await Deno.writeTextFile(keyFile, "no key");
  await untilBackups(
    cluster,
    "the primary reports its invalid key",
    ({ health }) => BACKUP.invalidKey.test(`${health?.problems}`),
  );
  await repository.setBlocked(false);
  await untilBackups(cluster, "only that problem is left", ({ health }) => health?.problems.length === 1);

  await survivor.kill();
  await Deno.remove(keyFile);
  await untilRestorable(cluster);
}

Deno.test("recover on a survivor that knows neither the archive nor its key", async (t) => {
  await using repository = await createTestRepository();
  await repository.setBlocked(true);
  await withPgCluster({ flags: { ...repository.flags, ...NO_SCHEDULED_VERIFY } }, async (cluster) => {
    const survivor = await firstStandby(cluster);
    const runOnSurvivor = await localCommandOf(survivor.agent);
    await startArchiveWithout(survivor, cluster, repository);
    await onPrimary(cluster, "create table late as select 1");
    const old = await untilRestorable(cluster);
    const recover = await loseAllBut(cluster, survivor);

    await step(t, "recover refuses, naming the archive", async () => {
      const { text } = await runOnSurvivor(recover);

      assertMatch(text, ARCHIVE.continuedIn(old.archive?.id));
    });

    await step(t, "recover --skip-archive succeeds", async () => {
      const { code, text } = await runOnSurvivor(`${recover} --skip-archive`);

      assertEquals(code, 0, text);
    });

    survivor.restart();
    await runNewArchiveSteps(t, cluster, repository, old);
  });
});

async function recloneStandby(cluster: PgCluster): Promise<void> {
  await completeMemberTask(cluster, await firstStandby(cluster), "reinit");
}

/** Blocks the repository, writes WAL, and promotes a fresh clone, whose `pg_wal` therefore lacks that WAL. */
async function promoteFreshClone(cluster: PgCluster, repository: TestRepository): Promise<void> {
  await repository.setBlocked(true);
  await finishSegments(cluster, 2);
  await recloneStandby(cluster);
  await runCtl(cluster, "switchover --yes");
  await cluster.settled();
}

/** Makes every backlog empty and read-only, so that no node can save a segment. */
async function disableBacklogs(cluster: PgCluster): Promise<void> {
  for (const { agent } of cluster.nodes) {
    const backlog = join(agent.directory, BACKLOG_DIRECTORY);
    await Deno.mkdir(backlog, { recursive: true });
    await until(async () => assertEquals(await listNames(backlog), []), { what: "the backlog is empty" });
    await Deno.chmod(backlog, 0o555);
  }
}

Deno.test("unarchived WAL from before the primary was cloned", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ flags, size: 2, witness: true }, async (cluster) => {
    await untilRestorable(cluster);

    await t.step("is archived from a backlog if both nodes were re-cloned", async () => {
      await promoteFreshClone(cluster, repository);
      await recloneStandby(cluster);

      await repository.setBlocked(false);

      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    });

    await disableBacklogs(cluster);

    await t.step("is fetched from the other node if no backlog has it", async () => {
      await promoteFreshClone(cluster, repository);

      await repository.setBlocked(false);

      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
      await runBackupCtl(cluster, "verify");
    });

    await t.step("leaves a gap that a new backup follows if no node has it", async () => {
      await promoteFreshClone(cluster, repository);
      await recloneStandby(cluster);

      await repository.setBlocked(false);

      const { archive, backups } = await untilRestorable(cluster);
      assertEquals(archive?.gaps.length, 1);
      // The first backup can no longer be replayed to the present. The new one, after the gap, can.
      assertEquals(backups.map((backup) => backup.has_complete_wal), [false, true]);
    });
  });
});
