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
  finishSegments,
  makeTestTarget,
  onPrimary,
  runBackupCtl,
  type TestTarget,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { ctlSocketOf, runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { completeMemberTask } from "../../kits/postgres/scenario_kit.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

/** Loses all nodes but the survivor, which is down already. Returns the line that recovers it. */
async function loseOthers(cluster: PgCluster, survivor: PgNode): Promise<string> {
  const lost = cluster.nodes.filter((node) => node !== survivor);
  for (const { agent } of lost) agent.freeze();
  await Promise.all(lost.map((node) => node.kill()));
  return `recover --lost ${lost.map(({ id }) => id)}`;
}

/** Runs `ctl backup …` while members are down. */
async function backupCtl(cluster: PgCluster, words: string): Promise<void> {
  const api = ctlSocketOf(cluster, (await cluster.opened()).primary.id);
  const { code, err } = await runMain(["ctl", "--api", api, "backup", ...words.split(" "), "-t", "240"]);
  assertEquals(code, 0, err);
}

async function assertNewArchive(cluster: PgCluster, { path }: TestTarget, before: BackupsJson): Promise<void> {
  const { archive, backups, warnings } = await untilRestorable(cluster);
  assertNotEquals(archive?.id, before.archive?.id);
  assertEquals([archive?.gaps, warnings, backups.map(({ parent }) => parent)], [[], [], [null]]);
  assertEquals(await listNames(join(path, `${before.archive?.id}/catalog`)), before.backups.map(({ id }) => id));
  assertEquals(await onPrimary(cluster, "select to_regclass('late') is null"), "t");
  await backupCtl(cluster, "verify");
}

Deno.test("after recover, the backups that the survivor has missed stay in the old archive", async () => {
  await using target = await makeTestTarget();
  await withPgCluster({ flags: { ...target.flags, "backup-test-interval": "0" } }, async (cluster) => {
    const [first] = (await untilRestorable(cluster)).backups;
    const survivor = present((await cluster.standbys())[0], "a standby");
    const command = await localCommandOf(survivor.agent);
    await survivor.kill();
    await onPrimary(cluster, "create table late as select 1");
    await backupCtl(cluster, "create missed --full --keep");
    await backupCtl(cluster, `delete ${first?.id} --yes`);
    const catalog = join(target.path, `${(await untilRestorable(cluster)).archive?.id}/catalog`);
    await until(async () => assertEquals((await listNames(catalog)).length, 1) ?? true, { what: "it is removed" });
    const before = await untilRestorable(cluster);
    const done = await command(`${await loseOthers(cluster, survivor)} --skip-archive`);
    assertEquals(done.code, 0, done.text);
    survivor.restart();
    await assertNewArchive(cluster, target, before);
  });
});

Deno.test("recover refuses an archive that the survivor never knew, even without its key", async () => {
  await using target = await makeTestTarget();
  await target.setBlocked(true);
  await withPgCluster({ flags: { ...target.flags, "backup-test-interval": "0" } }, async (cluster) => {
    const survivor = present((await cluster.standbys())[0], "a standby");
    const command = await localCommandOf(survivor.agent);
    const keysOf = ({ agent }: PgNode): string => join(agent.directory, BACKUP_KEYS_FILE);
    const { primary } = await cluster.settled();
    // The archive begins when the last member can use the target.
    await Deno.writeTextFile(keysOf(primary), "no key");
    await untilBackups(
      cluster,
      "the primary has no use for it",
      ({ health }) => BACKUP.invalidKey.test(`${health?.problems}`),
    );
    await target.setBlocked(false);
    await untilBackups(cluster, "the others have reported", ({ health }) => health?.problems.length === 1);
    await survivor.kill();
    await Deno.remove(keysOf(primary));
    await untilRestorable(cluster);
    await onPrimary(cluster, "create table late as select 1");
    const before = await untilRestorable(cluster);
    const line = await loseOthers(cluster, survivor);
    const refused = await command(line);
    assertMatch(refused.text, ARCHIVE.continuedIn(before.archive?.id));
    const done = await command(`${line} --skip-archive`);
    assertEquals(done.code, 0, done.text);
    survivor.restart();
    await assertNewArchive(cluster, target, before);
  });
});

Deno.test("WAL from before a clone", async (t) => {
  await using target = await makeTestTarget();
  const flags = { ...target.flags, "backup-test-interval": "0" };
  await withPgCluster({ flags, size: 2, witness: true }, async (cluster) => {
    await untilRestorable(cluster);
    const cloneStandby = async (): Promise<void> =>
      await completeMemberTask(cluster, present((await cluster.standbys())[0], "a standby"), "reinit");
    const promoteClone = async (): Promise<void> => {
      await target.setBlocked(true);
      await finishSegments(cluster, 2);
      await cloneStandby();
      await runCtl(cluster, "switchover --yes");
      await cluster.settled();
    };
    await t.step("is archived although both members were cloned in quick succession", async () => {
      await promoteClone();
      await cloneStandby();
      await target.setBlocked(false);
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
    });
    // From here on no member can save a segment.
    for (const { agent } of cluster.nodes) {
      const backlog = join(agent.directory, BACKLOG_DIRECTORY);
      await Deno.mkdir(backlog, { recursive: true });
      await until(async () => assertEquals(await listNames(backlog), []) ?? true, { what: "the backlog is empty" });
      await Deno.chmod(backlog, 0o555);
    }
    await t.step("comes from the other member", async () => {
      await promoteClone();
      await target.setBlocked(false);
      assertEquals((await untilRestorable(cluster)).archive?.gaps, []);
      await runBackupCtl(cluster, "verify");
    });
    await t.step("is reported as a gap if nobody has it, and a backup follows", async () => {
      await promoteClone();
      await cloneStandby();
      await target.setBlocked(false);
      const { archive, backups } = await untilRestorable(cluster);
      assertEquals([archive?.gaps.length, backups.map((one) => one.has_complete_wal)], [1, [false, true]]);
    });
  });
});
