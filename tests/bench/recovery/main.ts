/**
 * Measures how long a read-heavy workload takes to regain its throughput on a new primary. The standbys start cold, and
 * each server has a slow disk. Caches below the kernel, such as a hypervisor's, are not emptied.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { setTimeout as delay } from "node:timers/promises";
import { present } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { runCtl, tryCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { connectPostgres, type PgCluster } from "../../kits/postgres/mod.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { DISK_LIMITS, limitDisks } from "./disk.ts";
import { type Curve, drawCurves, FIRST_SECOND, LAST_SECOND } from "./plot.ts";
import { firstSecondAtRate } from "./regain.ts";
import {
  coolStandbys,
  type DataSet,
  dropPageCache,
  loadBuffers,
  loadData,
  readBufferedShare,
  type Server,
  type Site,
  startPatroniSite,
  startPgraftSite,
} from "./site.ts";
import { READERS, ROWS_PER_READ, Workload } from "./workload.ts";

const USAGE = `Usage: deno task bench recovery [CASE[:ROUNDS]…] [options]

It needs root, cgroup v1, fincore, and TMPDIR on a disk. The default cases are the first four.

  warming   with cache warming
  by-hand   the standbys' buffers are loaded with pg_prewarm
  cold      without warming
  patroni   Patroni, which needs Debian's patroni, python3-etcd and etcd-server
  moved     with warming, after the hot set has moved to other tables
  unfrozen  as by-hand, with rows that are vacuumed but not frozen
  vacuumed  as unfrozen, but the rows are read and checkpointed before the vacuum
  loading   only the downtime and the replay lag, while the standbys are loading
  idle      the same without warming
  steady    no fault: the throughput with warming on, to that with it off

  --rounds N       rounds for each case and fault (3)
  --scale N        pgbench's scale, 15 MB each (100)
  --fault NAME     only "switchover" or "crash"
  --plot FILE      draw the median round of the first four cases as SVG
  --command WORDS  the program under test, up to "serve" (a new bundle)
`;

const PLOTTED: Readonly<Record<string, string>> = {
  "warming": "pgraft, warming",
  "by-hand": "loaded by hand",
  "cold": "pgraft, cold",
  "patroni": "Patroni",
};
const CASES = [
  "warming",
  "by-hand",
  "cold",
  "patroni",
  "moved",
  "unfrozen",
  "vacuumed",
  "loading",
  "idle",
  "steady",
] as const;
const FAULTS = ["switchover", "crash"] as const;
type Case = typeof CASES[number];
type Fault = typeof FAULTS[number];

const WARM_UP_MS = 5000;
const BASELINE_MS = 5000;
/** Each such window includes one scan of the primary, and one pass of each standby. */
const STEADY_MS = 60_000;
const POLL_MS = 25;
const REGAIN_TIMEOUT_MS = 180_000;
/** The time that the standbys get to follow a moved hot set. The round continues sooner if they have. */
const WARMING_TIMEOUT_MS = 600_000;
const MIN_WARM_SHARE = 0.99;
const MAX_USAGE_COUNT = 5;
/** The first figures of a row have no decimals. */
const WHOLE_FIGURES = 3;
const COLUMNS = [
  { title: "case", width: 9, isText: true },
  { title: "fault", width: 11, isText: true },
  ...["round", "warm in s", "buffers %", "reads/s", "lag ms", "downtime s", "to 50% s", "to 90% s"].map((title) => (
    { title, width: title.length + 1 }
  )),
];

interface Bench {
  readonly site: Site;
  /** Null for Patroni. */
  readonly cluster: PgCluster | null;
  readonly scale: number;
  /** The workload of a plotted round continues to the end of the plot. */
  readonly hasPlot: boolean;
}

interface Round {
  /** In the order of the columns. A time is infinite if that throughput was not regained. */
  readonly figures: readonly number[];
  readonly shares: Curve["shares"];
}

async function setWarming({ cluster }: Bench, isOn: boolean): Promise<void> {
  if (cluster === null) return;
  if (isOn) return void await runCtl(cluster, "database warm postgres");
  await tryCtl(cluster, "database extension drop pg_prewarm --yes");
  await untilStandbys(cluster, "off");
}

async function untilStandbys(cluster: PgCluster, state: "off" | "loading" | "loaded"): Promise<void> {
  await until(async () => {
    const standbys = (await cluster.view()).members.filter(({ role }) => role === "standby");
    return standbys.every(({ warming }) => (warming?.state ?? "off") === state) || null;
  }, { what: `warming is ${state}`, timeoutMs: WARMING_TIMEOUT_MS, longestPauseMs: 1000 });
}

async function lowestBufferedShare(standbys: readonly Server[], dataSet: DataSet): Promise<number> {
  return Math.min(...await Promise.all(standbys.map((standby) => readBufferedShare(standby, dataSet))));
}

/** Waits until the standbys really hold a data set, and the status agrees. */
async function untilWarm(cluster: PgCluster, standbys: readonly Server[], dataSet: DataSet): Promise<void> {
  const deadlineMs = performance.now() + WARMING_TIMEOUT_MS;
  do {
    await delay(WARM_UP_MS);
    await untilStandbys(cluster, "loaded");
  } while (await lowestBufferedShare(standbys, dataSet) < MIN_WARM_SHARE && performance.now() < deadlineMs);
}

/** The median replay lag of the standbys, while `work` runs. */
async function measureReplayLag(primary: Server, work: Promise<unknown>): Promise<number> {
  const sql = "select 1000 * extract(epoch from replay_lag) from pg_stat_replication where replay_lag is not null";
  using connection = await connectPostgres({ address: { host: "127.0.0.1", port: primary.port } });
  const lags: number[] = [];
  const done = work.then(() => true);
  while (!await Promise.race([done, delay(POLL_MS, false)])) {
    lags.push(...(await connection.query(sql)).rows.map(([lag]) => Number(lag)));
  }
  return median(lags);
}

/** Brings the caches into the state that a case needs, under the running workload. */
async function prepareCaches(bench: Bench, name: Case, standbys: readonly Server[], workload: Workload): Promise<void> {
  const { cluster, site } = bench;
  if (await workload.measureRate(WARM_UP_MS) === 0) throw new Error(`The workload fails: ${workload.lastError}`);
  if (cluster === null || !["warming", "moved", "loading"].includes(name)) return;
  await setWarming(bench, true);
  if (name === "loading") return await untilStandbys(cluster, "loading");
  await untilWarm(cluster, standbys, workload.dataSet);
  if (name !== "moved") return;

  // The workload itself would need minutes to read the other tables from the slow disk.
  await loadBuffers(await site.settled(), "first", MAX_USAGE_COUNT);
  workload.dataSet = "first";
  await untilWarm(cluster, standbys, "first");
}

async function measureRound(bench: Bench, name: Case, fault: Fault): Promise<Round> {
  const { site, scale } = bench;
  const dataSet = name === "unfrozen" || name === "vacuumed" ? name : "first";
  const initialSet = name === "moved" ? "second" : dataSet;
  await setWarming(bench, false);
  if (dataSet !== "first") await loadData(site, dataSet, scale);
  const standbys = await coolStandbys(site, dataSet);
  const primary = await site.settled();
  await loadBuffers(primary, dataSet);
  // A former hot set with the highest usage count is the hardest to displace.
  const isPreloaded = ["by-hand", "unfrozen", "vacuumed", "moved"].includes(name);
  for (const server of isPreloaded ? site.servers : []) await loadBuffers(server, initialSet, MAX_USAGE_COUNT);

  await using stack = new AsyncDisposableStack();
  stack.use(await limitDisks(standbys.map(({ dataDir }) => dataDir)));
  const workload = stack.use(new Workload(site, initialSet, scale));
  const startMs = performance.now();
  await prepareCaches(bench, name, standbys, workload);
  const warmedS = (performance.now() - startMs - WARM_UP_MS) / 1000;
  // Only shared buffers count, since some hosts reclaim the page cache within a minute.
  if (name !== "loading") { for (const standby of standbys) await dropPageCache(standby, dataSet); }
  const buffered = await lowestBufferedShare(standbys, dataSet);

  const baseline = workload.measureRate(BASELINE_MS);
  const [perSecond, lagMs] = await Promise.all([baseline, measureReplayLag(primary, baseline)]);
  const measuresOnlyDowntime = name === "loading" || name === "idle";
  const isPlotted = bench.hasPlot && name in PLOTTED;
  await (fault === "switchover" ? site.switchover() : primary.kill());
  const { times, shares } = await awaitRecovery(workload, primary, measuresOnlyDowntime ? 0 : perSecond, isPlotted);

  await stack.disposeAsync();
  // Its recovery would have used the CPUs that it shares with the new primary.
  if (fault === "crash") primary.restart();
  await site.settled();
  return { figures: [warmedS, 100 * buffered, perSecond, lagMs, ...times], shares };
}

/** Waits for 90 % of a rate on a new primary. The times are the downtime, and those to 50 and 90 %, in seconds. */
async function awaitRecovery(
  { reads, writes }: Workload,
  former: Server,
  perSecond: number,
  isPlotted: boolean,
): Promise<{ times: number[]; shares: number[] }> {
  const regainedMs = (share: number): number => {
    const onNewPrimary = reads.filter(({ port }) => port !== former.port).map(({ atMs }) => atMs);
    return firstSecondAtRate(onNewPrimary, share * perSecond) ?? Infinity;
  };
  const deadlineMs = performance.now() + REGAIN_TIMEOUT_MS;
  while (regainedMs(0.9) === Infinity && performance.now() < deadlineMs) await delay(1000);

  const lastWriteMs = present(writes.findLast(({ port }) => port === former.port), "a write").atMs;
  if (isPlotted) await delay(Math.max(0, lastWriteMs + 1000 * (LAST_SECOND + 1) - performance.now()));
  const firstWriteMs = writes.find(({ port }) => port !== former.port)?.atMs ?? Infinity;
  const regained = [0.5, 0.9].map((share) => perSecond === 0 ? NaN : regainedMs(share));
  const seconds = Math.min(LAST_SECOND, Math.floor((performance.now() - lastWriteMs) / 1000));
  const counts = Map.groupBy(reads, ({ atMs }) => Math.floor((atMs - lastWriteMs) / 1000));
  return {
    times: [firstWriteMs, ...regained].map((atMs) => (atMs - lastWriteMs) / 1000),
    shares: Array.from(
      { length: seconds - FIRST_SECOND },
      (_, at) => (counts.get(FIRST_SECOND + at)?.length ?? 0) / perSecond,
    ),
  };
}

/** Measures with warming on, between two windows with it off, which cancels slow drift. */
async function measureSteadyState(bench: Bench, rounds: number): Promise<void> {
  const { site, cluster, scale } = bench;
  await setWarming(bench, false);
  for (const server of site.servers) await loadBuffers(server, "first");
  await using workload = new Workload(site, "first", scale);
  await delay(WARM_UP_MS);
  const ratios: number[] = [];
  let before = await workload.measureRate(STEADY_MS / 2);
  while (ratios.length < rounds) {
    await setWarming(bench, true);
    await untilStandbys(present(cluster, "a pgraft cluster"), "loaded");
    const on = await workload.measureRate(STEADY_MS);
    await setWarming(bench, false);
    const after = await workload.measureRate(STEADY_MS / 2);
    ratios.push(2 * on / (before + after));
    print(
      `steady: ${[before, on, after].map((rate) => formatFigure(rate)).join(", ")} reads/s with warming off, on, off`,
    );
    before = after;
  }
  print(`steady: median ratio ${formatFigure(median(ratios), 3)}`);
}

/** The rounds of one case and fault. */
interface Series {
  readonly name: Case;
  readonly fault: Fault;
  readonly count: number;
  readonly rounds: Round[];
}

function printRow({ name, fault }: Series, label: string, figures: readonly number[]): void {
  const cells = figures.map((figure, at) => formatFigure(figure, at < WHOLE_FIGURES ? 0 : 2));
  printText(tableRow(COLUMNS, [name, fault, label, ...cells]));
}

/** Takes turns between the series, because a machine's speed drifts. */
async function measureSeries(bench: Bench, all: readonly Series[]): Promise<void> {
  const isIncomplete = ({ rounds, count }: Series): boolean => rounds.length < count;
  while (all.some(isIncomplete)) {
    for (const series of all.filter(isIncomplete)) {
      const round = await measureRound(bench, series.name, series.fault);
      series.rounds.push(round);
      printRow(series, String(series.rounds.length), round.figures);
    }
  }
  for (const series of all) {
    const { figures } = present(series.rounds[0], "a round");
    printRow(series, "median", figures.map((_, at) => median(series.rounds.map((round) => round.figures[at] ?? NaN))));
  }
}

/** Returns the curve of the round with the median time to 90 %, if the case is plotted. */
function curvesOf({ name, rounds }: Series): Curve[] {
  const label = PLOTTED[name];
  const regainedS = ({ figures }: Round): number => figures.at(-1) ?? Infinity;
  const middle = rounds.toSorted((a, b) => regainedS(a) - regainedS(b))[rounds.length >> 1];
  return label === undefined || middle === undefined ? [] : [{ label, shares: middle.shares }];
}

interface Plan {
  readonly cases: readonly { readonly name: Case; readonly rounds: number }[];
  readonly faults: readonly Fault[];
  readonly scale: number;
  readonly command: readonly string[];
  readonly plot: string | undefined;
}

/** Only one of the two clusters runs at a time. */
async function measureAll(stack: AsyncDisposableStack, { cases, faults, scale, command, plot }: Plan): Promise<void> {
  print(`${READERS} clients read ${ROWS_PER_READ} random rows at a time, and one writes.`);
  print(`Each standby's disk reads ${DISK_LIMITS.iops} times or ${DISK_LIMITS.bytesPerSecond / 1e6} MB a second.`);
  print("Times run from the old primary's last commit to the start of the first second at that throughput.");
  printText(tableHead(COLUMNS));
  const panels = new Map(faults.map((fault): [string, Curve[]] => [fault, []]));
  for (const [isPatroni, group] of Map.groupBy(cases, ({ name }) => name === "patroni")) {
    await using own = stack.use(new AsyncDisposableStack());
    const pgraft = isPatroni ? null : await startPgraftSite(own, command, scale);
    const bench = {
      site: pgraft ?? await startPatroniSite(own, scale),
      cluster: pgraft?.cluster ?? null,
      scale,
      hasPlot: plot !== undefined,
    };
    await loadData(bench.site, "first", scale);
    if (group.some(({ name }) => name === "moved")) await loadData(bench.site, "second", scale);
    const series = faults.flatMap((fault) =>
      group.filter(({ name }) => name !== "steady").map(({ name, rounds }) => ({
        name,
        fault,
        count: rounds,
        rounds: [],
      }))
    );
    await measureSeries(bench, series);
    for (const one of series) panels.get(one.fault)?.push(...curvesOf(one));
    if (plot !== undefined) await Deno.writeTextFile(plot, drawCurves(panels));
    for (const { name, rounds } of group) if (name === "steady") await measureSteadyState(bench, rounds);
  }
}

function parseCase(word: string, defaultRounds: number): Plan["cases"][number] {
  const [text, count] = word.split(":");
  const name = CASES.find((known) => known === text);
  const rounds = Number(count ?? defaultRounds);
  if (name === undefined || !(rounds >= 1)) throw new Error(`Unknown case or number of rounds: ${word}`);
  return { name, rounds };
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["rounds", "scale", "fault", "plot", "command"],
    alias: { help: "h" },
  });
  if (given.help) return printText(USAGE);
  const words = given._.length > 0 ? given._.map(String) : Object.keys(PLOTTED);
  const cases = words.map((word) => parseCase(word, Number(given.rounds ?? 3)));
  const faults = FAULTS.filter((fault) => fault === (given.fault ?? fault));
  const scale = Number(given.scale ?? 100);
  if (!(scale >= 1) || faults.length === 0) throw new Error("--scale or --fault is invalid; see --help");
  await using stack = new AsyncDisposableStack();
  const command = await commandOrBundle(given.command, stack);
  await Promise.race([interrupted, measureAll(stack, { cases, faults, scale, command, plot: given.plot })]);
}

await runBenchmark(main);
// An interrupted round would wait for its removed cluster.
Deno.exit();
