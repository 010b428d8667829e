/**
 * Measures the same faults with the same client on pgraft, Patroni and pg_auto_failover. One cluster runs at a
 * time, so that none takes processors from another.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { messageOf } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { startProcess } from "../../kits/nodes/mod.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { type Contender, CONTENDERS } from "./contenders.ts";
import {
  COMPARED_FAULTS,
  type ComparedCluster,
  type ComparedFault,
  measureComparedRound,
  type RoundResult,
} from "./round.ts";

const NAMES = CONTENDERS.map(({ name }) => name);
const USAGE = `Usage: deno task bench compare [options]

  --rounds N       rounds for each fault (5)
  --only LIST      of ${NAMES} (all)
  --faults LIST    of ${COMPARED_FAULTS.map(optionValueOf)} (all)
  --bin-dir DIR    PostgreSQL's programs (from pg_config)
  --command WORDS  pgraft, up to "serve" (a new bundle)
`;

const COLUMNS = [
  { title: "fault", width: 18, isText: true },
  { title: "tool", width: 23, isText: true },
  ...["rounds", "median s", "min s", "max s", "rows", "lost"].map((title) => ({ title, width: 9 })),
];

interface Sample extends RoundResult {
  readonly name: string;
  readonly fault: string;
  readonly load: number;
}

function optionValueOf(name: string): string {
  return name.replaceAll(" ", "-");
}

/** Returns the names that a comma-separated list selects, in their original order; all without a list. */
function selectNames<T extends string>(names: readonly T[], list: string | undefined): T[] {
  const known = names.map(optionValueOf);
  const wanted = list?.split(",") ?? known;
  const unknown = wanted.find((name) => !known.includes(name));
  if (unknown !== undefined) throw new Error(`"${unknown}" is not one of ${known}`);
  return names.filter((name) => wanted.includes(optionValueOf(name)));
}

/** Returns the first line that a command prints, or null if it fails or is missing. */
async function firstLine(...args: string[]): Promise<string | null> {
  await using process = startProcess({ name: "env", command: "env", args });
  const { success } = await process.ended;
  return success ? process.output().split("\n")[0] ?? "" : null;
}

async function startIfInstalled(
  { name, programs, start }: Contender,
  binDir: string,
  pgraft: readonly string[],
): Promise<ComparedCluster | null> {
  const versions = await Promise.all(programs(pgraft).map((words) => firstLine(...words, "--version")));
  if (versions.includes(null)) {
    print(`${name}: left out, install ${programs(pgraft).join(" and ")}`);
    return null;
  }
  print(`${name}: ${versions.join(", ")}`);
  return await start(binDir, pgraft);
}

/** Runs the rounds on one cluster. A cluster that does not recover gets no further round. */
async function measureRounds(
  { name, maxDelayMs }: Contender,
  cluster: ComparedCluster,
  faults: readonly ComparedFault[],
  rounds: number,
  samples: Sample[],
): Promise<void> {
  try {
    for (const fault of faults) {
      for (let round = 0; round < rounds; round++) {
        const result = await measureComparedRound(cluster, fault, maxDelayMs);
        samples.push({ ...result, name, fault, load: Deno.loadavg()[0] ?? NaN });
        print(`  ${fault}: ${formatFigure(result.gapMs / 1000, 2)} s`);
      }
    }
  } catch (error) {
    Deno.exitCode = 1;
    print(`  failed: ${messageOf(error)}`);
  }
}

function spread(values: readonly number[]): string[] {
  return [median(values), quantile(values, 0), quantile(values, 1)].map((value) => formatFigure(value, 2));
}

function formatSamples(samples: readonly Sample[]): string {
  const rows = COMPARED_FAULTS.flatMap((fault) =>
    CONTENDERS.map(({ name }) => {
      const own = samples.filter((one) => one.name === name && one.fault === fault);
      if (own.length === 0) return "";
      return tableRow(COLUMNS, [
        ...[fault, name, String(own.length)],
        ...spread(own.map(({ gapMs }) => gapMs / 1000)),
        String(own.reduce((sum, one) => sum + one.acknowledged, 0)),
        String(own.reduce((sum, one) => sum + one.lost, 0)),
      ]);
    })
  );
  const [load, least, most] = spread(samples.map(({ load }) => load));
  return `\n${tableHead(COLUMNS)}${rows.join("")}\n` +
    `Load average ${load} (${least} to ${most}) on ${navigator.hardwareConcurrency} processors\n`;
}

async function compare(interrupted: Promise<never>): Promise<void> {
  const flags = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["rounds", "only", "faults", "bin-dir", "command"],
    alias: { help: "h" },
  });
  if (flags.help) return printText(USAGE);
  const rounds = Number(flags.rounds ?? 5);
  if (!(rounds >= 1)) throw new Error("--rounds takes a positive number");
  const names = selectNames(NAMES, flags.only);
  const faults = selectNames(COMPARED_FAULTS, flags.faults);
  const binDir = flags["bin-dir"] ?? await firstLine("pg_config", "--bindir");
  if (binDir === null) throw new Error("pg_config is missing: give --bin-dir");
  print(`${await firstLine(`${binDir}/postgres`, "--version")}, Deno ${Deno.version.deno}`);
  await using bundle = new AsyncDisposableStack();
  const pgraft = await commandOrBundle(flags.command, bundle);
  const samples: Sample[] = [];
  try {
    for (const contender of CONTENDERS.filter(({ name }) => names.includes(name))) {
      await using stack = new AsyncDisposableStack();
      const starting = startIfInstalled(contender, binDir, pgraft);
      // After a signal, a cluster that is still starting must be removed too.
      stack.defer(async () => await (await starting.catch(() => null))?.[Symbol.asyncDispose]());
      const cluster = await Promise.race([starting, interrupted]);
      if (cluster === null) continue;
      await Promise.race([measureRounds(contender, cluster, faults, rounds, samples), interrupted]);
    }
  } finally {
    printText(formatSamples(samples));
  }
}

await runBenchmark(compare);
// An interrupted round would wait for its removed cluster.
Deno.exit();
