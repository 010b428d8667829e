/**
 * Measures the same faults with the same client on pgraft, Patroni and pg_auto_failover. One cluster runs at a
 * time, so that none takes processors from another. Options: `--rounds N`, `--only NAME,NAME`, `--bin-dir DIRECTORY`.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { messageOf } from "../../../base/mod.ts";
import { print, printText } from "../../kits/base/print.ts";
import { startProcess } from "../../kits/nodes/mod.ts";
import { formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { type Contender, CONTENDERS } from "./contenders.ts";
import { COMPARED_FAULTS, type ComparedCluster, measureComparedRound, type RoundResult } from "./round.ts";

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

/** Returns the first line that a command prints, or null if it fails or is missing. */
async function firstLine(...args: string[]): Promise<string | null> {
  await using process = startProcess({ name: "env", command: "env", args });
  const { success } = await process.ended;
  return success ? process.output().split("\n")[0] ?? "" : null;
}

async function startIfInstalled({ name, programs, start }: Contender, binDir: string): Promise<ComparedCluster | null> {
  const versions = await Promise.all(programs.map((words) => firstLine(...words, "--version")));
  if (versions.includes(null)) {
    print(`${name}: left out, install ${programs.join(" and ")}`);
    return null;
  }
  print(`${name}: ${versions.join(", ")}`);
  return await start(binDir);
}

/** Runs the rounds on one cluster. A cluster that does not recover gets no further round. */
async function measureRounds(name: string, cluster: ComparedCluster, rounds: number, samples: Sample[]): Promise<void> {
  try {
    for (const fault of COMPARED_FAULTS) {
      for (let round = 0; round < rounds; round++) {
        const result = await measureComparedRound(cluster, fault);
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
  const flags = parseArgs(Deno.args, { string: ["rounds", "only", "bin-dir"] });
  const rounds = Number(flags.rounds ?? 5);
  const known = CONTENDERS.map(({ name }) => name);
  const names = flags.only?.split(",") ?? known;
  if (!(rounds >= 1) || names.some((name) => !known.includes(name))) {
    throw new Error(`--rounds takes a positive number, --only some of ${known}`);
  }
  const binDir = flags["bin-dir"] ?? await firstLine("pg_config", "--bindir");
  if (binDir === null) throw new Error("pg_config is missing: give --bin-dir");
  print(`${await firstLine(`${binDir}/postgres`, "--version")}`);
  const samples: Sample[] = [];
  try {
    for (const contender of CONTENDERS.filter(({ name }) => names.includes(name))) {
      await using stack = new AsyncDisposableStack();
      const starting = startIfInstalled(contender, binDir);
      // After a signal, a cluster that is still starting must be removed too.
      stack.defer(async () => await (await starting.catch(() => null))?.[Symbol.asyncDispose]());
      const cluster = await Promise.race([starting, interrupted]);
      if (cluster === null) continue;
      await Promise.race([measureRounds(contender.name, cluster, rounds, samples), interrupted]);
    }
  } finally {
    printText(formatSamples(samples));
  }
}

await runBenchmark(compare);
// An interrupted round would wait for its removed cluster.
Deno.exit();
