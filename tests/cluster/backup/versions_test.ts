import { losesTheSite, makesIncrementalBackup, restoresAlone } from "./steps.ts";
import { BACKUP_WAIT_MS, createTestRepository, runBackupCtl, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { withPgCluster } from "../../kits/postgres/mod.ts";
import { startS3Server, writeS3Credentials } from "../../kits/s3/mod.ts";

/** Takes backups, loses all nodes after a failover with a blocked repository, and restores from the archive. */
async function assertRestoresAfterSiteLoss(
  flags: Record<string, string>,
  setBlocked: (isBlocked: boolean) => Promise<void> | void,
): Promise<void> {
  const options = { flags: { ...flags, "backup-test-interval": "0" }, readyTimeoutMs: BACKUP_WAIT_MS };
  const { content, rows } = await withPgCluster(options, async (cluster) => {
    await untilRestorable(cluster);
    const content = await makesIncrementalBackup(cluster);
    await runBackupCtl(cluster, "verify");
    return { content, rows: await losesTheSite(cluster, setBlocked) };
  });

  await restoresAlone(options, rows, content);
}

for (const major of [16, 17, 18, 19]) {
  Deno.test(`a lost site is restored with every archived row on PostgreSQL ${major}`, async () => {
    await using repository = await createTestRepository();
    await assertRestoresAfterSiteLoss({
      ...repository.encryptedFlags,
      "postgresql-version": String(major),
      "postgresql-from-npm": "true",
    }, repository.setBlocked);
  });
}

Deno.test("a lost site is restored with every archived row from S3, after an outage and with random faults", async () => {
  await using repository = await createTestRepository();
  await using s3 = await startS3Server();
  const credentials = await writeS3Credentials(s3, repository.root);
  const faultyRequestCount = 30;

  await assertRestoresAfterSiteLoss({
    ...repository.encryptedFlags,
    "backup-repository": `s3://${s3.bucket}/shop`,
    "backup-s3-endpoint": s3.endpoint,
    "backup-s3-region": s3.region,
    "backup-s3-credentials-file": credentials,
  }, (isBlocked) => isBlocked ? s3.setFault("away") : s3.setFault("random mix", faultyRequestCount));
});
