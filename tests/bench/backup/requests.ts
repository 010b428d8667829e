import { join } from "node:path";
import { pause, systemClock } from "../../../base/mod.ts";
import { giveToNodes } from "../../kits/nodes/mod.ts";
import { makeTestTarget, runBackupCtl, untilBackups } from "../../kits/postgres/backup_kit.ts";
import { startPgCluster } from "../../kits/postgres/mod.ts";
import { startS3Server } from "../../kits/s3/mod.ts";
import { printToTerminal } from "../measure/terminal.ts";

/** Longer than `checkpoint_timeout`. */
const IDLE_SECONDS = 310;
const DAYS = 30;
/** AWS's prices for one request. A deletion is free. */
const DOLLARS = { PUT: 5e-6, LIST: 5e-6, GET: 4e-7, DELETE: 0 };

/** Counts what an idle cluster of three asks of S3, and says what a month of the default schedule costs. */
export async function measureRequests(interrupted: Promise<never>): Promise<void> {
  await using target = await makeTestTarget();
  await using s3 = await startS3Server();
  const credentials = join(target.root, "credentials");
  const keys = `aws_access_key_id = ${s3.accessKeyId}\naws_secret_access_key = ${s3.secretAccessKey}\n`;
  await Deno.writeTextFile(credentials, keys, { mode: 0o600 });
  await giveToNodes(credentials);
  await using cluster = await startPgCluster({
    flags: {
      ...target.flags,
      "backup-target": `s3://${s3.bucket}/shop`,
      "backup-s3-endpoint": s3.endpoint,
      "backup-s3-region": s3.region,
      "backup-s3-credentials-file": credentials,
    },
  });
  let total = 0;
  const count = async (what: string, timesADay: number, work: () => Promise<unknown>): Promise<void> => {
    const first = s3.requests.length;
    await Promise.race([interrupted, work()]);
    const kinds = s3.requests.slice(first).map((line) => line.includes("list-type") ? "LIST" : line.split(" ")[0]);
    const counts = Object.entries(DOLLARS).map(([kind, price]) => ({
      kind,
      price,
      count: kinds.filter((one) => one === kind).length,
    }));
    const dollars = DAYS * timesADay * counts.reduce((sum, { count, price }) => sum + count * price, 0);
    total += dollars;
    const text = counts.map(({ kind, count }) => `${count} ${kind}`).join(", ");
    await printToTerminal(`${what.padEnd(20)}${text.padEnd(44)}$${dollars.toFixed(3)} a month\n`);
  };
  const untilAudited = (): Promise<unknown> => {
    const nowMs = Date.now();
    return untilBackups(cluster, "an audit is made", ({ archive }) => (archive?.audited_at_ms ?? 0) > nowMs);
  };
  await untilBackups(cluster, "the first backup is tested", ({ archive }) => archive?.tested_at_ms);
  await count("full backup", 1 / 7, () => runBackupCtl(cluster, "create --full"));
  await count("incremental backup", 6 / 7, () => runBackupCtl(cluster, "create"));
  await count("test", 1 / 7, () => runBackupCtl(cluster, "verify"));
  await count(`idle for ${IDLE_SECONDS} s`, 86_400 / IDLE_SECONDS, () => pause(systemClock(), IDLE_SECONDS * 1000));
  await runBackupCtl(cluster, "setup --audit-interval 10s");
  await untilAudited();
  await count("audit", 24, untilAudited);
  await printToTerminal(
    `In all $${total.toFixed(2)} a month, with three small backups in the target. The bar is $1.\n\n`,
  );
}
