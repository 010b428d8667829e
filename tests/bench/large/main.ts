/**
 * Runs a failover, a rebuild, a backup and a restore once each, on a large database with TLS and encrypted backups. The
 * cluster is deleted before the restore.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { parseArgs } from "@std/cli";
import { numbersBetween, present, sendSignal } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  createTestRepository,
  onPrimary,
  untilRestorable,
  withRestoredCluster,
} from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { LEDGER_TABLE, type PgCluster, SHORT_TIMEOUTS, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { runOnBundle } from "../measure/bundle.ts";
import { formatFigure } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { createOrders } from "../measure/orders.ts";
import { readLinkBytes, readMachineCpuSeconds } from "../measure/usage.ts";
import { longestWriteGap } from "../measure/write_gap.ts";

const USAGE = `Usage: deno task bench large [options]

  --gb N   how many databases of about 1 GB to create; the run needs four times as much disk space (10)
`;
const MB = 1024 * 1024;
const DATABASE_MB = 1100;
const TIMEOUT_MS = 3_600_000;
const ROWS = 200;

/** Starts measuring a step. The returned function prints the result. */
function startStep(title: string): () => void {
  const [startMs, cpuBefore, linkBefore] = [performance.now(), readMachineCpuSeconds(), readLinkBytes()];
  return () => {
    const seconds = formatFigure((performance.now() - startMs) / 1000, 1);
    const cpuSeconds = formatFigure(readMachineCpuSeconds() - cpuBefore);
    const linkMb = formatFigure((readLinkBytes() - linkBefore) / MB);
    print(`${title}: ${seconds} s, ${cpuSeconds} s of CPU time, ${linkMb} MB on the link`);
  };
}

async function measureStep(title: string, run: () => Promise<unknown>): Promise<void> {
  await runTool(["sync"]);
  const endStep = startStep(title);
  await run();
  endStep();
}

async function checkpointAll(cluster: PgCluster): Promise<void> {
  const lsn = await onPrimary(cluster, "checkpoint", "select pg_current_wal_lsn()");
  for (const standby of await cluster.standbys()) {
    const hasReplayed = async (): Promise<true | null> =>
      (await standby.query(`select 1 where pg_last_wal_replay_lsn() >= '${lsn}'`)).rows.length > 0 || null;
    await until(hasReplayed, { what: "a standby has replayed all WAL", timeoutMs: TIMEOUT_MS });
    await standby.query("checkpoint", TIMEOUT_MS);
  }
}

async function fill(cluster: PgCluster, databases: number): Promise<void> {
  await untilRestorable(cluster);
  await onPrimary(cluster, "create database shop0");
  {
    using session = await (await cluster.untilWritable()).primary.connect("shop0");
    await createOrders(session, "orders", DATABASE_MB);
  }
  for (const index of numbersBetween(1, databases)) {
    await onPrimary(cluster, `create database shop${index} template shop0 strategy file_copy`);
  }
  await checkpointAll(cluster);
  const size = await onPrimary(cluster, "select pg_size_pretty(sum(pg_database_size(oid))) from pg_database");
  print(`The databases have ${size}.`);
}

async function failOver(cluster: PgCluster): Promise<void> {
  await runTool(["sync"]);
  const { primary } = await cluster.settled();
  await using ledger = startLedger({ ...SHORT_TIMEOUTS, hosts: cluster.routers(), writers: 1 });
  await ledger.untilAcknowledged(ROWS);
  // A commit that no standby has makes the return take a rewind.
  for (const [pid] of (await primary.query("select pid from pg_stat_replication")).rows) {
    sendSignal(Number(pid), "SIGSTOP");
  }
  await primary.query(`set synchronous_commit = local; insert into ${LEDGER_TABLE} values (0, 0)`);
  const killedAtMs = await primary.kill();
  await ledger.untilAcknowledged(ROWS, TIMEOUT_MS);
  const rows = ledger.rows().filter(({ outcome }) => outcome === "acknowledged");
  const gap = longestWriteGap(rows.map((row) => ({ ...row, ackMs: row.endMs })), killedAtMs, Infinity);
  print(`Failover: ${formatFigure(gap.lengthMs / 1000, 2)} s without writes through the routers`);
  await measureStep("The crashed primary streams again", () => {
    primary.restart();
    return cluster.settled(TIMEOUT_MS);
  });
}

async function operate(cluster: PgCluster, databases: number): Promise<void> {
  const timeout = `--timeout ${TIMEOUT_MS / 1000}`;
  await fill(cluster, databases);
  await failOver(cluster);
  const standby = present((await cluster.standbys())[0], "a standby");
  await measureStep("Rebuild in place", () => runCtl(cluster, `node reinit ${standby.id} --discard --yes ${timeout}`));
  await untilRestorable(cluster);
  await measureStep("Full backup", () => runCtl(cluster, `backup create --full ${timeout}`));
  if (cluster.output().includes("code=backup_worker_start_failed")) throw new Error("The nodes cannot start workers");
}

async function measureAll(databases: number, interrupted: Promise<never>): Promise<void> {
  await using repository = await createTestRepository();
  const options = { areServices: true, flags: { ...repository.encryptedFlags, "backup-test-interval": "0" } };
  await withPgCluster(options, (cluster) => Promise.race([interrupted, operate(cluster, databases)]));

  await runTool(["sync"]);
  const endStep = startStep("Restore, until a client can connect");
  await withRestoredCluster({ ...options, size: 1 }, "pgraft restore --to latest", async (cluster) => {
    const count = await onPrimary(cluster, "select count(*) from pg_database where datname like 'shop%'");
    endStep();
    assertEquals(Number(count), databases);
  });
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, { boolean: ["help"], string: ["gb"], alias: { help: "h" } });
  if (given.help) return printText(USAGE);
  await runOnBundle(import.meta.url, () => measureAll(Number(given.gb ?? 10), interrupted));
}

if (import.meta.main) await runBenchmark(main);
