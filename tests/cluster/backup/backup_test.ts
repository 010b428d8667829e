/**
 * Follows a cluster of three nodes from its first backup to a full restore. The steps share it, and run in order.
 *
 * A repository holds an archive for each cluster: its base backups and WAL, signed with the backup key. A preview is a
 * temporary read-only server that is restored from it. `untilRestorable()` waits until the archive has every commit,
 * and returns the status of the backups. `docBlock()` takes a command from the documentation, with replacements.
 *
 * @module
 */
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
import { type ClusterStep, LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { findProgram } from "../../kits/programs.ts";
import { CONTENT_QUERY, losesTheSite, makesIncrementalBackup } from "./steps.ts";
import { EXIT_FAILURE } from "./support.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { RESTORE } from "../../wording/patterns/restore.ts";

Deno.test("a cluster with a backup repository", async (t) => {
  await using repository = await createTestRepository();
  await withPgCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...repository.flags } }, (cluster) =>
    // A step's further elements name the programs without which it is skipped.
    runSteps(t, cluster, [
      ["tests its first backup automatically", testsItsFirstBackup],
      ["lists that backup as tested", listsTheTestedBackup],
      // From steps.ts: after a few changes, the incremental backup must be under a quarter of the full one's size.
      ["stores only changed pages in an incremental backup", makesIncrementalBackup],
      ["recovers a dropped table from a read-only preview", recoversDroppedTable, "pg_dump", "psql"],
      ["removes the preview's data afterwards", hasRemovedThePreview, "pg_dump", "psql"],
      ...REFUSALS,
      ...keyRotationSteps(repository),
      ...restoreSteps(repository),
    ]));
});

async function testsItsFirstBackup(cluster: PgCluster): Promise<void> {
  const { jobs } = await untilBackups(
    cluster,
    "a test restore has ended",
    ({ jobs }) => jobs.some(({ kind, state }) => kind === "test" && /done|failed/.test(state)),
  );

  // Even an empty cluster has thousands of pages.
  assertMatch(jobs.at(-1)?.text ?? "", /\d{4} page checksums were verified/);
}

async function listsTheTestedBackup(cluster: PgCluster): Promise<void> {
  const listing = await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/backups.md#list"));

  assertMatch(listing, /Restorable to .* ago, tested .* ago[^]* full /);
}

/** Creates the table orders with seven rows, and drops it. Returns a time at which it existed. */
async function createAndDropOrders(cluster: PgCluster): Promise<string> {
  await onPrimary(
    cluster,
    "create table orders as select generate_series(1, 7) as id",
    "alter table orders owner to app; grant create on schema public to app",
  );
  const { archive } = await untilRestorable(cluster);
  await onPrimary(cluster, "drop table orders");
  await untilRestorable(cluster);
  return new Date(archive?.archived_at_ms ?? 0).toISOString();
}

async function recoversDroppedTable(cluster: PgCluster): Promise<void> {
  const beforeDrop = await createAndDropOrders(cluster);
  const node = cluster.node(2);
  // The runbook's command is pgraft ctl backup restore --time 14:05:30.
  const restoreCommand = docBlock("docs/runbooks/point-in-time-recovery.md#rescue", { "14:05:30": beforeDrop });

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
}

async function hasRemovedThePreview(cluster: PgCluster): Promise<void> {
  assertEquals(await pathExists(`${cluster.node(2).dataDir}.pgraft-preview`), false);
}

/** Runs a `pgraft restore` on node 1 that must fail, and returns its output. */
function failedRestore(cluster: PgCluster, args: string): Promise<string> {
  return runWithNodeFlags(flagsOfNode(cluster.node(1)), `pgraft restore ${args}`, EXIT_FAILURE);
}

async function ctlError(cluster: PgCluster, command: string): Promise<string> {
  return (await tryCtl(cluster, command)).err;
}

/** These need the full backup named "whole", which {@linkcode makesIncrementalBackup} has built another one on. */
const REFUSALS: readonly ClusterStep[] = [
  ["refuses to restore over a node's data", async (cluster) => {
    assertMatch(await failedRestore(cluster, "--to latest"), /Node 1 already has data/);
  }],
  ["lists the recovery windows if a time is outside them", async (cluster) => {
    const output = await failedRestore(cluster, "--preview --to 2020-01-01T00:00Z");

    assertMatch(output, /Cannot restore 2020.* Available recovery windows:\n +archive \S+: \S+Z to \S+Z/);
  }],
  ["refuses a file that is not a backup key", async (cluster) => {
    const output = await failedRestore(cluster, `--preview --to latest --backup-key-file ${cluster.root}/token`);

    assertMatch(output, BACKUP.invalidKey);
  }],
  ["refuses to delete the parent of an incremental backup", async (cluster) => {
    assertMatch(await ctlError(cluster, "backup delete whole --yes"), /depends on this backup/);
  }],
  ["refuses a second backup with the same name", async (cluster) => {
    assertMatch(await ctlError(cluster, "backup create whole"), /named whole already/);
  }],
  ["refuses a repository that its nodes cannot see", async (cluster) => {
    assertMatch(await ctlError(cluster, `backup setup ${cluster.root}/absent --yes`), /node3: .*mount it/);
  }],
];

/** The steps of a rotation of the backup key. */
function keyRotationSteps(repository: TestRepository): ClusterStep[] {
  let backupsBefore = 0;
  let retiredKey: Awaited<ReturnType<typeof untilKeys>>[number] | undefined;
  return [
    ["takes a new backup after a key rotation", async (cluster) => {
      backupsBefore = (await untilRestorable(cluster)).backups.length;
      [retiredKey] = await untilKeyCount(cluster, { keys: 1 });

      await runCtl(cluster, "backup key rotate --yes");

      await untilBackups(cluster, "a backup has the new key", ({ backups }) => backups.length > backupsBefore);
      await untilKeyCount(cluster, { keys: 2 });
    }],
    ["rejects a manifest that was forged with the retired key", async (cluster) => {
      // This rewrites the newest backup's manifest, with valid checksums, until the step ends.
      await using forged = await forgeObject(cluster, repository, "manifest", present(retiredKey, "a key"));

      const error = await ctlError(cluster, "backup verify");

      assertMatch(error, new RegExp(`${forged.name} uses the retired key .* forged`));
    }],
    ["replaces the forged backup with a valid one", async (cluster) => {
      // One more backup has followed the rotation. This waits for a second.
      await untilBackups(cluster, "another backup replaces it", ({ backups }) => backups.length > backupsBefore + 1);
      await untilRestorable(cluster);

      await runBackupCtl(cluster, "verify");
    }],
  ];
}

/** Waits until node 1 has at least so many backup keys, and returns them. */
function untilKeyCount(cluster: PgCluster, { keys }: { keys: number }): ReturnType<typeof untilKeys> {
  return untilKeys(cluster, keys);
}

/** Starts node 1, which has the restored data, and then the others with its new cluster secret. */
async function startRestoredNodes(cluster: PgCluster): Promise<void> {
  const restored = cluster.node(1);
  restored.restart();
  for (const node of cluster.nodes.filter((node) => node !== restored)) {
    await until(() => handOutSecret(restored.agent, node.agent).then(() => true), { what: "the new secret is copied" });
    node.restart();
  }
  await cluster.settled();
}

/** The steps that lose all nodes, and then follow docs/runbooks/point-in-time-recovery.md on the same machines. */
function restoreSteps(repository: TestRepository): ClusterStep[] {
  let keyBefore: unknown;
  let contentBefore = "";
  let archivedRows: Awaited<ReturnType<typeof losesTheSite>> = [];
  return [
    [
      "archives all WAL of a failover during an outage of the repository, before all nodes are lost",
      async (cluster) => {
        await runCtl(cluster, "config set work_mem=7MB");
        await runBackupCtl(cluster, "create");
        keyBefore = (await untilRestorable(cluster)).backup_key;
        contentBefore = await onPrimary(cluster, CONTENT_QUERY);

        // This blocks the repository, fails over under writes, unblocks it, checks for missing WAL, and kills all
        // nodes.
        archivedRows = await losesTheSite(cluster, repository.setBlocked);
      },
    ],
    ["refuses a restore without the backup key", async (cluster) => {
      // The key is in the node's directory.
      const { agent } = cluster.node(1);
      await Deno.rename(agent.directory, `${agent.directory}.old`);

      const output = await runWithNodeFlags(
        [`--config=${agent.configFile}`],
        "pgraft restore --to latest",
        EXIT_FAILURE,
      );

      assertMatch(output, /--backup-key-file.*add --unverified/);
    }],
    ["is restored with every row from the archive alone", async (cluster) => {
      const restoreCommand = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
        "s3://backups/shop": repository.path,
        "/media/safe": `${cluster.node(1).agent.directory}.old`,
      });

      for (const { id, agent } of cluster.nodes) {
        // The previous step has moved node 1's directory away.
        if (id !== 1) await Deno.rename(agent.directory, `${agent.directory}.old`);
        await runWithNodeFlags([`--config=${agent.configFile}`], restoreCommand);
      }
      await startRestoredNodes(cluster);

      await assertHasRows(cluster, archivedRows);
      assertEquals(await onPrimary(cluster, CONTENT_QUERY), contentBefore);
    }],
    ["keeps its settings in the restore", async (cluster) => {
      assertEquals(await onPrimary(cluster, "show work_mem"), "7MB");
    }],
    ["keeps its backup key in the restore", async (cluster) => {
      assertEquals((await untilRestorable(cluster)).backup_key, keyBefore);
    }],
    ["has started a second archive, so that pgraft restore must be told which one", async (cluster) => {
      assertMatch(await failedRestore(cluster, "--preview --to latest"), /several archives/);
    }],
    ["chooses its own archive in pgraft ctl backup restore", async (cluster) => {
      const command = "pgraft ctl backup restore --time latest --dry-run";

      assertMatch(await runWithNodeFlags(flagsOfNode(cluster.node(1)), command), RESTORE.possible);
    }],
  ];
}
