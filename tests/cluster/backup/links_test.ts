import { assert, assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
import { basename, join } from "node:path";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  onPrimary,
  runBackupCtl,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";

const WAIT = `-t ${BACKUP_WAIT_MS / 1000}`;

/** Returns the findings of `health doctor` with this code, each as JSON text. */
async function findingsOf(cluster: PgCluster, code: string): Promise<string[]> {
  const { out } = await tryCtl(cluster, "health doctor --json");
  const { checks }: { checks: { findings: { code: string }[] }[] } = JSON.parse(out);
  const findings = checks.flatMap((check) => check.findings);
  return findings.filter((finding) => finding.code === code).map((finding) => JSON.stringify(finding));
}

/** Creates a database with one row, and returns its directory. */
async function createDatabase(cluster: PgCluster, name: string): Promise<string> {
  const { primary } = await cluster.settled();
  await onPrimary(cluster, `create database ${name}`);
  using session = await primary.connect(name);
  await session.query("create table notes as select 'first' as note");
  const oid = await onPrimary(cluster, "checkpoint", `select oid from pg_database where datname = '${name}'`);
  return join(primary.dataDir, "base", oid);
}

Deno.test("backups follow symbolic links, and a test restore opens every database", async (t) => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  await withPgCluster(options, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    const shop = await createDatabase(cluster, "shop");
    const configuration = join(primary.dataDir, "postgresql.conf");

    await t.step("full and incremental backups include a symlinked database and configuration file", async () => {
      for (const path of [shop, configuration]) {
        await runTool(["cp", "-a", path, repository.root]);
        await Deno.rename(path, join(cluster.root, basename(path)));
        await Deno.symlink(join(repository.root, basename(path)), path);
      }

      await runBackupCtl(cluster, "create --full");
      using session = await primary.connect("shop");
      await session.query("insert into notes values ('second')");
      await runBackupCtl(cluster, "create");
      await runBackupCtl(cluster, "verify");

      assertEquals(await findingsOf(cluster, "uncopyable_file"), []);
    });

    await t.step(
      "a link to a missing file or to the backup key is reported, and fails a backup with its path",
      async () => {
        const link = join(primary.dataDir, "base", "99999");
        for (const linked of [join(repository.root, "missing"), repository.keyFile]) {
          await Deno.symlink(linked, link);
          assertStringIncludes((await findingsOf(cluster, "uncopyable_file")).join(), link);
          const { code, err } = await tryCtl(cluster, `backup create ${WAIT}`);
          assertNotEquals(code, 0);
          assertStringIncludes(err, link);
          await Deno.remove(link);
        }

        assertEquals(await findingsOf(cluster, "uncopyable_file"), []);
        await runBackupCtl(cluster, "verify");
      },
    );

    /** Asserts that a test restore fails, and that the health finding mentions `culprit`. */
    const assertTestFails = async (culprit: string): Promise<void> => {
      assertNotEquals((await tryCtl(cluster, `backup verify ${WAIT}`)).code, 0);
      await until(async () => assertStringIncludes((await findingsOf(cluster, "backup_test_failed")).join(), culprit), {
        what: "health reports the failed test",
      });
    };

    await t.step("an intact database that rejects UTF-8 clients does not fail a test restore", async () => {
      await onPrimary(cluster, "create database mule template template0 locale 'C' encoding 'MULE_INTERNAL'");
      await onPrimary(cluster, "create database latin template template0 locale 'C' encoding 'LATIN1'");
      {
        using session = await (await cluster.settled()).primary.connect("latin");
        await session.query("set client_encoding = 'UTF8'");
        await session.query("create database café");
      }

      await runBackupCtl(cluster, "create --full");
      await runBackupCtl(cluster, "verify");
    });

    await t.step("a test restore fails if a database cannot be opened", async () => {
      const directory = await createDatabase(cluster, "emptied");
      await Deno.remove(directory, { recursive: true });
      await Deno.mkdir(directory);
      await chownToNodeUser(directory);

      await runBackupCtl(cluster, "create --full");
      await assertTestFails("emptied");
      await onPrimary(cluster, "drop database emptied");
    });

    await t.step("an unexpected error fails a test restore rather than making it inconclusive", async () => {
      await runBackupCtl(cluster, "create --full");
      await runBackupCtl(cluster, "verify");
      const { archive, backups } = await untilRestorable(cluster);

      // Make the first part of the backup unreadable.
      const part = join(repository.path, `${archive?.id}/base/${backups.at(-1)?.id}/00000000`);
      await Deno.chmod(part, 0);
      await assertTestFails(repository.path);
      await Deno.chmod(part, 0o600);
    });

    await runBackupCtl(cluster, "create");
    await runBackupCtl(cluster, "verify");
    assertEquals(await findingsOf(cluster, "backup_test_failed"), []);
    assert((await Deno.lstat(configuration)).isSymlink);
    await untilRestorable(cluster);
  });

  await withRestoredCluster(options, "pgraft restore --to latest", async (restored) => {
    await onPrimary(restored, "select 1");
    using session = await (await restored.untilWritable()).primary.connect("shop");
    assertEquals((await session.query("table notes")).rows, [["first"], ["second"]]);
  });
});
