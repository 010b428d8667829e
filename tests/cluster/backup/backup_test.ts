import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { dirname } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { handOutSecret } from "../../kits/nodes/recover_kit.ts";
import { until } from "../../kits/nodes/until.ts";
import {
  assertHasRows,
  createTestRepository,
  flagsOfNode,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  type TestRepository,
  untilBackups,
  untilRestorable,
  withPreview,
} from "../../kits/postgres/backup_kit.ts";
import { forgeObject, untilKeys } from "../../kits/postgres/forgery_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { CONTENT_QUERY, losesTheSite, makesIncrementalBackup } from "./steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

import { RESTORE } from "../../wording/patterns/restore.ts";

const signedWithReplacedKeyMessage = (backup: string): RegExp => new RegExp(`${backup} uses the retired key .* forged`);

async function recoversDroppedTable(cluster: PgCluster): Promise<void> {
  await onPrimary(
    cluster,
    "create table orders as select generate_series(1, 7) as id",
    "alter table orders owner to app; grant create on schema public to app",
  );
  const { archive } = await untilRestorable(cluster);

  await onPrimary(cluster, "drop table orders");
  await untilRestorable(cluster);

  const node = cluster.node(2);
  const restoreCommand = docBlock("docs/runbooks/point-in-time-recovery.md#rescue", {
    "14:05:30": new Date(archive?.archived_at_ms ?? 0).toISOString(),
  });
  await withPreview(node, restoreCommand, async (session, socketDir) => {
    await assertRejects(() => session.query("delete from orders"), Error, "read-only");
    const copyBack = docBlock("docs/runbooks/point-in-time-recovery.md#copy-back", {
      "/var/lib/pgraft/run": socketDir,
      "-h db1 -p 7432": `-h 127.0.0.1 -p ${node.router.readWrite}`,
      shop: "postgres",
    });
    await runShellOnNode(node.agent, `PATH=${dirname(findProgram("pg_dump"))}:$PATH\n${copyBack}`);
  });

  assertEquals(await onPrimary(cluster, "select count(*) from orders"), "7");
  assertEquals(await pathExists(`${node.dataDir}.pgraft-preview`), false);
}

async function refusesBadInput(cluster: PgCluster): Promise<void> {
  const flags = flagsOfNode(cluster.node(1));
  for (
    const [args, expectedError] of [
      ["--to latest", /Node 1 already has data/],
      [
        "--preview --to 2020-01-01T00:00Z",
        /Cannot restore 2020.* Available recovery windows:\n +archive \S+: \S+Z to \S+Z/,
      ],
      [`--preview --to latest --backup-key-file ${cluster.root}/token`, BACKUP.invalidKey],
    ] as const
  ) {
    assertMatch(await runWithNodeFlags(flags, `pgraft restore ${args}`, 1), expectedError);
  }

  // `whole` is the full backup of an earlier step, and the parent of an incremental one.
  assertMatch((await tryCtl(cluster, "backup delete whole --yes")).err, /depends on this backup/);
  assertMatch((await tryCtl(cluster, "backup create whole")).err, /named whole already/);
  assertMatch((await tryCtl(cluster, `backup setup ${cluster.root}/absent --yes`)).err, /node3: .*mount it/);
}

async function testsItsFirstBackup(cluster: PgCluster): Promise<void> {
  const { jobs } = await untilBackups(
    cluster,
    "a test restore has ended",
    ({ jobs }) => jobs.some(({ kind, state }) => kind === "test" && /done|failed/.test(state)),
  );
  assertMatch(jobs.at(-1)?.text ?? "", /\d{4} page checksums were verified/);
  assertMatch(
    await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backups.md#list")),
    /Restorable to .* ago, tested .* ago[^]* full /,
  );
}

async function distrustsAReplacedKey(cluster: PgCluster, repository: TestRepository): Promise<void> {
  const { backups } = await untilRestorable(cluster);
  const [retiredKey] = await untilKeys(cluster, 1);

  await runCtl(cluster, "backup key rotate --yes");
  await untilBackups(cluster, "a backup has the new key", (now) => now.backups.length > backups.length);
  await untilKeys(cluster, 2);

  {
    await using forged = await forgeObject(cluster, repository, "manifest", present(retiredKey, "a key"));
    assertMatch(
      (await tryCtl(cluster, "backup verify")).err,
      signedWithReplacedKeyMessage(forged.name),
    );
  }

  await untilBackups(cluster, "another backup replaces it", (now) => now.backups.length > backups.length + 1);
  await untilRestorable(cluster);
  await runBackupCtl(cluster, "verify");
}

/** Follows docs/runbooks/point-in-time-recovery.md on the same machines. */
async function restoresInPlace(cluster: PgCluster, repository: TestRepository): Promise<void> {
  await runCtl(cluster, "config set work_mem=7MB");
  await runBackupCtl(cluster, "create");
  const { backup_key: key } = await untilRestorable(cluster);
  const content = await onPrimary(cluster, CONTENT_QUERY);
  // Fails over while the repository is blocked, and then kills all nodes.

  const rows = await losesTheSite(cluster, repository.setBlocked);

  const restoreCommand = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
    "s3://backups/shop": repository.path,
    "/media/safe": `${cluster.node(1).agent.directory}.old`,
  });
  for (const { agent } of cluster.nodes) {
    await Deno.rename(agent.directory, `${agent.directory}.old`);
    if (agent === cluster.node(1).agent) {
      // Without the backup key, the restore is refused.
      assertMatch(
        await runWithNodeFlags([`--config=${agent.configFile}`], "pgraft restore --to latest", 1),
        /--backup-key-file.*add --unverified/,
      );
    }
    await runWithNodeFlags([`--config=${agent.configFile}`], restoreCommand);
  }

  const restored = cluster.node(1);
  restored.restart();
  for (const node of cluster.nodes.slice(1)) {
    await until(() => handOutSecret(restored.agent, node.agent).then(() => true), { what: "the new secret is copied" });
    node.restart();
  }
  await cluster.settled();

  await assertHasRows(cluster, rows);
  assertEquals(await onPrimary(cluster, CONTENT_QUERY), content);
  assertEquals(await onPrimary(cluster, "show work_mem"), "7MB");
  assertEquals((await untilRestorable(cluster)).backup_key, key);

  // The restored cluster has started a second archive. Only its own `ctl` knows which one is meant.
  const flags = flagsOfNode(cluster.node(1));
  assertMatch(await runWithNodeFlags(flags, "pgraft restore --preview --to latest", 1), /several archives/);
  assertMatch(await runWithNodeFlags(flags, "pgraft ctl backup restore --time latest --dry-run"), RESTORE.possible);
}

Deno.test("a cluster with a backup repository", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags } }, (cluster) =>
    runSteps(t, cluster, [
      ["takes and tests its first backup automatically", testsItsFirstBackup],
      ["stores only changed pages in an incremental backup", makesIncrementalBackup],
      ["recovers a dropped table from a preview", recoversDroppedTable, "pg_dump", "psql"],
      ["rejects invalid commands with a hint", refusesBadInput],
      [
        "rotates its key, and rejects objects forged with the retired one",
        (cluster) => distrustsAReplacedKey(cluster, repository),
      ],
      [
        "is restored from the archive alone, including rows from a failover while the repository was blocked",
        (cluster) => restoresInPlace(cluster, repository),
      ],
    ]));
});
