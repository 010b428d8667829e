/**
 * Tests that objects in the repository are authenticated with the backup key, and that the key can be rotated. The
 * steps of each test share a cluster and run in order.
 *
 * - `forgeObject()` rewrites an object with a given key, until it is disposed of. The object is the newest backup's
 *   manifest or first part, or the newest complete WAL segment.
 * - A test restore is what `backup verify` runs.
 * - A rotation retires the previous key. Nodes keep it, to read older backups on request.
 *
 * A cluster takes its first backup by itself. `untilRestorable()` waits until every commit is archived and no backup
 * job runs, and returns `backup list --json`. `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that
 * succeeds.
 *
 * @module
 */
import { assertEquals, assertGreaterOrEqual, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../../base/mod.ts";
import type { BackupKey } from "../../../pg/backup/archive/mod.ts";
import { slotName } from "../../../pg/cluster/mod.ts";
import { generateBackupKey } from "../../../server/backup/key_files.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { type ForgedKind, forgeObject, untilKeys } from "../../kits/postgres/forgery_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { step } from "../../kits/steps.ts";
import { EXIT_FAILURE, FIRST_PART, firstStandby, killAtOnce, NO_SCHEDULED_VERIFY, queryPreview } from "./support.ts";

const UNKNOWN_KEY = /unknown key \w+, so it may be forged/;
const RETIRED_KEY = /uses the retired key/;

Deno.test("a backup repository with an automatically generated key", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };

  await withPgCluster({ size: 1, flags }, async (cluster) => {
    await runForgerySteps(t, cluster, repository);
    await runRotationSteps(t, cluster, repository);
  });

  // The keys were deleted with that cluster.
  await withRestoredCluster(
    { size: 1, flags: { ...flags, "backup-encrypt": "true" } },
    docBlock("docs/runbooks/point-in-time-recovery.md#unverified", { "s3://backups/shop": repository.path }),
    (restored) => runNewKeySteps(t, restored, repository),
  );
});

/** Forges an object, asserts that a test restore fails and names it, and returns that error. */
async function verifyForged(
  cluster: PgCluster,
  repository: TestRepository,
  kind: ForgedKind,
  key: BackupKey,
): Promise<string> {
  await using forged = await forgeObject(cluster, repository, kind, key);
  const { code, err } = await tryCtl(cluster, "backup verify");
  assertEquals(code, EXIT_FAILURE, err);
  assertStringIncludes(err, forged.name);
  return err;
}

/** Waits until node 1 has that many keys, and returns the oldest. */
async function oldestKey(cluster: PgCluster, { keyCount }: { keyCount: number }): Promise<BackupKey> {
  const [oldest] = await untilKeys(cluster, keyCount);
  return present(oldest, "a key");
}

async function runForgerySteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  await untilRestorable(cluster);
  await finishSegments(cluster, 1);

  await step(t, "a test restore rejects a manifest with an unknown key", async () => {
    assertMatch(await verifyForged(cluster, repository, "manifest", generateBackupKey()), UNKNOWN_KEY);
  });

  await step(t, "a test restore rejects a backup part with an unknown key", async () => {
    assertMatch(await verifyForged(cluster, repository, FIRST_PART, generateBackupKey()), UNKNOWN_KEY);
  });

  await step(t, "a test restore rejects WAL with an unknown key", async () => {
    assertMatch(await verifyForged(cluster, repository, "wal", generateBackupKey()), UNKNOWN_KEY);
  });

  await step(t, "a test restore rejects a changed manifest even with the right key", async () => {
    const rightKey = await oldestKey(cluster, { keyCount: 1 });

    const error = await verifyForged(cluster, repository, "manifest", rightKey);

    assertMatch(error, /does not match the backup catalog/);
  });
}

async function runRotationSteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  await onPrimary(cluster, "create table kept as select 7 as id");
  // Each forged backup has been replaced by a new one, so count them.
  const { backups: earlierBackups } = await untilRestorable(cluster);
  await runBackupCtl(cluster, "create before");
  const countBeforeRotation = earlierBackups.length + 1; // With the backup named "before".
  const restoreOldBackup = "pgraft ctl backup restore before";

  const rotate = docBlock("docs/runbooks/rotate-credentials.md#rotate", { rotate: "rotate --yes" });
  await runShellOnNode(cluster.node(1).agent, rotate);
  const retiredKey = await oldestKey(cluster, { keyCount: 2 });

  await step(t, "a full backup follows a rotation", async () => {
    await untilBackups(cluster, "a full backup follows", ({ backups }) => {
      // Only an incremental backup has a parent.
      const isNewestFull = backups.at(-1)?.parent === null;
      return backups.length === countBeforeRotation + 1 && isNewestFull;
    });
  });

  await finishSegments(cluster, 1);

  await step(t, "a test restore rejects a new backup part with the retired key", async () => {
    assertMatch(await verifyForged(cluster, repository, FIRST_PART, retiredKey), RETIRED_KEY);
  });

  await step(t, "a test restore rejects new WAL with the retired key", async () => {
    assertMatch(await verifyForged(cluster, repository, "wal", retiredKey), RETIRED_KEY);
  });

  await step(t, "a test restore passes once nothing is forged", async () => {
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "verify");
  });

  await step(t, "a restore of a backup from before the rotation asks for --old-keys", async () => {
    const refusal = await runWithNodeFlags(flagsOfNode(cluster.node(1)), restoreOldBackup, EXIT_FAILURE);

    assertMatch(refusal, /add --old-keys/);
  });

  await step(t, "--old-keys restores a backup from before the rotation", async () => {
    const rows = await queryPreview(cluster.node(1), `${restoreOldBackup} --old-keys`, "select id from kept");

    assertEquals(rows, [["7"]]);
  });
}

/** For a cluster that was restored without the key, and so has generated a new one. */
async function runNewKeySteps(t: Deno.TestContext, cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { agent } = cluster.node(1);

  await step(t, "--unverified restores the data without the key", async () => {
    // The first cluster has written this row before its rotation.
    assertEquals(await onPrimary(cluster, "select id from kept"), "7");
  });

  await step(t, "health asks the operator to confirm a copy of the new key", async () => {
    await untilRestorable(cluster);

    assertMatch((await tryCtl(cluster, "health")).out, /backup key confirm/);
  });

  await step(t, "key confirm refuses a file with another key", async () => {
    // With the shell's `!`, the script succeeds only if the command fails.
    const output = await runShellOnNode(agent, `! pgraft ctl backup key confirm ${repository.keyFile} 2>&1`);

    assertMatch(output, /is missing from the copy/);
  });

  const newKey = await oldestKey(cluster, { keyCount: 1 });

  await step(t, "confirming a copy as the guide says clears the warning", async () => {
    const script = docBlock("docs/operate/backups.md#confirm", {
      "/var/lib/pgraft": agent.directory,
      "/media/safe": repository.root,
    });

    await runShellOnNode(agent, script);

    assertNotMatch((await tryCtl(cluster, "health")).out, /backup key/);
  });

  await step(t, "backup list does not reveal the key", async () => {
    assertNotMatch(await runCtl(cluster, "backup list --json"), new RegExp(newKey.secret));
  });
}

/** Makes the primary remove all finished WAL segments, so that a stopped standby can get them only from the archive. */
async function removeWalNeededBy(standby: PgNode, cluster: PgCluster): Promise<void> {
  const currentSegment = await onPrimary(cluster, "select pg_walfile_name(pg_current_wal_lsn())");
  await finishSegments(cluster, 1);
  await onPrimary(cluster, "checkpoint", `select pg_drop_replication_slot('${slotName(standby.id)}')`);
  await until(async () => {
    // Only the names of segments have 24 characters.
    const oldestSegment = await onPrimary(
      cluster,
      "select pg_logical_emit_message(true, 'test', '')",
      "checkpoint",
      "select min(name) from pg_ls_waldir() where length(name) = 24",
    );
    assertGreaterOrEqual(oldestSegment, currentSegment);
  }, { what: "the primary has removed that WAL" });
}

/** Kills nodes 2 and 3, and makes node 1 a cluster of its own. */
async function recoverOnNode1(cluster: PgCluster): Promise<void> {
  const { agent } = cluster.node(1);
  const { epoch } = await cluster.settled();
  await killAtOnce([cluster.node(2), cluster.node(3)]);
  // The ID 0 stands for no node.
  await until(async () => assertEquals(await agent.client.leaderId(), 0), { what: "the survivor knows no leader" });

  const runOnNode1 = await localCommandOf(agent);
  const { code, text } = await runOnNode1("recover --lost 2,3 --skip-archive");
  assertEquals(code, 0, text);
  await cluster.untilWritable(epoch);
}

Deno.test("the backup key of a three-node cluster", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ flags, parameters: { wal_keep_size: "0" } }, async (cluster) => {
    await step(t, "keeps a standby from replaying forged WAL from the archive", async () => {
      const standby = await firstStandby(cluster);
      await standby.kill();
      await finishSegments(cluster, 3);
      await using forged = await forgeObject(cluster, repository, "wal", generateBackupKey());
      await removeWalNeededBy(standby, cluster);

      standby.restart();

      await untilLogged(standby, new RegExp(`${forged.name} uses the unknown key`));
      await cluster.settled(BACKUP_WAIT_MS);
    });

    await step(t, "survives a recovery after a rotation of the cluster secret", async () => {
      const { backup_key: keyBefore } = await untilRestorable(cluster);

      await runCtl(cluster, "token secret rotate");
      await recoverOnNode1(cluster);

      assertEquals((await untilRestorable(cluster)).backup_key, keyBefore);
      assertEquals((await tryCtl(cluster, "backup verify")).code, 0);
    });
  });
});
