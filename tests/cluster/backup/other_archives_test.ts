import { assertEquals, assertMatch, assertNotMatch, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { listNames, present } from "../../../base/mod.ts";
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
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { ARCHIVE } from "../../wording/patterns/archive.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { RESTORE_PLAN } from "../../wording/patterns/restore_plan.ts";

const unknownNewerMessage = (archive: string): RegExp => new RegExp(`contains the newer archive ${archive}, `);
const keptInOtherArchiveMessage = (name: string): RegExp => new RegExp(`other archives[^]*kept backup ${name}`);

const UNKNOWN_ARCHIVE_FINDING = /backup_unknown_archive/;

Deno.test("a restored cluster with the same name shares the repository with the original", async (t) => {
  await using repository = await createTestRepository();
  const flags = {
    ...LONG_TIMEOUT_FLAGS,
    ...repository.encryptedFlags,
    "backup-test-interval": "0",
    "backup-audit-interval": "5s",
  };

  await withPgCluster({ size: 1, flags }, async (production) => {
    const run = (line: string, exitCode = 0): Promise<string> =>
      runWithNodeFlags(flagsOfNode(production.node(1)), line, exitCode);
    const health = async (): Promise<string> => (await tryCtl(production, "health --json")).out;

    const { id: own } = present((await untilRestorable(production)).archive, "an archive");
    await runBackupCtl(production, "create end-of-year --keep");
    await untilRestorable(production);

    let other = "";
    await withRestoredCluster({ size: 1, flags }, "pgraft restore --to latest", async (staging) => {
      other = present((await untilRestorable(staging)).archive, "an archive").id;
      await runSteps(t, production, [
        ["the original's health reports the newer archive, and the copy's does not report the older one", async () => {
          await until(async () => assertMatch(await health(), UNKNOWN_ARCHIVE_FINDING), {
            what: "the archive is reported",
          });
          assertMatch(await runCtl(production, "backup list"), unknownNewerMessage(other));
          assertEquals((await untilRestorable(staging)).warnings, []);
        }],
        ["an ambiguous restore reports where each archive came from", async () => {
          const refusal = await run("pgraft restore --preview --to latest", 1);
          assertMatch(refusal, RESTORE_PLAN.restoredOnHost(other, Deno.hostname(), own));
        }],
        ["the restored cluster lists the kept backup of the old archive", async () => {
          assertMatch(await runCtl(staging, "backup list"), keptInOtherArchiveMessage("end-of-year"));
          assertMatch(await run("pgraft archive list"), BACKUP.listedAsKept);
        }],
        ["archive delete names the kept backup, and refuses an archive that is in use", async () => {
          const refusal = await run(`pgraft archive delete ${own} --yes`, 1);
          assertMatch(refusal, ARCHIVE.keptBeforeDeletion("end-of-year"));
          assertMatch(refusal, ARCHIVE.inUse);
        }],
      ]);
    });

    await t.step("deleting the stopped copy's archive clears the warning and the ambiguity", async () => {
      await run(`pgraft archive delete ${other} --yes`);

      assertEquals((await listNames(join(repository.path, "archives"))).filter((name) => !name.startsWith(own)), []);
      await untilBackups(production, "it is no longer listed", ({ other_archives }) => other_archives.length === 0);
      assertNotMatch(await health(), UNKNOWN_ARCHIVE_FINDING);
      await run("pgraft archive export /nonexistent --dry-run");
    });
  });
});

Deno.test("archive delete names a backup that was kept just before its archive ended", async () => {
  await using repository = await createTestRepository();
  const flags = { ...LONG_TIMEOUT_FLAGS, ...repository.flags, "backup-test-interval": "0" };
  await withPgCluster({ size: 1, flags }, async (cluster) => {
    const { id } = present((await untilRestorable(cluster)).archive, "an archive");
    await runBackupCtl(cluster, "create final --keep");

    // Turning backups off and on again ends the archive and starts another.
    await runCtl(cluster, "backup off --yes");
    await runCtl(cluster, `backup setup ${repository.path} --yes`);
    await untilRestorable(cluster);

    const output = await runWithNodeFlags(flagsOfNode(cluster.node(1)), `pgraft archive delete ${id} --dry-run`);
    assertStringIncludes(output, "final");
  });
});
