/**
 * Tests what the archive does when a new primary lacks part of its history: after `recover` on a lagging node, or after
 * a freshly cloned node is promoted.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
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
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Kills all nodes but the survivor, which is already down. Returns the `recover` command for it. */
async function loseOthers(cluster: PgCluster, survivor: PgNode): Promise<string> {
  const lost = cluster.nodes.filter((node) => node !== survivor);
  for (const { agent } of lost) agent.freeze();
  await Promise.all(lost.map((node) => node.kill()));
  return `recover --lost ${lost.map(({ id }) => id)}`;
}

/** Runs `ctl backup ARGS` on the primary. Works while other nodes are down. */
async function backupCtl(cluster: PgCluster, args: string): Promise<void> {
  const api = ctlSocketOf(cluster, (await cluster.untilWritable()).primary.id);
  const { code, err } = await runMain(["ctl", "--api", api, "backup", ...args.split(" "), "-t", "240"]);
  assertEquals(code, 0, err);
}

/** Asserts that the cluster has started a new archive without the table `late`, and left the old one intact. */
async function assertNewArchive(cluster: PgCluster, { path }: TestRepository, before: BackupsJson): Promise<void> {
  const { archive, backups, warnings } = await untilRestorable(cluster);
  assertNotEquals(archive?.id, before.archive?.id);
  assertEquals([archive?.gaps, warnings, backups.map(({ parent }) => parent)], [[], [], [null]]);
  assertEquals(await listNames(join(path, `${before.archive?.id}/catalog`)), before.backups.map(({ id }) => id));
  assertEquals(await onPrimary(cluster, "select to_regclass('late') is null"), "t");
  await backupCtl(cluster, "verify");
}

Deno.test("after recover, backups that the survivor missed stay in the old archive", async () => {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...repository.flags, "backup-test-interval": "0" } }, async (cluster) => {
    const [first] = (await untilRestorable(cluster)).backups;
    const survivor = present((await cluster.standbys())[0], "a standby");
    const command = await localCommandOf(survivor.agent);

    // While the survivor is down, the others replace the only backup that it knows.
    await survivor.kill();
    await onPrimary(cluster, "create table late as select 1");
    await backupCtl(cluster, "create missed --full --keep");
    await backupCtl(cluster, `delete ${first?.id} --yes`);
    const catalog = join(repository.path, `${(await untilRestorable(cluster)).archive?.id}/catalog`);
    await until(async () => assertEquals((await listNames(catalog)).length, 1) ?? true, {
      what: "the deleted backup leaves the catalog",
    });
    const before = await untilRestorable(cluster);

    const recovery = await command(`${await loseOthers(cluster, survivor)} --skip-archive`);
    assertEquals(recovery.code, 0, recovery.text);
    survivor.restart();

    await assertNewArchive(cluster, repository, before);
  });
});

Deno.test("recover refuses when an archive unknown to the survivor exists, even without its key", async () => {
  await using repository = await createTestRepository();
  await repository.setBlocked(true);
  await withPgCluster({ flags: { ...repository.flags, "backup-test-interval": "0" } }, async (cluster) => {
    const survivor = present((await cluster.standbys())[0], "a standby");
    const command = await localCommandOf(survivor.agent);
    const keysOf = ({ agent }: PgNode): string => join(agent.directory, BACKUP_KEYS_FILE);
    const { primary } = await cluster.settled();

    // The archive starts once every node can use the repository. An invalid key on the primary delays that until
    // the survivor is down.
    await Deno.writeTextFile(keysOf(primary), "no key");
    await untilBackups(
      cluster,
      "the primary reports its invalid key",
      ({ health }) => BACKUP.invalidKey.test(`${health?.problems}`),
    );
    await repository.setBlocked(false);
    await untilBackups(cluster, "the others have reported", ({ health }) => health?.problems.length === 1);

    await survivor.kill();
    await Deno.remove(keysOf(primary));
    await untilRestorable(cluster);
    await onPrimary(cluster, "create table late as select 1");
    const before = await untilRestorable(cluster);

    const line = await loseOthers(cluster, survivor);
    const refused = await command(line);
    assertMatch(refused.text, ARCHIVE.continuedIn(before.archive?.id));

    const recovery = await command(`${line} --skip-archive`);
    assertEquals(recovery.code, 0, recovery.text);
    survivor.restart();

    await assertNewArchive(cluster, repository, before);
  });
});

Deno.test("WAL written before the primary was cloned", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ flags, size: 2, witness: true }, async (cluster) => {
    await untilRestorable(cluster);

    const cloneStandby = async (): Promise<void> =>
      await completeMemberTask(cluster, present((await cluster.standbys())[0], "a standby"), "reinit");
    const promoteClone = async (): Promise<void> => {
      await repository.setBlocked(true);
      await finishSegments(cluster, 2);
      await cloneStandby();
      await runCtl(cluster, "switchover --yes");
      await cluster.settled();
    };

    await t.step("is archived even if both nodes were re-cloned in quick succession", async () => {
      await promoteClone();
      await cloneStandby();
      await repository.setBlocked(false);
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    });

    // Make the backlogs read-only, so that no node can save a segment from here on.
    for (const { agent } of cluster.nodes) {
      const backlog = join(agent.directory, BACKLOG_DIRECTORY);
      await Deno.mkdir(backlog, { recursive: true });
      await until(async () => assertEquals(await listNames(backlog), []) ?? true, { what: "the backlog is empty" });
      await Deno.chmod(backlog, 0o555);
    }

    await t.step("is fetched from the other node", async () => {
      await promoteClone();
      await repository.setBlocked(false);
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
      await runBackupCtl(cluster, "verify");
    });

    await t.step("is reported as missing if no node has it, and a new backup follows", async () => {
      await promoteClone();
      await cloneStandby();
      await repository.setBlocked(false);
      const { archive, backups } = await untilRestorable(cluster);
      assertEquals([archive?.gaps.length, backups.map((backup) => backup.has_complete_wal)], [1, [false, true]]);
    });
  });
});
