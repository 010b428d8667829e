/**
 * Measures write downtime and its phases for several kinds of primary failure. The client tries several hosts in
 * order, like libpq. No round may lose an acknowledged row. With --pgbench, measures the agents' overhead in a
 * healthy cluster instead.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import type { HistoryRecordJson } from "../../../server/status/schemas.ts";
import { printText } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  SHORT_TIMEOUTS,
  startLedger,
  startPgCluster,
} from "../../kits/postgres/mod.ts";
import { type FigureColumn, formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { comparePgbench } from "../measure/pgbench.ts";
import { longestWriteGap } from "../measure/write_gap.ts";
import { FAILURE_CLASSES, type FailureClass, type FailureRound, wantedLeader } from "./classes.ts";
import { measureFloor } from "./floor.ts";
import { drawTrace, readTrace, TRACE_FLAGS, type TracedStep } from "./trace.ts";

const USAGE = `Usage: deno task bench failover [options]

  --rounds N         rounds of each class and placement (10)
  --classes LIST     of ${FAILURE_CLASSES.map(({ name }) => name).join(", ")} (all)
  --placement LIST   of same, apart, any: whether Raft's leader is on the primary's node (same,apart)
  --dir DIR          where the nodes' directories are made (the machine's place for temporary files)
  --floor            also fail over by hand, without pgraft, before and after; and give the ratio to that
  --trace            draw the steps of each class's median round, with their start and duration
  --router           write through the routers, and not straight to the servers
  --pgbench          compare pgbench with the agents and without instead
  --seconds N        how long its transactions are counted each time (6)
  --warm N           for how many seconds agents are up before (60)
`;

interface Options {
  readonly rounds: number;
  readonly classes: readonly string[];
  readonly placements: readonly string[];
  readonly dir: string | undefined;
  readonly floor: boolean;
  readonly trace: boolean;
  readonly router: boolean;
  readonly pgbench: boolean;
  readonly seconds: number;
  readonly warmSeconds: number;
}

/** The result of one round. */
interface Measured {
  readonly gapMs: number;
  /** Writes that were not acknowledged. */
  readonly broken: number;
  /** The kind of recovery. Null if no new epoch was needed. */
  readonly way: HistoryRecordJson["kind"] | null;
  /** The duration of each phase. Null if no new epoch was needed. */
  readonly phases: Phases | null;
  readonly trace: readonly TracedStep[];
}

/** The median gap of a class and placement. */
interface ClassResult {
  readonly name: string;
  readonly placement: string;
  readonly gapMs: number;
}

/** The bar and the goal for a killed node or postmaster, as multiples of the floor. */
const FLOOR_RATIOS = { classes: ["postmaster", "node"], bar: 2.5, goal: 1.5 };

type Phases = Readonly<Record<typeof PHASES[number], number>>;

const PHASES = ["detect", "compare", "promote", "verify", "open", "client"] as const;
const FIRST_ROWS = 50;
/** The number of rows to write after a fault, to detect late failures. */
const ROWS_AFTER = 200;
/** Keeps the failures per window below the crash-loop threshold, at which pgraft delays the next attempt. */
const MAX_LOSSES = 16;
const LOSSES_WINDOW_MS = 60_000;
const EPOCH_TIMEOUT_MS = 120_000;
const SETTLE_TIMEOUT_MS = 2 * LOSSES_WINDOW_MS;
const COLUMNS: readonly FigureColumn[] = [
  { title: "class", width: 11, isText: true },
  { title: "leader", width: 6, isText: true },
  { title: "rounds", width: 6 },
  { title: "median", width: 7 },
  { title: "p95", width: 7 },
  { title: "max ms", width: 7 },
  { title: "bar", width: 6 },
  { title: "goal", width: 6 },
  { title: "", width: 8, isText: true },
  { title: "broken", width: 6 },
  { title: "lost", width: 5 },
  ...PHASES.map((title) => ({ title, width: 8 })),
  { title: "way", width: 24, isText: true },
];

async function isSettled(cluster: PgCluster): Promise<true | null> {
  const sinceMs = Date.now() - LOSSES_WINDOW_MS;
  const recent = (await cluster.history()).filter((one) => one.writes_stopped_at_ms > sinceMs);
  return recent.length < MAX_LOSSES || null;
}

/** Prepares the cluster, so that the round starts during steady writes. */
async function beginRound(cluster: PgCluster, ledger: Ledger, placement: string): Promise<FailureRound> {
  await until(() => isSettled(cluster), {
    what: "the losses of the rounds before are long enough ago",
    timeoutMs: SETTLE_TIMEOUT_MS,
  });
  const before = await cluster.settled();
  const leader = wantedLeader({ cluster, before }, placement);
  if (leader) await cluster.transferLeadership(leader);
  const round = { cluster, before: await cluster.settled() };
  await ledger.untilAcknowledged(FIRST_ROWS);
  return round;
}

async function measureRound(failure: FailureClass, ledger: Ledger, round: FailureRound): Promise<Measured> {
  const first = ledger.rows().length;
  const startMs = await failure.strike(round);
  const endMs = performance.now();
  // Ask the nodes only when writes have resumed. Like the floor, they then serve just the one client during the outage.
  await ledger.untilAcknowledged(ROWS_AFTER, EPOCH_TIMEOUT_MS);
  const record = failure.changesEpoch ? await newEpoch(round) : null;
  const acknowledged = ledger.rows().filter(({ outcome }) => outcome === "acknowledged").map(({ sentMs, endMs }) => ({
    sentMs,
    ackMs: endMs,
  }));
  // Rows may still be acknowledged while the fault takes effect. Measure the gap that follows.
  const silence = longestWriteGap(acknowledged, startMs, failure.fromFault ? Infinity : endMs);
  const gapMs = failure.fromFault ? silence.endMs - startMs : silence.lengthMs;
  const phases = record ? phasesOf(record, startMs, silence.endMs) : null;
  const broken = ledger.rows().slice(first).filter(({ outcome }) => outcome !== "acknowledged").length;
  const gapAtMs = performance.timeOrigin + silence.endMs - gapMs;
  const trace = readTrace(round.cluster, gapAtMs, gapMs);
  await failure.heal(round);
  return { gapMs, broken, way: record?.kind ?? null, phases, trace };
}

function newEpoch({ cluster, before }: FailureRound): Promise<HistoryRecordJson> {
  return until(async () => {
    const [newest] = await cluster.history();
    return newest && newest.epoch > before.epoch && newest.writable_at_ms !== null ? newest : null;
  }, { what: "the history has the new epoch", timeoutMs: EPOCH_TIMEOUT_MS });
}

function phasesOf(record: HistoryRecordJson, startMs: number, ackMs: number): Phases {
  const { phases_ms: phases, writable_at_ms: openedAtMs } = record;
  const wallMs = (ms: number): number => performance.timeOrigin + ms;
  const detectedAtMs = record.writes_stopped_at_ms + (phases.detect ?? NaN);
  return {
    detect: detectedAtMs - wallMs(startMs),
    compare: phases.compare ?? NaN,
    promote: phases.promote ?? NaN,
    verify: phases.verify ?? NaN,
    open: phases.open ?? NaN,
    client: wallMs(ackMs) - (openedAtMs ?? NaN),
  };
}

/** Checks the median against a limit. A limit of zero means that no write may fail. */
function isReached(limitMs: number, rounds: readonly Measured[]): boolean {
  return limitMs === 0
    ? rounds.every(({ broken }) => broken === 0)
    : median(rounds.map(({ gapMs }) => gapMs)) <= limitMs;
}

/** Counts the kinds of recovery. After a postmaster crash, a restart may be faster than a failover. */
function waysOf(rounds: readonly Measured[]): string {
  const ways = rounds.flatMap(({ way }) => way ?? []);
  return [...Map.groupBy(ways, (way) => way)].map(([way, those]) => `${those.length} ${way}`).join(", ");
}

async function runClass(
  cluster: PgCluster,
  failure: FailureClass,
  placement: string,
  { rounds, router, trace }: Options,
): Promise<ClassResult> {
  const { primary } = await cluster.settled();
  await primary.query("truncate ledger");
  const hosts = router ? cluster.routers() : cluster.hosts();
  await using ledger = startLedger({ ...SHORT_TIMEOUTS, hosts, writers: 1, everyMs: 1 });
  const measured: Measured[] = [];
  for (let at = 0; at < rounds; at++) {
    const round = await beginRound(cluster, ledger, placement);
    measured.push(await measureRound(failure, ledger, round));
  }
  const { lost } = await checkLedger(cluster, ledger);
  const gapsMs = measured.map(({ gapMs }) => gapMs);
  const phases = measured.flatMap((one) => one.phases ?? []);
  printText(tableRow(COLUMNS, [
    failure.name,
    placement,
    String(measured.length),
    formatFigure(median(gapsMs)),
    formatFigure(quantile(gapsMs, 0.95)),
    formatFigure(quantile(gapsMs, 1)),
    formatFigure(failure.barMs),
    formatFigure(failure.goalMs),
    isReached(failure.goalMs, measured) ? "goal" : isReached(failure.barMs, measured) ? "reached" : "missed",
    String(measured.reduce((sum, { broken }) => sum + broken, 0)),
    String(lost.length),
    ...PHASES.map((name) => formatFigure(median(phases.map((one) => one[name])))),
    waysOf(measured),
  ]));
  if (lost.length > 0) {
    throw new Error(`Acknowledged rows are lost: ${JSON.stringify(lost)}`);
  }
  const middle = measured.toSorted((a, b) => a.gapMs - b.gapMs)[rounds >> 1];
  if (trace && middle) {
    printText(drawTrace(middle.trace, middle.gapMs));
  }
  return { name: failure.name, placement, gapMs: median(gapsMs) };
}

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help", "pgbench", "floor", "trace", "router"],
    string: ["rounds", "classes", "placement", "dir", "seconds", "warm"],
    alias: { help: "h" },
    default: {
      rounds: "10",
      classes: FAILURE_CLASSES.map(({ name }) => name).join(","),
      placement: "same,apart",
      seconds: "6",
      warm: "60",
    },
  });
  if (given.help) return null;
  return {
    rounds: Number(given.rounds),
    classes: given.classes.split(","),
    placements: given.placement.split(","),
    dir: given.dir,
    floor: given.floor === true,
    trace: given.trace === true,
    router: given.router === true,
    pgbench: given.pgbench === true,
    seconds: Number(given.seconds),
    warmSeconds: Number(given.warm),
  };
}

async function measureSize(size: 2 | 3, options: Options, interrupted: Promise<never>): Promise<ClassResult[]> {
  const wanted = FAILURE_CLASSES.filter((failure) => failure.size === size && options.classes.includes(failure.name));
  if (wanted.length === 0) return [];
  await using cluster = await startPgCluster({
    isHandWritten: true,
    size,
    areServices: true,
    witness: size === 2,
    ...options.trace && { flags: TRACE_FLAGS },
    ...options.dir === undefined ? {} : { directory: options.dir },
  });
  return await Promise.race([interrupted, runClasses(cluster, wanted, options)]);
}

async function runClasses(
  cluster: PgCluster,
  wanted: readonly FailureClass[],
  options: Options,
): Promise<ClassResult[]> {
  const results: ClassResult[] = [];
  for (const failure of wanted) {
    for (const placement of options.placements) {
      try {
        results.push(await runClass(cluster, failure, placement, options));
      } catch (cause) {
        const text = `${failure.what}\n${cluster.output()}`;
        throw new Error(text, { cause });
      }
    }
  }
  return results;
}

function floorText(floorMs: readonly number[], results: readonly ClassResult[]): string {
  const { classes, bar, goal } = FLOOR_RATIOS;
  const ratios = results.filter(({ name }) => classes.includes(name)).map(({ name, placement, gapMs }) =>
    `  ${name}, leader ${placement}: ${formatFigure(gapMs / median(floorMs), 2)}\n`
  );
  return `\nThe floor, by hand: ${formatFigure(median(floorMs))} ms in the median of ${floorMs.length} rounds. ` +
    `To that (bar ${bar}, goal ${goal}):\n${ratios.join("")}`;
}

async function measureAll(options: Options, interrupted: Promise<never>): Promise<void> {
  printText(tableHead(COLUMNS));
  const byHand = async (): Promise<number[]> =>
    options.floor ? await measureFloor(Math.ceil(options.rounds / 2), options.dir) : [];
  const before = await byHand();
  const results = await measureSize(3, options, interrupted);
  const floorMs = [...before, ...await byHand()];
  await measureSize(2, options, interrupted);
  if (options.floor) printText(floorText(floorMs, results));
  printText(
    "\nMilliseconds; the phases are medians. Detect runs from the fault, client from the opening to the" +
      "\nfirst acknowledged row; broken counts rows whose writing was not acknowledged. Of the classes" +
      "\nswitchover and agent the gap is the longest time between two acknowledged rows. The way is how writes came" +
      "\nback: by failover to another node, or by restart on the same one, whichever opened sooner.\n",
  );
}

async function main(interrupted: Promise<never>): Promise<void> {
  const options = readOptions(Deno.args);
  if (options === null) return printText(USAGE);
  if (options.pgbench) return await comparePgbench(options, interrupted);
  await measureAll(options, interrupted);
}

if (import.meta.main) await runBenchmark(main);
