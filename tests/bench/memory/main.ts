/**
 * Checks that the memory of three nodes levels off, in a month that is compressed into less than an hour. Each day
 * brings a real day's logins, scrapes and key-value writes, a backup, and a change of the primary. The nodes are set up
 * by `pgraft init`, and never restart.
 *
 * A real day's polls would take longer than the whole run, so they are only accelerated.
 *
 * Memory also depends on a node's role and on the length of its Raft log. So that the periods that are compared are
 * alike, each node is the primary once in each, and the log is compacted several times.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { dirname, join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { messageOf, present } from "../../../base/mod.ts";
import type { BackupsJson } from "../../../server/backup/schemas.ts";
import { print, printText } from "../../kits/base/print.ts";
import { okValue } from "../../kits/nodes/mod.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster, type PgNode, startLedger, startPgCluster } from "../../kits/postgres/mod.ts";
import { post } from "../../kits/postgres/scenario_kit.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { lastThirdGrowth } from "./growth.ts";
import { drawCurves } from "./plot.ts";
import { MemorySampler } from "./usage.ts";

const USAGE = `Usage: deno task bench memory [options]

  --days N               how many days to compress (30)
  --day-seconds N        the duration of a day; it lasts longer if the machine cannot keep up (80)
  --poll-ms N            the interval of the nodes' polls and reports, which is 500 in the shipped code (50)
  --snapshot-distance N  the nodes' raft.snapshot_distance; use its default, 10000, to measure the peak (1000)
  --plot FILE            draw each day's median as SVG
  --command WORDS        the program under test, up to "serve"; --poll-ms does not apply to it (a new bundle)
`;

const MAX_GROWTH = 0.02;
const WRITE_EVERY_MS = 500;
const KEYS = 1000;
const VALUE_BYTES = 256;
/** The most calls of one activity that are in flight. */
const CONCURRENCY = 4;
const MAX_ARCHIVE_LAG_MS = 60_000;
/** The share of calls that may fail, as during a failover. */
const MAX_FAILED_SHARE = 0.01;
/** The share of the days that must complete a backup. A change of the primary can interrupt one. */
const MIN_BACKUP_SHARE = 0.8;
/** The definitions of the idle poll intervals and of the write probe's, as the bundler writes them. */
const POLL_INTERVALS = /^( *(?:\w*IDLE_POLL_MS|PROBE_INTERVAL_MS)\d*) = 500;$/gm;

/** Something that applications and monitoring do all day. The calls take turns between the nodes. */
interface Activity {
  readonly name: string;
  readonly callsPerDay: number;
  call(node: PgNode, number: number): Promise<unknown>;
}

const ACTIVITIES: readonly Activity[] = [
  {
    name: "logins",
    callsPerDay: 1440,
    async call({ router }, number): Promise<void> {
      const port = number % 2 === 0 ? router.readWrite : router.readOnly;
      using session = await connectPostgres({ address: { host: "127.0.0.1", port, user: "app" } });
      await session.query("select 1");
    },
  },
  { name: "scrapes", callsPerDay: 3 * 1440, call: ({ agent }) => agent.client.read("/metrics") },
  { name: "status requests", callsPerDay: 1440, call: ({ agent }) => agent.client.read("/v1/cluster") },
  {
    name: "key-value writes",
    callsPerDay: 8640,
    call: async ({ agent }, number) => okValue(await agent.client.put(`key${number % KEYS}`, "x".repeat(VALUE_BYTES))),
  },
];

interface Plan {
  readonly days: number;
  readonly dayMs: number;
  readonly plot: string | undefined;
}

function check(isMet: boolean, text: string): void {
  print(`${isMet ? "ok    " : "FAILED"} ${text}`);
  if (!isMet) Deno.exitCode = 1;
}

/** Spreads an activity's calls over a day. Returns the messages of those that failed. */
async function runActivity({ nodes }: PgCluster, { call, callsPerDay }: Activity, dayMs: number): Promise<string[]> {
  const startMs = performance.now();
  const errors: string[] = [];
  let next = 0;
  await Promise.all(Array.from({ length: CONCURRENCY }, async () => {
    while (next < callsPerDay) {
      const number = next++;
      await delay(Math.max(0, startMs + dayMs * number / callsPerDay - performance.now()));
      const node = present(nodes[number % nodes.length], "a node");
      await call(node, number).catch((error) => errors.push(messageOf(error)));
    }
  }));
  return errors;
}

/** Makes the next node the primary. Every other day, the postmaster crashes first. */
async function changePrimary(cluster: PgCluster, day: number): Promise<void> {
  if (day % 2 === 0) {
    const { primary, epoch } = await cluster.settled();
    primary.killPostmaster();
    await cluster.untilWritable(epoch);
  }
  const { primary, epoch } = await cluster.settled();
  const target = day % cluster.nodes.length + 1;
  if (primary.id === target) return;
  okValue(await post(primary, "/v1/switchover", { target }));
  await cluster.untilWritable(epoch);
  await cluster.settled();
}

function checkMemory({ name, samples }: MemorySampler): void {
  for (const kind of ["resident", "anonymous"] as const) {
    const { before, end, growth } = lastThirdGrowth(samples.map((sample) => sample[kind]));
    const [from, to, percent] = [before, end, growth * 100].map((value) => formatFigure(value, 1));
    check(growth < MAX_GROWTH, `${name} ${kind}: ${from} to ${to} MB, ${percent}%`);
  }
  const [alone, withWorkers] = (["resident", "withWorkers"] as const).map((kind) =>
    formatFigure(samples.reduce((peak, sample) => Math.max(peak, sample[kind]), 0))
  );
  print(`       ${name} peaked at ${alone} MB, and at ${withWorkers} MB with its backup workers`);
}

async function runMonth(cluster: PgCluster, { days, dayMs, plot }: Plan): Promise<void> {
  const readBackups = async (): Promise<BackupsJson> =>
    await (await cluster.untilWritable()).primary.agent.client.read("/v1/backups");
  await using stack = new AsyncDisposableStack();
  await runCtl(cluster, "database warm postgres");
  stack.use(startLedger({ hosts: cluster.routers(), writers: 1, everyMs: WRITE_EVERY_MS }));
  const series = cluster.nodes.map((node) => {
    const sampler = stack.use(new MemorySampler(node));
    return { sampler, label: sampler.name, megabytes: new Array<number>() };
  });
  const titles = ["day", "seconds", "primary", ...series.map(({ label }) => `${label} MB`), "backups", "failed calls"];
  const columns = titles.map((title) => ({ title, width: title.length + 1 }));
  printText(`Each day's median of anonymous memory\n${tableHead(columns)}`);

  // Old backups expire during the run.
  const backupIds = new Set<string>();
  const errors: string[] = [];
  for (let day = 1; day <= days; day++) {
    const startMs = performance.now();
    const firstSample = Math.min(...series.map(({ sampler }) => sampler.samples.length));
    const [failures] = await Promise.all([
      Promise.all(ACTIVITIES.map((activity) => runActivity(cluster, activity, dayMs))),
      delay(dayMs / 2).then(() => changePrimary(cluster, day)),
    ]);
    errors.push(...failures.flat());
    for (const { agent } of cluster.nodes) {
      if (!agent.isUp()) throw new Error(`Node ${agent.id} has exited\n${agent.output()}`);
    }
    for (const { id } of (await readBackups()).backups) backupIds.add(id);
    for (const { sampler, megabytes } of series) {
      megabytes.push(median(sampler.samples.slice(firstSample).map(({ anonymous }) => anonymous)));
    }
    printText(tableRow(columns, [
      ...[day, (performance.now() - startMs) / 1000, (await cluster.untilWritable()).primary.id].map((n) =>
        formatFigure(n)
      ),
      ...series.map(({ megabytes }) => formatFigure(megabytes.at(-1) ?? NaN, 1)),
      ...[backupIds.size, errors.length].map(String),
    ]));
  }
  if (plot !== undefined) await Deno.writeTextFile(plot, drawCurves(series));

  print(`\nGrowth in the last third (bar: ${MAX_GROWTH * 100}%)`);
  for (const { sampler } of series) checkMemory(sampler);
  check(backupIds.size >= MIN_BACKUP_SHARE * days, `${backupIds.size} backups completed in ${days} days`);
  const lagMs = Date.now() - ((await readBackups()).archive?.archived_at_ms ?? NaN);
  check(lagMs <= MAX_ARCHIVE_LAG_MS, `WAL is archived up to ${formatFigure(lagMs / 1000)} s ago`);
  const calls = days * ACTIVITIES.reduce((sum, { callsPerDay }) => sum + callsPerDay, 0);
  const counts = ACTIVITIES.map(({ name, callsPerDay }) => `${days * callsPerDay} ${name}`);
  check(errors.length <= MAX_FAILED_SHARE * calls, `${errors.length} calls failed, of ${counts.join(", ")}`);
  if (errors.length > 0) print(`The last error: ${errors.at(-1)}`);
}

/** Edits a bundle, because the polls have no setting. */
async function acceleratePolls(launcher: string, pollMs: number): Promise<void> {
  const path = join(dirname(launcher), "pgraft.js");
  const script = await Deno.readTextFile(path);
  if (script.match(POLL_INTERVALS) === null) throw new Error("The bundle has no poll interval: update POLL_INTERVALS");
  await Deno.writeTextFile(path, script.replace(POLL_INTERVALS, `$1 = ${pollMs};`));
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["days", "day-seconds", "poll-ms", "snapshot-distance", "plot", "command"],
    alias: { help: "h" },
  });
  if (given.help) return printText(USAGE);
  const days = Number(given.days ?? 30);
  const daySeconds = Number(given["day-seconds"] ?? 80);
  const pollMs = Number(given["poll-ms"] ?? 50);
  if (![days, daySeconds, pollMs].every((value) => Number.isInteger(value) && value > 0)) {
    throw new Error("--days, --day-seconds and --poll-ms take positive integers");
  }
  await using stack = new AsyncDisposableStack();
  const command = await commandOrBundle(given.command, stack);
  if (given.command === undefined) await acceleratePolls(present(command[0], "the launcher"), pollMs);
  const flags = {
    "raft-snapshot-distance": given["snapshot-distance"] ?? "1000",
    // The default schedule, in compressed days.
    "backup-repository": stack.use(await createTestRepository()).path,
    "backup-upload-interval": "1s",
    "backup-audit-interval": `${Math.ceil(daySeconds / 24)}s`,
    "backup-interval": `${daySeconds}s`,
    "backup-full-interval": `${7 * daySeconds}s`,
    "backup-test-interval": `${7 * daySeconds}s`,
    "backup-keep-for": `${14 * daySeconds}s`,
  };
  const cluster = stack.use(await startPgCluster({ command, flags }));
  await Promise.race([interrupted, runMonth(cluster, { days, dayMs: 1000 * daySeconds, plot: given.plot })]);
}

await runBenchmark(main);
// An interrupted run would continue with its removed cluster.
Deno.exit();
