import { listNames } from "../../../base/mod.ts";
import { BACKLOG_DIRECTORY } from "../../../server/platform/state/data_directory.ts";
import { until } from "../../kits/nodes/mod.ts";
import { BACKUP_WAIT_MS, onPrimary, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { startPgCluster } from "../../kits/postgres/mod.ts";
import { bucketFlags, startS3Server } from "../../kits/s3/mod.ts";
import { printToTerminal } from "../measure/terminal.ts";

const LATENCY_MS = 50;
const SEGMENT_MB = 16;
/** About 700 MB of WAL, which compresses to less than half. */
const WRITE_WAL = `
select count(pg_logical_emit_message(false, n::text, text)) from generate_series(1, 700) as n,
  (select string_agg(md5(i::text) || repeat(' ', 32), '') as text from generate_series(1, 16384) as i) as message`;
/** The segments between which the time is taken. Earlier ones include the start of the workers. */
const MEASURED = { from: 8, to: 40 };

/** Measures how fast a backlog is archived. To compare two builds, alternate runs with the bundle of each. */
export async function measureThroughput(interrupted: Promise<never>): Promise<void> {
  await using s3 = await startS3Server();
  await using cluster = await startPgCluster({
    size: 1,
    flags: { ...await bucketFlags(s3), "backup-test-interval": "0" },
  });
  await untilRestorable(cluster);
  s3.setFault("away");
  await onPrimary(cluster, WRITE_WAL);
  const backlog = `${cluster.node(1).agent.directory}/${BACKLOG_DIRECTORY}`;
  const waitFor = (what: string, holds: () => Promise<boolean> | boolean): Promise<unknown> =>
    Promise.race([
      interrupted,
      until(async () => await holds() || null, { what, timeoutMs: BACKUP_WAIT_MS, longestPauseMs: 10 }),
    ]);
  await waitFor("the backlog is saved", async () => (await listNames(backlog)).length > MEASURED.to);
  const first = s3.requests.length;
  const uploads = (): number => s3.requests.slice(first).filter((line) => /^PUT .*\/wal\//.test(line)).length;
  s3.setLatency(() => LATENCY_MS);
  s3.setFault("none");
  await waitFor("archiving resumes", () => uploads() >= MEASURED.from);
  const startMs = performance.now();
  await waitFor("the backlog is archived", () => uploads() >= MEASURED.to);
  const rate = (MEASURED.to - MEASURED.from) * SEGMENT_MB / ((performance.now() - startMs) / 1000);
  await printToTerminal(`archiving with ${LATENCY_MS} ms per request: ${rate.toFixed(0)} MB/s\n`);
}
