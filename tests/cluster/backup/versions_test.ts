/**
 * Tests the worst case on each major version of PostgreSQL, and on S3: the primary fails while the repository is
 * unavailable, the archive catches up, and then all nodes are lost. A restore must have every row that the cluster
 * had reported as restorable.
 *
 * @module
 */
import { BACKUP_WAIT_MS, createTestRepository, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startS3Server, writeS3Credentials } from "../../kits/s3/mod.ts";
import { step } from "../../kits/steps.ts";
import { losesTheSite, makesIncrementalBackup, restoresAlone } from "./steps.ts";
import { NO_SCHEDULED_VERIFY } from "./support.ts";

const POSTGRES_MAJORS = [16, 17, 18, 19];
/** After its outage, S3 mishandles a random third of this many requests. */
const FAULTY_REQUEST_COUNT = 30;

/** Runs the worst case as steps, in order. `setBlocked` starts and ends the repository's outage. */
async function runSiteLossSteps(
  t: Deno.TestContext,
  flags: Record<string, string>,
  setBlocked: (isBlocked: boolean) => Promise<void> | void,
): Promise<void> {
  const options = { flags: { ...flags, ...NO_SCHEDULED_VERIFY }, readyTimeoutMs: BACKUP_WAIT_MS };

  const { tablesFingerprint, archivedRows } = await withPgCluster(options, async (cluster) => {
    await untilRestorable(cluster);

    const tablesFingerprint = await step(t, "an incremental backup stores only changes", () => {
      // Changes a few rows and tables after a full backup, and asserts that the next backup is under a quarter of its
      // size. Returns a hash of the tables.
      return makesIncrementalBackup(cluster);
    });
    await step(t, "the incremental backup passes a test restore", () => runBackupCtl(cluster, "verify"));
    const archivedRows = await step(t, "the archive catches up after a failover during an outage", () => {
      // Kills the primary under write load while the repository is blocked, unblocks it, asserts that the archive has
      // no gap, and kills the other nodes. Returns the rows that clients wrote until the outage ended.
      return losesTheSite(cluster, setBlocked);
    });

    return { tablesFingerprint, archivedRows };
  });

  await step(t, "a restore on a new node has every archived row", async () => {
    // Runs `pgraft restore --to latest` for a single node, and asserts that it has those rows and that hash.
    await restoresAlone(options, archivedRows, tablesFingerprint);
  });
}

for (const major of POSTGRES_MAJORS) {
  Deno.test(`a lost cluster is restored on PostgreSQL ${major}`, async (t) => {
    await using repository = await createTestRepository();
    const flags = { ...repository.encryptedFlags, "postgresql-version": String(major), "postgresql-from-npm": "true" };

    await runSiteLossSteps(t, flags, repository.setBlocked);
  });
}

Deno.test("a lost cluster is restored from an unreliable S3 server", async (t) => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  const flags = {
    ...repository.encryptedFlags,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": await writeS3Credentials(s3, repository.root),
  };
  const setBlocked = (isBlocked: boolean): void =>
    isBlocked ? s3.setFault("away") : s3.setFault("random mix", FAULTY_REQUEST_COUNT);

  await runSiteLossSteps(t, flags, setBlocked);
});
