/**
 * Tests a repository with several archives. An archive is one cluster's backups and WAL, and a restored cluster starts
 * its own. A kept backup is one that never expires. The steps of the first test run in order.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `restorableArchiveId()` waits likewise, and returns the ID of the cluster's archive. `runCtl()`, `runBackupCtl()` and
 * `runOnNode()` fail unless their command succeeds, or has the given exit code.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  createTestRepository,
  flagsOfNode,
  runBackupCtl,
  runWithNodeFlags,
  untilBackups,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { step } from "../../kits/steps.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { RESTORE_PLAN } from "../../wording/patterns/restore_plan.ts";
import { EXIT_FAILURE, NO_SCHEDULED_VERIFY, restorableArchiveId } from "./support.ts";

const UNKNOWN_ARCHIVE_FINDING = /backup_unknown_archive/;
/** An audit is when a cluster looks through the repository, and so notices other archives. */
const FREQUENT_AUDITS = { "backup-audit-interval": "5s" };

/** Runs a command as on the machine of node 1, expects the exit code, and returns the output. */
function runOnNode(cluster: PgCluster, command: string, exitCode = 0): Promise<string> {
  return runWithNodeFlags(flagsOfNode(cluster.node(1)), command, exitCode);
}

async function healthOf(cluster: PgCluster): Promise<string> {
  return (await tryCtl(cluster, "health --json")).out;
}

Deno.test("staging, restored from production under the same name, shares its repository", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY, ...FREQUENT_AUDITS };

  await withPgCluster({ size: 1, flags }, async (production) => {
    const productionArchive = await restorableArchiveId(production);
    await runBackupCtl(production, "create end-of-year --keep");
    await untilRestorable(production);

    let stagingArchive = "";
    await withRestoredCluster({ size: 1, flags }, "pgraft restore --to latest", async (staging) => {
      stagingArchive = await restorableArchiveId(staging);

      await step(t, "production reports the newer archive", async () => {
        await until(async () => assertMatch(await healthOf(production), UNKNOWN_ARCHIVE_FINDING), {
          what: "the archive is reported",
        });
        assertStringIncludes(await runCtl(production, "backup list"), `contains the newer archive ${stagingArchive}, `);
      });

      await step(t, "staging does not warn of the older archive", async () => {
        assertEquals((await untilRestorable(staging)).warnings, []);
      });

      await step(t, "an ambiguous restore reports where each archive came from", async () => {
        const refusal = await runOnNode(production, "pgraft restore --preview --to latest", EXIT_FAILURE);

        assertMatch(refusal, RESTORE_PLAN.restoredOnHost(stagingArchive, Deno.hostname(), productionArchive));
      });

      await step(t, "staging lists the kept backup of production's archive", async () => {
        assertMatch(await runCtl(staging, "backup list"), /other archives[^]*kept backup end-of-year/);
      });

      await step(t, "archive list marks the kept backup", async () => {
        assertMatch(await runOnNode(production, "pgraft archive list"), BACKUP.listedAsKept);
      });

      await step(t, "archive delete refuses an archive that is in use, naming its kept backup", async () => {
        const refusal = await runOnNode(production, `pgraft archive delete ${productionArchive} --yes`, EXIT_FAILURE);

        assertMatch(refusal, ARCHIVE.inUse);
        assertMatch(refusal, ARCHIVE.keptBeforeDeletion("end-of-year"));
      });
    });

    await step(t, "archive delete removes the archive of staging once that has stopped", async () => {
      await runOnNode(production, `pgraft archive delete ${stagingArchive} --yes`);

      const archives = await listNames(join(repository.path, "archives"));
      assertEquals(archives.filter((name) => !name.startsWith(productionArchive)), []);
    });

    await step(t, "production stops reporting the deleted archive", async () => {
      await untilBackups(production, "it is no longer listed", ({ other_archives }) => other_archives.length === 0);

      assertNotMatch(await healthOf(production), UNKNOWN_ARCHIVE_FINDING);
    });

    await step(t, "a command needs no --archive once only one is left", async () => {
      // With several archives, this would fail and ask for one.
      await runOnNode(production, "pgraft archive export /nonexistent --dry-run");
    });
  });
});

Deno.test("archive delete names a backup that was kept just before its archive ended", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, ...NO_SCHEDULED_VERIFY };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const endedArchive = await restorableArchiveId(cluster);
    await runBackupCtl(cluster, "create final --keep");
    // Turning backups off and on again ends the archive and starts another.
    await runCtl(cluster, "backup off --yes");
    await runCtl(cluster, `backup setup ${repository.path} --yes`);
    await untilRestorable(cluster);

    const output = await runOnNode(cluster, `pgraft archive delete ${endedArchive} --dry-run`);

    assertStringIncludes(output, "final");
  });
});
