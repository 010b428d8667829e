/**
 * Tests that backups and restores outlast an outage of the repository, and that a failed restore can be resumed.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, pause, systemClock } from "../../../base/mod.ts";
import { chownToNodeUser, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  createTestRepository,
  finishSegments,
  listWalKeys,
  onPrimary,
  runBackupCtl,
  runWithNodeFlags,
  startWithNodeFlags,
  untilBackups,
  untilRestorable,
} from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";
import { startS3Server, writeS3Credentials } from "../../kits/s3/mod.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";

const UNPACKING = /Unpacking/;
const WAITING_FOR_REPOSITORY = /Waiting up to 15 minutes for the backup repository/;

const OUTAGE_MS = 60_000;
const FLAGS = { "backup-interval": "0", "backup-test-interval": "0" };
const FILL = "create table filled as select generate_series(1, 300000) as id";
const RESTORE_COMMAND = "pgraft restore --to latest";

async function assertFilled(cluster: PgCluster): Promise<void> {
  assertEquals(await onPrimary(cluster, "select count(*) from filled"), "300000");
}

Deno.test("a backup and a restore both survive a one-minute S3 outage", async () => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  const credentials = await writeS3Credentials(s3, repository.root);
  const flags = {
    ...repository.encryptedFlags,
    ...FLAGS,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": credentials,
    "backup-max-rate": "4MB",
  };

  /** Makes S3 unreachable for a minute, and at least until the outage has been noticed. */
  const interruptS3 = async (untilNoticed: () => Promise<unknown>): Promise<void> => {
    s3.setFault("away");
    await Promise.all([untilNoticed(), pause(systemClock(), OUTAGE_MS)]);
    s3.setFault("none");
  };
  const options = { size: 1, flags, readyTimeoutMs: BACKUP_WAIT_MS };

  // The outage starts while the backup is copying files.
  await withPgCluster(options, async (cluster) => {
    await onPrimary(cluster, FILL);
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    const untilJobReports = (pattern: RegExp): Promise<unknown> =>
      untilBackups(cluster, `the job reports ${pattern}`, ({ jobs }) => pattern.test(jobs.at(-1)?.text ?? ""));

    await Promise.all([
      runBackupCtl(cluster, "create"),
      untilJobReports(/Copying/).then(() => interruptS3(() => untilJobReports(WAITING_FOR_REPOSITORY))),
    ]);
    await untilRestorable(cluster);
  });

  // A second outage starts while the restore is unpacking them.
  const beforeStart = async (nodeFlags: readonly string[]): Promise<void> => {
    await using restore = startWithNodeFlags(nodeFlags, RESTORE_COMMAND);
    const untilPrinted = (pattern: RegExp): Promise<unknown> =>
      until(() => pattern.exec(restore.output()), {
        what: `the restore prints ${pattern}`,
        timeoutMs: BACKUP_WAIT_MS,
        abortIf: () => restore.status() && new Error(restore.output()),
      });

    await untilPrinted(UNPACKING);
    await interruptS3(() => untilPrinted(WAITING_FOR_REPOSITORY));
    await until(restore.status, { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
    assertEquals((await restore.ended).code, 0, restore.output());
  };
  await withPgCluster({ ...options, beforeStart, settle: false }, assertFilled);
});

Deno.test("a failed restore resumes where it stopped, both in the base backup and in the WAL", async () => {
  await using repository = await createTestRepository();
  const options = { size: 1, flags: { ...repository.encryptedFlags, ...FLAGS }, readyTimeoutMs: BACKUP_WAIT_MS };
  const space = join(repository.root, "space");
  await Deno.mkdir(space, { mode: 0o700 });
  await chownToNodeUser(space);

  // Archive a base backup, followed by WAL that creates a tablespace and ends with the table `late`.
  const { backupDir, archiveDir } = await withPgCluster(options, async (cluster) => {
    await onPrimary(cluster, FILL);
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    await runBackupCtl(cluster, "create");
    assertMatch(await runBackupCtl(cluster, "verify"), BACKUP.pagesVerified);

    await finishSegments(cluster, 1);
    await onPrimary(cluster, `create tablespace space location '${space}'`, "alter table filled set tablespace space");
    // This much WAL makes the replay save the checkpoint. It reads ahead by half a megabyte of records.
    await onPrimary(cluster, "checkpoint", "create table more as select generate_series(1, 30000)");
    await finishSegments(cluster, 20);
    await onPrimary(cluster, "create table late as select 1 as id");
    await finishSegments(cluster, 1);

    const { archive, backups } = await untilRestorable(cluster);
    return {
      backupDir: join(repository.path, `${archive?.id}/base/${backups.at(-1)?.id}`),
      archiveDir: join(repository.path, `${archive?.id}`),
    };
  });
  await Deno.remove(space, { recursive: true });

  // A base backup is stored as numbered parts, which a restore unpacks in order.
  const firstPart = join(backupDir, "00000000");
  const thirdPart = join(backupDir, "00000002");
  const corrupt = (part: string): Promise<void> => Deno.truncate(part, 100);
  const failureCode = 1;

  const beforeStart = async (nodeFlags: readonly string[]): Promise<void> => {
    // The first attempt fails while unpacking, at the third part.
    const intactThirdPart = await Deno.readFile(thirdPart);
    await corrupt(thirdPart);
    const firstOutput = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, failureCode);
    assertMatch(firstOutput, /The unpacked files were kept in[^]*00000002 is corrupted/);

    // Repair that part and corrupt the first, so that only a resumed restore can finish unpacking.
    await Deno.writeFile(thirdPart, intactThirdPart);
    await corrupt(firstPart);

    // The second attempt fails late in the WAL, at the last object but one. The last is read during planning.
    const lateSegment = join(archiveDir, (await listWalKeys(archiveDir)).at(-2) ?? "");
    await Deno.chmod(lateSegment, 0);
    const secondOutput = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, failureCode);
    assertMatch(
      secondOutput,
      /Resuming the interrupted restore[^]*Replaying WAL[^]*files were kept in[^]*Permission denied/,
    );
    assertEquals((await listNames(space)).length, 1);

    // The third attempt only continues the replay, so it succeeds although both parts are now corrupted.
    await Deno.chmod(lateSegment, 0o600);
    await corrupt(thirdPart);
    const thirdOutput = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND);
    assertMatch(thirdOutput, /Resuming the interrupted restore/);
    assertNotMatch(thirdOutput, UNPACKING);
  };

  await withPgCluster({ ...options, beforeStart, settle: false }, async (cluster) => {
    await assertFilled(cluster);
    assertEquals(await onPrimary(cluster, "select id from late"), "1");
  });
});
