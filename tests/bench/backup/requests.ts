import { pause, systemClock } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { runBackupCtl, untilBackups } from "../../kits/postgres/backup_kit.ts";
import { startLedger, startPgCluster } from "../../kits/postgres/mod.ts";
import { bucketFlags, startS3Server } from "../../kits/s3/mod.ts";

/** Longer than `checkpoint_timeout`. */
const LOAD_SECONDS = 310;
/** The most that the default retention keeps. */
const RETAINED = { objects: 21 * 8640, backups: 21 };
const DAYS = 30;
/** AWS's prices for one request. A deletion is free. */
const DOLLARS = { PUT: 5e-6, LIST: 5e-6, GET: 4e-7, DELETE: 0 };

/** Counts the S3 requests of three nodes under a steady small load, and prices a month of the default schedule. */
export async function measureRequests(interrupted: Promise<never>): Promise<void> {
  await using s3 = await startS3Server();
  await using cluster = await startPgCluster({ flags: await bucketFlags(s3) });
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
    print(`${what.padEnd(20)}${text.padEnd(44)}$${dollars.toFixed(3)} a month`);
  };
  const untilAudited = (): Promise<unknown> => {
    const nowMs = Date.now();
    return untilBackups(cluster, "an audit is made", ({ archive }) => (archive?.audited_at_ms ?? 0) > nowMs);
  };
  await untilBackups(cluster, "the first backup is tested", ({ archive }) => archive?.tested_at_ms);
  await count("full backup", 1 / 7, () => runBackupCtl(cluster, "create --full"));
  await count("incremental backup", 6 / 7, () => runBackupCtl(cluster, "create"));
  await count("test", 1 / 7, () => runBackupCtl(cluster, "verify"));
  await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 200 });
  await ledger.untilAcknowledged(1);
  await count(`load for ${LOAD_SECONDS} s`, 86_400 / LOAD_SECONDS, () => pause(systemClock(), LOAD_SECONDS * 1000));
  await ledger.stop();
  await runBackupCtl(cluster, "setup --audit-interval 10s");
  await untilAudited();
  await count("audit", 24, untilAudited);
  // Each audit lists every folder, and each test lists them three times and reads every object.
  const folders = RETAINED.objects / 1000 + RETAINED.backups;
  const added = DAYS * (folders * (24 + 3 / 7) * DOLLARS.LIST + RETAINED.objects / 7 * DOLLARS.GET);
  printText(
    `Total: $${total.toFixed(2)} a month, or a calculated $${
      (total + added).toFixed(2)
    } with 21 days retained. The bar is $4.\n\n`,
  );
}
