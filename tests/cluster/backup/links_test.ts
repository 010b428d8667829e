/**
 * Tests backups of a data directory with symbolic links, and test restores (`backup verify`) of unusual databases. The
 * steps run in order on one cluster. The first replaces two paths with links, which stay until the end.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that succeeds.
 *
 * @module
 */
import { assert, assertEquals, assertNotEquals, assertStringIncludes } from "@std/assert";
import { basename, join } from "node:path";
import { until } from "../../kits/nodes/mod.ts";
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
import { step } from "../../kits/steps.ts";
import { createNodeDirectory, FIRST_PART, NO_SCHEDULED_VERIFY } from "./support.ts";

const TIMEOUT_FLAG = `-t ${BACKUP_WAIT_MS / 1000}`;

/** Returns the findings of `health doctor` with this code, each as JSON text. */
async function findingsOf(cluster: PgCluster, code: string): Promise<string[]> {
  const { out } = await tryCtl(cluster, "health doctor --json");
  const { checks }: { checks: { findings: { code: string }[] }[] } = JSON.parse(out);
  const findings = checks.flatMap((check) => check.findings);
  return findings.filter((finding) => finding.code === code).map((finding) => JSON.stringify(finding));
}

async function runInDatabase(cluster: PgCluster, database: string, ...statements: string[]): Promise<void> {
  const { primary } = await cluster.settled();
  using session = await primary.connect(database);
  for (const statement of statements) await session.query(statement);
}

/** Creates a database whose table `notes` has the row "first", and returns its directory. */
async function createDatabase(cluster: PgCluster, name: string): Promise<string> {
  const { primary } = await cluster.settled();
  await onPrimary(cluster, `create database ${name}`);
  await runInDatabase(cluster, name, "create table notes as select 'first' as note");
  const oid = await onPrimary(cluster, "checkpoint", `select oid from pg_database where datname = '${name}'`);
  return join(primary.dataDir, "base", oid);
}

/** Replaces a file or directory with a link to a copy in `targetDir`. */
async function replaceWithLink(cluster: PgCluster, path: string, targetDir: string): Promise<void> {
  await runTool(["cp", "-a", path, targetDir]);
  await Deno.rename(path, join(cluster.root, basename(path)));
  await Deno.symlink(join(targetDir, basename(path)), path);
}

/** Asserts that the doctor reports a link, and that a backup fails with its path. */
async function assertBlocksBackups(cluster: PgCluster, link: string): Promise<void> {
  assertStringIncludes((await findingsOf(cluster, "uncopyable_file")).join(), link);
  const { code, err } = await tryCtl(cluster, `backup create ${TIMEOUT_FLAG}`);
  assertNotEquals(code, 0);
  assertStringIncludes(err, link);
}

/** Asserts that a test restore fails, and that the doctor's finding mentions `culprit`. */
async function assertTestRestoreFails(cluster: PgCluster, culprit: string): Promise<void> {
  assertNotEquals((await tryCtl(cluster, `backup verify ${TIMEOUT_FLAG}`)).code, 0);
  await until(async () => assertStringIncludes((await findingsOf(cluster, "backup_test_failed")).join(), culprit), {
    what: "health reports the failed test",
  });
}

Deno.test("backups of an unusual data directory", async (t) => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...repository.encryptedFlags, ...NO_SCHEDULED_VERIFY } };
  await withPgCluster(options, async (cluster) => {
    const { primary } = await cluster.settled();
    await untilRestorable(cluster);
    // Its table `notes` has the row "first".
    const shopDir = await createDatabase(cluster, "shop");
    const configFile = join(primary.dataDir, "postgresql.conf");
    // It looks like a database's directory, but no database has this OID.
    const strayLink = join(primary.dataDir, "base", "99999");

    await t.step("full and incremental backups follow links to a database and to a configuration file", async () => {
      await replaceWithLink(cluster, shopDir, repository.root);
      await replaceWithLink(cluster, configFile, repository.root);

      await runBackupCtl(cluster, "create --full");
      await runInDatabase(cluster, "shop", "insert into notes values ('second')");
      await runBackupCtl(cluster, "create");

      await runBackupCtl(cluster, "verify");
      assertEquals(await findingsOf(cluster, "uncopyable_file"), []);
    });

    await t.step("a link to a missing file blocks backups", async () => {
      await Deno.symlink(join(repository.root, "missing"), strayLink);

      await assertBlocksBackups(cluster, strayLink);
    });
    await Deno.remove(strayLink);

    await t.step("a link to the backup key blocks backups", async () => {
      await Deno.symlink(repository.keyFile, strayLink);

      await assertBlocksBackups(cluster, strayLink);
    });

    await t.step("removing the link clears the finding", async () => {
      await Deno.remove(strayLink);

      assertEquals(await findingsOf(cluster, "uncopyable_file"), []);
      await runBackupCtl(cluster, "verify");
    });

    await t.step("a test restore passes with intact databases that a UTF-8 client cannot open", async () => {
      // MULE_INTERNAL has no conversion to UTF-8, and the name "café" is stored in LATIN1.
      await onPrimary(cluster, "create database mule template template0 locale 'C' encoding 'MULE_INTERNAL'");
      await onPrimary(cluster, "create database latin template template0 locale 'C' encoding 'LATIN1'");
      await runInDatabase(cluster, "latin", "set client_encoding = 'UTF8'", "create database café");

      await runBackupCtl(cluster, "create --full");

      await runBackupCtl(cluster, "verify");
    });

    await t.step("a test restore fails if a database has lost its files", async () => {
      const databaseDir = await createDatabase(cluster, "emptied");
      await Deno.remove(databaseDir, { recursive: true });
      await createNodeDirectory(databaseDir);

      await runBackupCtl(cluster, "create --full");

      await assertTestRestoreFails(cluster, "emptied");
      await onPrimary(cluster, "drop database emptied");
    });

    await t.step("an unreadable object fails a test restore, rather than making it inconclusive", async () => {
      await runBackupCtl(cluster, "create --full");
      await runBackupCtl(cluster, "verify");
      const { archive, backups } = await untilRestorable(cluster);
      const part = join(repository.path, `${archive?.id}/base/${backups.at(-1)?.id}`, FIRST_PART);

      await Deno.chmod(part, 0o000);

      await assertTestRestoreFails(cluster, repository.path);
      await Deno.chmod(part, 0o600);
    });

    await step(t, "a test restore that passes clears the finding of a failed one", async () => {
      await runBackupCtl(cluster, "create");

      await runBackupCtl(cluster, "verify");

      assertEquals(await findingsOf(cluster, "backup_test_failed"), []);
    });

    await step(t, "the configuration file is still a link", async () => {
      assert((await Deno.lstat(configFile)).isSymlink);
    });
    await untilRestorable(cluster);
  });

  await t.step("a restored cluster has the rows of the linked database", async () => {
    await withRestoredCluster(options, "pgraft restore --to latest", async (restored) => {
      // This waits until the primary accepts connections.
      await onPrimary(restored, "select 1");
      const { primary } = await restored.untilWritable();
      using session = await primary.connect("shop");

      // The first step has inserted the second row, after the database had become a link.
      assertEquals((await session.query("table notes")).rows, [["first"], ["second"]]);
    });
  });
});
