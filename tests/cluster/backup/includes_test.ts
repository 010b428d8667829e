import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import {
  createTestRepository,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";

Deno.test("a restore succeeds without the external files that postgresql.conf includes", async () => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  await withPgCluster(options, async (cluster) => {
    const { dataDir } = (await cluster.settled()).primary;
    const [file, outside] = [join(dataDir, "postgresql.conf"), join(cluster.root, "tuning")];
    await Deno.mkdir(outside);
    await Deno.writeTextFile(join(outside, "memory.conf"), "work_mem = 7MB\n");
    const lines = `include '${outside}/memory.conf'\ninclude_dir = '${outside}' # all\n`;
    await Deno.writeTextFile(file, lines + await Deno.readTextFile(file));

    await onPrimary(cluster, "create table notes as select 'kept'");
    await untilRestorable(cluster);
    await runBackupCtl(cluster, "create");
    await runBackupCtl(cluster, "verify");
  });

  // The included files were deleted with the first cluster.
  let restoreOutput = "";
  const beforeStart = async (flags: readonly string[]): Promise<void> => {
    restoreOutput = await runWithNodeFlags(flags, "pgraft restore --to latest");
  };

  await withPgCluster({ ...options, beforeStart, settle: false }, async (restored) => {
    assertEquals(await onPrimary(restored, "table notes"), "kept");
    assertMatch(restoreOutput, /Warning: postgresql.conf includes .*memory.conf/);
  });
});
