/**
 * A soak test of three nodes without PostgreSQL under constant load, with watchers and repeated restarts of
 * one node. Exits with 1 unless memory, open files, log size and latency stay flat after the warm-up.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { print, printText } from "../../kits/base/print.ts";
import { startCluster } from "../../kits/nodes/mod.ts";
import { type FigureColumn, formatFigure, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { prefillStore, type SoakLoad, soakPause, startLoad } from "./load.ts";
import { readNodes, restartRepeatedly } from "./nodes.ts";
import { assessSoak, type SoakComparison, type SoakSample, windowsOf } from "./verdict.ts";
import { type SoakWatchers, type SoakWatchStats, startWatchers } from "./watchers.ts";

const USAGE = `Usage: deno task bench soak [options]

  --minutes N        how long (60)
  --rate N           calls a second: puts, reads and deletions (250)
  --watchers N       how many watch (60)
  --restart-every N  seconds from one restart of a node to the next (120)
  --dir DIR          where the nodes' stores are made (the working directory)
  --json             prints JSON
`;

const SLICE_SECONDS = 10;
const MB = 1_000_000;
const COLUMNS: readonly FigureColumn[] = [
  { title: "figure", width: 12, isText: true },
  { title: "node", width: 4 },
  { title: "after warm-up", width: 14 },
  { title: "at the end", width: 12 },
  { title: "limit", width: 12 },
  { title: "", width: 8, isText: true },
];

interface Options {
  readonly minutes: number;
  readonly rate: number;
  readonly watchers: number;
  readonly restartSeconds: number;
  readonly dir: string;
  readonly json: boolean;
}

function readOptions(args: string[]): Options | null {
  const given = parseArgs(args, {
    boolean: ["help", "json"],
    string: ["minutes", "rate", "watchers", "restart-every", "dir"],
    alias: { help: "h" },
    default: { minutes: "60", rate: "250", watchers: "60", "restart-every": "120", dir: "." },
  });
  if (given.help) return null;
  return {
    minutes: Number(given.minutes),
    rate: Number(given.rate),
    watchers: Number(given.watchers),
    restartSeconds: Number(given["restart-every"]),
    dir: given.dir,
    json: given.json,
  };
}

/** The result of a run. */
interface Result {
  readonly slices: readonly SoakSample[];
  readonly calls: number;
  readonly failed: number;
  readonly restarts: number;
  readonly watching: SoakWatchStats;
}

interface Parts {
  readonly load: SoakLoad;
  readonly watchers: SoakWatchers;
}

async function soak(options: Options, interrupted: Promise<never>): Promise<Result> {
  await using cluster = await startCluster({ directory: options.dir });
  await cluster.leader();
  const originals = new Set(cluster.nodes.map((node) => node.process().pid));
  const { warmUpSeconds } = windowsOf(options.minutes * 60);
  await Promise.race([interrupted, prefillStore(cluster, options.rate, warmUpSeconds)]);
  const endMs = performance.now() + options.minutes * 60_000;
  const parts: Parts = {
    load: startLoad(cluster, options.rate),
    watchers: startWatchers(cluster.nodes, options.watchers),
  };
  let isOver = false;
  const restarting = restartRepeatedly(cluster, options.restartSeconds * 1000, async (ms) => {
    const untilMs = performance.now() + ms;
    while (!isOver && performance.now() < untilMs) await soakPause(200);
    return !isOver;
  });
  const slices: SoakSample[] = [];
  const startMs = performance.now();
  let restarts = 0;
  try {
    let calls = 0;
    while (performance.now() < endMs) {
      const sliceMs = startMs + (slices.length + 1) * SLICE_SECONDS * 1000;
      const waiting = soakPause(sliceMs - performance.now());
      // A node that does not come back ends the run.
      await Promise.race([interrupted, failureOf(restarting), waiting]);
      const latenciesMs = parts.load.takeLatencies();
      calls += latenciesMs.length;
      slices.push({
        endSeconds: (slices.length + 1) * SLICE_SECONDS,
        nodes: await readNodes(cluster, originals),
        latenciesMs,
      });
      if (!options.json) progress(slices);
    }
    isOver = true;
    restarts = await restarting;
    return {
      slices,
      calls,
      failed: parts.load.failed(),
      restarts,
      watching: parts.watchers.seen(),
    };
  } finally {
    isOver = true;
    await Promise.all([parts.load.stop(), parts.watchers.stop(), restarting.catch(() => {})]);
  }
}

async function failureOf(work: Promise<unknown>): Promise<never> {
  await work;
  return await new Promise<never>(() => {});
}

/** Prints one progress line per minute. */
function progress(slices: readonly SoakSample[]): void {
  const last = slices.at(-1);
  if (!last || last.endSeconds % 60 !== 0) return;
  const nodes = last.nodes.map(({ id, residentBytes, openFiles, logBytes }) =>
    `${id}: ${formatFigure(residentBytes / MB)} MB ${openFiles} files ${formatFigure(logBytes / MB)} MB log`
  );
  print(`${last.endSeconds / 60} min  ${nodes.join("  ")}`);
}

function shown(value: number | null, unit: SoakComparison["unit"]): string {
  if (value === null) return "-";
  switch (unit) {
    case "bytes":
      return `${formatFigure(value / MB, 1)} MB`;
    case "ms":
      return `${formatFigure(value, 1)} ms`;
    case "files":
      return formatFigure(value);
  }
}

function printTable(
  rows: readonly SoakComparison[],
  { calls, failed, restarts, watching }: Result,
): void {
  printText(tableHead(COLUMNS));
  for (const { what, node, unit, start, end, limit, isFlat } of rows) {
    printText(tableRow(COLUMNS, [
      what,
      node === null ? "all" : `${node}`,
      shown(start, unit),
      shown(end, unit),
      shown(limit, unit),
      limit === null ? "" : isFlat ? "flat" : "GROWS",
    ]));
  }
  printText(
    `${calls} calls, ${failed} failed; ${watching.events} events, ` +
      `${watching.reconnects} times watched anew; ${restarts} restarts\n`,
  );
  for (const fault of watching.faults.slice(0, 20)) {
    print(`FAULT ${fault}`);
  }
}

async function main(interrupted: Promise<never>): Promise<void> {
  const options = readOptions(Deno.args);
  if (options === null) return printText(USAGE);
  const result = await soak(options, interrupted);
  const windows = windowsOf(options.minutes * 60);
  const rows = assessSoak(result.slices, windows);
  const { slices: _, ...counts } = result;
  if (options.json) {
    const body = { ...options, ...windows, rows, ...counts };
    print(`${JSON.stringify(body, null, 2)}`);
  } else printTable(rows, result);
  const { failed, watching } = result;
  const isGood = rows.length > 0 && rows.every(({ isFlat }) => isFlat) && failed === 0 &&
    watching.faults.length === 0;
  if (!isGood) Deno.exitCode = 1;
}

if (import.meta.main) await runBenchmark(main);
