import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { listNames, pause, systemClock } from "../../../base/mod.ts";
import { giveToNodes, until } from "../../kits/nodes/mod.ts";
import {
  BACKUP_WAIT_MS,
  finishSegments,
  listWalKeys,
  makeTestTarget,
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

const AWAY_MS = 60_000;
const FLAGS = { "backup-interval": "0", "backup-test-interval": "0" };
const FILL = "create table filled as select generate_series(1, 300000) as id";
const RESTORE_COMMAND = "pgraft restore --to latest";

async function assertFilled(cluster: PgCluster): Promise<void> {
  assertEquals(await onPrimary(cluster, "select count(*) from filled"), "300000");
}

Deno.test("a backup and a restore wait out a minute without S3", async () => {
  await using target = await makeTestTarget();
  await using s3 = await startS3Server();
  const credentials = await writeS3Credentials(s3, target.root);
  const flags = {
    ...target.encryptedFlags,
    ...FLAGS,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": credentials,
    "backup-max-rate": "4MB",
  };
  const stayAway = async (untilNoticed: () => Promise<unknown>): Promise<void> => {
    s3.setFault("away");
    await Promise.all([untilNoticed(), pause(systemClock(), AWAY_MS)]);
    s3.setFault("none");
  };
  const options = { size: 1, flags, readyTimeoutMs: BACKUP_WAIT_MS };
  await withPgCluster(options, async (cluster) => {
    await onPrimary(cluster, FILL);
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    const untilJobSays = (pattern: RegExp): Promise<unknown> =>
      untilBackups(cluster, `the job says ${pattern}`, ({ jobs }) => pattern.test(jobs.at(-1)?.text ?? ""));
    await Promise.all([
      runBackupCtl(cluster, "create"),
      untilJobSays(/Copying/).then(() => stayAway(() => untilJobSays(WAITING_FOR_REPOSITORY))),
    ]);
    await untilRestorable(cluster);
  });
  const beforeStart = async (nodeFlags: readonly string[]): Promise<void> => {
    await using restore = startWithNodeFlags(nodeFlags, RESTORE_COMMAND);
    const untilSaid = (pattern: RegExp): Promise<unknown> =>
      until(() => pattern.exec(restore.output()), {
        what: `the restore says ${pattern}`,
        timeoutMs: BACKUP_WAIT_MS,
        vain: () => restore.status() && new Error(restore.output()),
      });
    await untilSaid(UNPACKING);
    await stayAway(() => untilSaid(WAITING_FOR_REPOSITORY));
    await until(restore.status, { what: "the restore ends", timeoutMs: BACKUP_WAIT_MS });
    assertEquals((await restore.ended).code, 0, restore.output());
  };
  await withPgCluster({ ...options, beforeStart, settle: false }, assertFilled);
});

Deno.test("a restore that has failed goes on where it stopped, in the backup and in the WAL", async () => {
  await using target = await makeTestTarget();
  const options = { size: 1, flags: { ...target.encryptedFlags, ...FLAGS }, readyTimeoutMs: BACKUP_WAIT_MS };
  const space = join(target.root, "space");
  await Deno.mkdir(space, { mode: 0o700 });
  await giveToNodes(space);
  const { folder, archiveDir } = await withPgCluster(options, async (cluster) => {
    await onPrimary(cluster, FILL);
    await untilBackups(cluster, "the archive has begun", ({ archive }) => archive);
    await runBackupCtl(cluster, "create");
    assertMatch(await runBackupCtl(cluster, "verify"), BACKUP.pagesVerified);
    await finishSegments(cluster, 1);
    await onPrimary(cluster, `create tablespace space location '${space}'`, "alter table filled set tablespace space");
    // So much WAL makes the replay save the checkpoint. It reads ahead by half a megabyte of records.
    await onPrimary(cluster, "checkpoint", "create table more as select generate_series(1, 30000)");
    await finishSegments(cluster, 20);
    await onPrimary(cluster, "create table late as select 1 as id");
    await finishSegments(cluster, 1);
    const { archive, backups } = await untilRestorable(cluster);
    return {
      folder: join(target.path, `${archive?.id}/base/${backups.at(-1)?.id}`),
      archiveDir: join(target.path, `${archive?.id}`),
    };
  });
  await Deno.remove(space, { recursive: true });
  const beforeStart = async (nodeFlags: readonly string[]): Promise<void> => {
    const [first, third] = [join(folder, "00000000"), join(folder, "00000002")];
    const intact = await Deno.readFile(third);
    await Deno.truncate(third, 100);
    assertMatch(
      await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, 1),
      /The unpacked files were kept in[^]*00000002 is corrupted/,
    );
    await Deno.writeFile(third, intact);
    // A restore that began anew would fail at it.
    await Deno.truncate(first, 100);
    // The last object is already read when the restore is planned.
    const segment = join(archiveDir, (await listWalKeys(archiveDir)).at(-2) ?? "");
    await Deno.chmod(segment, 0);
    const output = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND, 1);
    assertMatch(output, /Resuming the interrupted restore[^]*Replaying WAL[^]*files were kept in[^]*Permission denied/);
    assertEquals((await listNames(space)).length, 1);
    await Deno.chmod(segment, 0o600);
    await Deno.truncate(third, 100);
    const last = await runWithNodeFlags(nodeFlags, RESTORE_COMMAND);
    assertMatch(last, /Resuming the interrupted restore/);
    assertNotMatch(last, UNPACKING);
  };
  await withPgCluster({ ...options, beforeStart, settle: false }, async (cluster) => {
    await assertFilled(cluster);
    assertEquals(await onPrimary(cluster, "select id from late"), "1");
  });
});
