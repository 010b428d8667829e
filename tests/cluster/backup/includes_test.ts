/**
 * Tests a postgresql.conf that includes files outside the data directory, which a backup does not contain.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { createTestRepository, onPrimary, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { step } from "../../kits/steps.ts";
import { NO_SCHEDULED_VERIFY, withRestoreOutput } from "./support.ts";

/** Makes the primary's postgresql.conf include `memory.conf` from a directory that is deleted with the cluster. */
async function includeExternalFiles(cluster: PgCluster): Promise<void> {
  const externalDir = join(cluster.root, "tuning");
  const { primary } = await cluster.settled();
  await Deno.mkdir(externalDir);
  await Deno.writeTextFile(join(externalDir, "memory.conf"), "work_mem = 7MB\n");

  const configFile = join(primary.dataDir, "postgresql.conf");
  const includes = `include '${externalDir}/memory.conf'\ninclude_dir = '${externalDir}' # all\n`;
  await Deno.writeTextFile(configFile, includes + await Deno.readTextFile(configFile));
}

Deno.test("a backup whose postgresql.conf includes external files", async (t) => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY } };

  await withPgCluster(options, async (cluster) => {
    await includeExternalFiles(cluster);
    await onPrimary(cluster, "create table notes as select 'kept'");
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");

    await step(t, "passes backup verify", () => runBackupCtl(cluster, "verify"));
  });

  await withRestoreOutput(options, "pgraft restore --to latest", async (restored, restoreOutput) => {
    await step(t, "is restored although those files no longer exist", async () => {
      assertEquals(await onPrimary(restored, "table notes"), "kept");
    });

    await step(t, "makes the restore warn of the missing file", () => {
      assertMatch(restoreOutput, /Warning: postgresql.conf includes .*memory.conf/);
    });
  });
});
