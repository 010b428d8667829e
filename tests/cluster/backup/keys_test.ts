/**
 * Tests that objects in the repository are authenticated with the backup key, and that the key can be rotated.
 * `forgeObject()` replaces an object with one that uses a given key, until it is disposed of. The kind "00000000" is
 * the first part of a base backup.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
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
  withPreview,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { untilLogged } from "../../kits/postgres/fault_kit.ts";
import { type ForgedKind, forgeObject, untilKeys } from "../../kits/postgres/forgery_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";

const signedWithUnknownKeyMessage = (backup: string): RegExp => new RegExp(`${backup} uses the unknown key`);

/** Asserts that a test restore fails and names the forged object. Returns its error output. */
async function verifyForged(
  cluster: PgCluster,
  repository: TestRepository,
  kind: ForgedKind,
  key: BackupKey,
): Promise<string> {
  await using forged = await forgeObject(cluster, repository, kind, key);
  const { code, err } = await tryCtl(cluster, "backup verify");
  assertEquals(code, 1, err);
  assertMatch(err, new RegExp(forged.name));
  return err;
}

async function refusesForgeries(cluster: PgCluster, repository: TestRepository): Promise<void> {
  await untilRestorable(cluster);
  await finishSegments(cluster, 1);
  for (const kind of ["manifest", "00000000", "wal"] as const) {
    assertMatch(
      await verifyForged(cluster, repository, kind, generateBackupKey()),
      /unknown key \w+, so it may be forged/,
    );
  }

  // Even with the right key, a manifest must be the one that the catalog records.
  const [key] = await untilKeys(cluster, 1);
  assertMatch(
    await verifyForged(cluster, repository, "manifest", present(key, "a key")),
    /does not match the backup catalog/,
  );
}

async function rotatesKey(cluster: PgCluster, repository: TestRepository): Promise<void> {
  await onPrimary(cluster, "create table kept as select 7 as id");
  // A backup replaces each one that was forged.
  const backupCount = (await untilRestorable(cluster)).backups.length;
  await runBackupCtl(cluster, "create before");

  await runShellOnNode(
    cluster.node(1).agent,
    docBlock("docs/runbooks/rotate-credentials.md#rotate", { rotate: "rotate --yes" }),
  );
  const [retiredKey] = await untilKeys(cluster, 2);
  await untilBackups(
    cluster,
    "a full backup follows",
    ({ backups }) => backups.length === backupCount + 2 && backups.at(-1)?.parent === null,
  );

  await finishSegments(cluster, 1);
  for (const kind of ["00000000", "wal"] as const) {
    assertMatch(await verifyForged(cluster, repository, kind, present(retiredKey, "a key")), /uses the retired key/);
  }
  await untilRestorable(cluster);
  await runBackupCtl(cluster, "verify");

  // A backup from before the rotation is restored only on request.
  const line = "pgraft ctl backup restore before";
  assertMatch(await runWithNodeFlags(flagsOfNode(cluster.node(1)), line, 1), /add --old-keys/);
  await withPreview(cluster.node(1), `${line} --old-keys`, async (session) => {
    assertEquals((await session.query("select id from kept")).rows, [["7"]]);
  });
}

async function warnsUntilConfirmed(cluster: PgCluster, repository: TestRepository): Promise<void> {
  assertEquals(await onPrimary(cluster, "select id from kept"), "7");
  await untilRestorable(cluster);
  assertMatch((await tryCtl(cluster, "health")).out, /backup key confirm/);

  assertMatch(
    await runShellOnNode(cluster.node(1).agent, `! pgraft ctl backup key confirm ${repository.keyFile} 2>&1`),
    /is missing from the copy/,
  );

  const [key] = await untilKeys(cluster, 1);
  await runShellOnNode(
    cluster.node(1).agent,
    docBlock("docs/operate/backups.md#confirm", {
      "/var/lib/pgraft": cluster.node(1).agent.directory,
      "/media/safe": repository.root,
    }),
  );

  assertNotMatch((await tryCtl(cluster, "health")).out, /backup key/);
  assertNotMatch(await runCtl(cluster, "backup list --json"), new RegExp(present(key, "a key").secret));
}

Deno.test("a backup repository with an automatically generated key", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags }, (cluster) =>
    runSteps(t, cluster, [
      ["a test restore rejects a forged object and names it", (cluster) => refusesForgeries(cluster, repository)],
      ["a retired key is trusted only with --old-keys", (cluster) => rotatesKey(cluster, repository)],
    ]));
  await t.step(
    "--unverified restores without the key, and health warns until a copy of the new key is confirmed",
    () =>
      withRestoredCluster(
        { size: 1, flags: { ...flags, "backup-encrypt": "true" } },
        docBlock("docs/runbooks/point-in-time-recovery.md#unverified", { "s3://backups/shop": repository.path }),
        (cluster) => warnsUntilConfirmed(cluster, repository),
      ),
  );
});

async function replaysNothingForged(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const standby = present((await cluster.standbys())[0], "a standby");
  await standby.kill();
  await finishSegments(cluster, 3);

  await using forged = await forgeObject(cluster, repository, "wal", generateBackupKey());
  const segment = await onPrimary(cluster, "select pg_walfile_name(pg_current_wal_lsn())");
  await finishSegments(cluster, 1);

  // Once the primary has removed that WAL, the standby can get it only from the archive.
  await onPrimary(cluster, "checkpoint", `select pg_drop_replication_slot('${slotName(standby.id)}')`);
  await until(
    async () =>
      await onPrimary(
          cluster,
          "select pg_logical_emit_message(true, 'test', '')",
          "checkpoint",
          "select min(name) from pg_ls_waldir() where length(name) = 24",
        ) >= segment || null,
    { what: "the primary has removed that WAL" },
  );

  standby.restart();
  await untilLogged(standby, signedWithUnknownKeyMessage(forged.name));
  await cluster.settled(BACKUP_WAIT_MS);
}

async function keepsItsKey(cluster: PgCluster): Promise<void> {
  const { backup_key: key } = await untilRestorable(cluster);
  await runCtl(cluster, "token secret rotate");

  const survivor = cluster.node(1);
  const { epoch } = await cluster.settled();
  const lost = [cluster.node(2), cluster.node(3)];
  for (const { agent } of lost) agent.freeze();
  await Promise.all(lost.map((node) => node.kill()));
  await until(async () => await survivor.agent.client.leaderId() === 0 || null, {
    what: "the survivor knows no leader",
  });

  const { code, text } = await (await localCommandOf(survivor.agent))("recover --lost 2,3 --skip-archive");
  assertEquals(code, 0, text);
  await cluster.untilWritable(epoch);

  assertEquals((await untilRestorable(cluster)).backup_key, key);
  assertEquals((await tryCtl(cluster, "backup verify")).code, 0);
}

Deno.test("a three-node cluster with a backup repository", async (t) => {
  await using repository = await createTestRepository();
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...repository.flags,
    "backup-test-interval": "0",
  };
  await withPgCluster({ flags, parameters: { wal_keep_size: "0" } }, (cluster) =>
    runSteps(t, cluster, [
      ["a standby does not replay forged WAL from the archive", (cluster) => replaysNothingForged(cluster, repository)],
      ["the backup key survives a rotation of the cluster secret and a recovery", keepsItsKey],
    ]));
});
