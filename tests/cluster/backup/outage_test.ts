/**
 * Tests that backups and restores outlast an outage of the repository, and that a failed restore can be resumed.
 *
 * A restore first unpacks the numbered parts of a base backup in order, and then replays WAL. `beforeStart` runs on the
 * empty machine of a new cluster, with its node's flags. The steps of each test run in order.
 *
 * `untilRestorable()` waits until every commit is archived and no backup job runs, and returns `backup list --json`.
 * `runBackupCtl()` runs `pgraft ctl backup`, and fails unless that succeeds.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, pause, systemClock } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { type ManagedProcess, until } from "../../kits/nodes/mod.ts";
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
import { type S3Server, startS3Server, writeS3Credentials } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { BACKUP } from "../../wording/patterns/backup.ts";
import { createNodeDirectory, EXIT_FAILURE, NO_SCHEDULED_VERIFY, untilArchiveStarts } from "./support.ts";

const UNPACKING = /Unpacking/;
const WAITING_FOR_REPOSITORY = /Waiting up to 15 minutes for the backup repository/;

const OUTAGE_MS = 60_000;
const NO_SCHEDULED_JOBS = { ...NO_SCHEDULED_VERIFY, "backup-interval": "0" };
const RESTORE_COMMAND = "pgraft restore --to latest";
/** Enough for a base backup of several parts. */
const ROW_COUNT = "300000";

async function createFilledTable(cluster: PgCluster): Promise<void> {
  await onPrimary(cluster, `create table filled as select generate_series(1, ${ROW_COUNT}) as id`);
}

/** Makes S3 unreachable for a minute, and at least until the outage has been noticed. */
async function interruptS3(s3: S3Server, untilNoticed: () => Promise<unknown>): Promise<void> {
  // The proxy in front of S3 hangs up on every request.
  s3.setFault("away");
  await Promise.all([untilNoticed(), pause(systemClock(), OUTAGE_MS)]);
  s3.setFault("none");
}

function untilJobReports(cluster: PgCluster, pattern: RegExp): Promise<unknown> {
  return untilBackups(cluster, `the job reports ${pattern}`, ({ jobs }) => pattern.test(jobs.at(-1)?.text ?? ""));
}

function untilPrinted(restore: ManagedProcess, pattern: RegExp): Promise<unknown> {
  return until(() => pattern.exec(restore.output()), {
    what: `the restore prints ${pattern}`,
    timeoutMs: BACKUP_WAIT_MS,
    abortIf: () => restore.status() && new Error(restore.output()),
  });
}

Deno.test("a one-minute outage of S3", async (t) => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  const flags = {
    ...repository.encryptedFlags,
    ...NO_SCHEDULED_JOBS,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": await writeS3Credentials(s3, repository.root),
    // This keeps the backup running long enough to interrupt it.
    "backup-max-rate": "4MB",
  };
  const options = { size: 1, flags, readyTimeoutMs: BACKUP_WAIT_MS };

  await withPgCluster(options, async (cluster) => {
    await createFilledTable(cluster);
    await untilArchiveStarts(cluster);

    await step(t, "does not fail a backup that is copying files", async () => {
      const interruptWhileCopying = async (): Promise<void> => {
        await untilJobReports(cluster, /Copying/);
        await interruptS3(s3, () => untilJobReports(cluster, WAITING_FOR_REPOSITORY));
      };

      await Promise.all([runBackupCtl(cluster, "create"), interruptWhileCopying()]);

      await untilRestorable(cluster);
    });
  });

  const beforeStart = (nodeFlags: readonly string[]): Promise<void> =>
    step(t, "does not fail a restore that is unpacking files", async () => {
      await using restore = startWithNodeFlags(nodeFlags, RESTORE_COMMAND);
      await untilPrinted(restore, UNPACKING);

      await interruptS3(s3, () => untilPrinted(restore, WAITING_FOR_REPOSITORY));

      const { code } = await until(restore.status, { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
      assertEquals(code, 0, restore.output());
    });

  await withPgCluster({ ...options, beforeStart, settle: false }, async (restored) => {
    await step(t, "leaves the restored cluster with every row", async () => {
      assertEquals(await onPrimary(restored, "select count(*) from filled"), ROW_COUNT);
    });
  });
});

/** Archives a base backup, followed by WAL that moves `filled` to a tablespace and ends with the table `late`. */
async function fillArchive(cluster: PgCluster, tablespaceDir: string): Promise<BackupsJson> {
  await createFilledTable(cluster);
  await untilArchiveStarts(cluster);
  await runBackupCtl(cluster, "create");
  assertMatch(await runBackupCtl(cluster, "verify"), BACKUP.pagesVerified);

  await finishSegments(cluster, 1);
  await onPrimary(
    cluster,
    `create tablespace space location '${tablespaceDir}'`,
    "alter table filled set tablespace space",
  );
  // This much WAL makes the replay save the checkpoint. It reads ahead by half a megabyte of records.
  await onPrimary(cluster, "checkpoint", "create table more as select generate_series(1, 30000)");
  await finishSegments(cluster, 20);
  await onPrimary(cluster, "create table late as select 1 as id");
  await finishSegments(cluster, 1);
  return await untilRestorable(cluster);
}

/** Cuts an object down to an arbitrary length. */
function corrupt(path: string): Promise<void> {
  return Deno.truncate(path, 100);
}

Deno.test("a failed restore resumes where it stopped", async (t) => {
  await using repository = await createTestRepository();
  const flags = { ...repository.encryptedFlags, ...NO_SCHEDULED_JOBS };
  const options = { size: 1, flags, readyTimeoutMs: BACKUP_WAIT_MS };
  const tablespaceDir = await createNodeDirectory(join(repository.root, "space"), { mode: 0o700 });
  const { archive, backups } = await withPgCluster(options, (cluster) => fillArchive(cluster, tablespaceDir));
  await Deno.remove(tablespaceDir, { recursive: true });

  const archiveDir = join(repository.path, `${archive?.id}`);
  const firstPart = join(archiveDir, `base/${backups.at(-1)?.id}/00000000`);
  const thirdPart = join(archiveDir, `base/${backups.at(-1)?.id}/00000002`);
  const intactThirdPart = await Deno.readFile(thirdPart);
  // The last WAL object but one. The last is already read while the restore is planned.
  const lateWal = join(archiveDir, (await listWalKeys(archiveDir)).at(-2) ?? "");

  const beforeStart = async (nodeFlags: readonly string[]): Promise<void> => {
    await step(t, "an attempt that fails at a corrupted part keeps the unpacked files", async () => {
      await corrupt(thirdPart);

      const output = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, EXIT_FAILURE);

      assertMatch(output, /The unpacked files were kept in[^]*00000002 is corrupted/);
    });

    await step(t, "the second attempt resumes unpacking, and gets as far as an unreadable WAL object", async () => {
      // With the first part corrupted, only a resumed restore can finish unpacking.
      await Deno.writeFile(thirdPart, intactThirdPart);
      await corrupt(firstPart);
      await Deno.chmod(lateWal, 0o000);

      const output = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, EXIT_FAILURE);

      assertMatch(
        output,
        /Resuming the interrupted restore[^]*Replaying WAL[^]*files were kept in[^]*Permission denied/,
      );
    });

    await step(t, "the failed attempt keeps the tablespace that its replay has created", async () => {
      // The test has deleted this directory before the restore. PostgreSQL creates one subdirectory in a tablespace.
      assertEquals((await listNames(tablespaceDir)).length, 1);
    });

    await step(t, "the third attempt resumes the replay without unpacking anything", async () => {
      await Deno.chmod(lateWal, 0o600);
      // The first part is still corrupted too, so unpacking again would fail.
      await corrupt(thirdPart);

      const output = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND);

      assertMatch(output, /Resuming the interrupted restore/);
      assertNotMatch(output, UNPACKING);
    });
  };

  await withPgCluster({ ...options, beforeStart, settle: false }, async (restored) => {
    await step(t, "the restored cluster has every row", async () => {
      assertEquals(await onPrimary(restored, "select count(*) from filled"), ROW_COUNT);
      assertEquals(await onPrimary(restored, "select id from late"), "1");
    });
  });
});
