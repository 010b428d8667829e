import { assert } from "@std/assert";
import { join } from "node:path";
import { hex, numbersBetween, present } from "../../../base/mod.ts";
import { claimKey, folderEntryKeys, WAL_INDEX, walFolderName, walObjectKey } from "../../../pg/backup/archive/mod.ts";
import { runBackupCtl, untilRestorable, withPreview } from "../../kits/postgres/backup_kit.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { bucketFlags, type S3Server, startS3Server } from "../../kits/s3/mod.ts";
import { median } from "../measure/figures.ts";
import { printToTerminal } from "../measure/terminal.ts";

const DAYS = 60;
const RETAINED_DAYS = 14;
const FOLDERS_PER_DAY = 9;
/** With those folders, one upload every 10 s. */
const FOLDER_OBJECTS = 960;
const CLAIMS_PER_DAY = 1440;
/** The simulated WAL and claims are numbered from here, so that they don't collide with the cluster's own. */
const OFFSET = 2 ** 31;
const ROUNDS = 7;
const VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/** The objects of one day under a steady load. A day's backup is included only once it has expired. */
function* keysOfDay(archive: string, day: number, isExpired: boolean): Generator<string> {
  for (const number of numbersBetween(day * FOLDERS_PER_DAY, (day + 1) * FOLDERS_PER_DAY)) {
    const firstLsn = OFFSET + number * FOLDER_OBJECTS;
    const folder = walFolderName(1, 1, firstLsn);
    const summary = `${WAL_INDEX}/${folder}-${hex(firstLsn + FOLDER_OBJECTS, 16)}-0`;
    for (const key of [...folderEntryKeys(folder), summary]) yield `${archive}/${key}`;
    for (const startLsn of numbersBetween(firstLsn, firstLsn + FOLDER_OBJECTS)) {
      yield `${archive}/${walObjectKey(folder, { startLsn, endLsn: startLsn + 1, durableLsn: startLsn, atMs: 0 })}`;
    }
  }
  for (const at of numbersBetween(0, CLAIMS_PER_DAY)) {
    yield `${archive}/${claimKey(OFFSET + day * CLAIMS_PER_DAY + at)}`;
  }
  if (isExpired) yield* [`archives/${archive}.${day}`, `${archive}/catalog/${day}`, `${archive}/base/${day}/manifest`];
}

function link(from: string, to: string): void {
  Deno.mkdirSync(to, { recursive: true });
  Deno.linkSync(join(from, "xl.meta"), join(to, "xl.meta"));
}

/** A million requests would take an hour, so this links the files of one object a day into MinIO's directory. */
async function age(s3: S3Server, bucket: string, archive: string): Promise<void> {
  const root = join(s3.directory, "data", bucket);
  for (const day of numbersBetween(0, DAYS)) {
    const isExpired = day < DAYS - RETAINED_DAYS;
    assert((await s3.request("PUT", `${bucket}/day${day}`, {}, "x")).ok);
    if (isExpired) assert((await s3.request("DELETE", `${bucket}/day${day}`)).ok);
    let last = "";
    for (const key of keysOfDay(archive, day, isExpired)) {
      link(join(root, `day${day}`), join(root, "shop", key));
      last = key;
    }
    const versions = await (await s3.request("GET", `${bucket}?versions=&prefix=shop/${last}`)).text();
    assert(versions.includes("<Version>") && versions.includes("<DeleteMarker>") === isExpired, versions);
  }
}

async function startOnBucket(s3: S3Server, bucket: string): Promise<PgCluster> {
  assert((await s3.request("PUT", bucket)).ok && (await s3.request("PUT", `${bucket}?versioning=`, {}, VERSIONING)).ok);
  return await startPgCluster({ size: 1, flags: { ...await bucketFlags(s3, bucket), "backup-test-interval": "0" } });
}

/** Compares backup and restore times in a new versioned bucket with those in one that has been used for 60 days. */
export async function measureAgedBucket(interrupted: Promise<never>): Promise<void> {
  await using s3 = await startS3Server();
  await using fresh = await startOnBucket(s3, "fresh");
  await using aged = await startOnBucket(s3, "aged");
  await untilRestorable(fresh);
  const { id } = present((await untilRestorable(aged)).archive, "the archive");
  for (let day = 1; day < RETAINED_DAYS; day++) await runBackupCtl(aged, "create");
  await age(s3, "aged", id);
  await new Deno.Command("sync").output();
  const operations: Record<string, (cluster: PgCluster) => Promise<unknown>> = {
    backup: (cluster) => runBackupCtl(cluster, "create --full"),
    restore: (cluster) => withPreview(cluster.node(1), "pgraft restore --preview --to latest", () => Promise.resolve()),
  };
  for (const [name, run] of Object.entries(operations)) {
    const timesMs = new Map<PgCluster, number[]>([[fresh, []], [aged, []]]);
    for (let round = 0; round < ROUNDS; round++) {
      for (const [cluster, times] of timesMs) {
        const startMs = performance.now();
        await Promise.race([interrupted, run(cluster)]);
        times.push(performance.now() - startMs);
      }
    }
    const [freshMs = 0, agedMs = 0] = [...timesMs.values()].map((times) => Math.round(median(times)));
    await printToTerminal(
      `${name}: ${freshMs} ms new, ${agedMs} ms aged, ratio ${(agedMs / freshMs).toFixed(2)} (bar 1.5)\n`,
    );
  }
}
