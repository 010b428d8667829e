/**
 * Takes full backups of one database with pgraft and with pgBackRest, in turns. Both use two processes, zstd at level 1
 * and a directory. The CPU time is that of the whole machine.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { setTimeout as delay } from "node:timers/promises";
import { numbersBetween } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { createTestRepository, untilRestorable } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { configurePgBackRest } from "../../kits/postgres/pgbackrest_kit.ts";
import { runTool } from "../../kits/programs.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { createOrders } from "../measure/orders.ts";
import { readMachineCpuSeconds } from "../measure/usage.ts";

const USAGE = `Usage: deno task bench pgbackrest [options]   (needs pgbackrest)

  --mb N       the size of the database (3000)
  --rounds N   how many backups each program takes (3)
`;
const TIMEOUT_SECONDS = 3600;
/** pgraft's idle workers have exited by then. */
const SETTLE_MS = 6000;

async function measureCpuSeconds(name: string, run: () => Promise<unknown>): Promise<number> {
  await runTool(["sync"]);
  await delay(SETTLE_MS);
  const [startMs, before] = [performance.now(), readMachineCpuSeconds()];
  await run();
  const cpuSeconds = readMachineCpuSeconds() - before;
  print(
    `${name}: ${formatFigure(cpuSeconds, 1)} s of CPU time, in ${
      formatFigure((performance.now() - startMs) / 1000, 1)
    } s`,
  );
  return cpuSeconds;
}

async function compare(cluster: PgCluster, root: string, megabytes: number, rounds: number): Promise<void> {
  const primary = cluster.node(1);
  await untilRestorable(cluster);
  await createOrders(primary, "orders", megabytes);
  await untilRestorable(cluster);
  if (cluster.output().includes("code=backup_worker_start_failed")) throw new Error("The node cannot start workers");
  const pgBackRest = await configurePgBackRest(root);
  await pgBackRest.runOn(primary, "stanza-create");

  const own: number[] = [];
  const other: number[] = [];
  const options = ["--type=full", "--process-max=2", "--no-archive-check"];
  for (const _ of numbersBetween(0, rounds)) {
    other.push(await measureCpuSeconds("pgBackRest", () => pgBackRest.runOn(primary, ...options, "backup")));
    own.push(await measureCpuSeconds("pgraft", () => runCtl(cluster, `backup create --full -t ${TIMEOUT_SECONDS}`)));
  }
  print(`pgraft takes ${formatFigure(median(own) / median(other), 2)} times pgBackRest's CPU time.`);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, { boolean: ["help"], string: ["mb", "rounds"], alias: { help: "h" } });
  if (given.help) return printText(USAGE);
  await using stack = new AsyncDisposableStack();
  const command = await commandOrBundle(undefined, stack);
  const repository = stack.use(await createTestRepository());
  const flags = { ...repository.flags, "backup-test-interval": "0" };
  const cluster = stack.use(await startPgCluster({ size: 1, areServices: true, command, flags }));
  const measured = compare(cluster, repository.root, Number(given.mb ?? 3000), Number(given.rounds ?? 3));
  await Promise.race([interrupted, measured]);
}

if (import.meta.main) await runBenchmark(main);
