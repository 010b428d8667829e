/**
 * Measures the same faults with the same client on pgraft, Patroni and pg_auto_failover. The clusters run side by
 * side, so that all see the same load. Options: `--rounds N`, `--only NAME,NAME`, `--bin-dir DIRECTORY`.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { messageOf } from "../base/mod.ts";
import { startProcess } from "../testing/nodes/mod.ts";
import { type Contender, CONTENDERS } from "./compare/contenders.ts";
import {
  COMPARED_FAULTS,
  type ComparedCluster,
  measureComparedRound,
  type RoundResult,
} from "./compare/round.ts";
import {
  formatFigure,
  median,
  quantile,
  tableHead,
  tableRow,
} from "./figures.ts";
import { printToTerminal, runBenchmark } from "./terminal.ts";

const COLUMNS = [
  { title: "fault", width: 18, isText: true },
  { title: "tool", width: 23, isText: true },
  ...["rounds", "median s", "min s", "max s", "rows", "lost"].map((title) => ({
    title,
    width: 9,
  })),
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

async function startIfInstalled(
  { name, programs, start }: Contender,
  binDir: string,
): Promise<ComparedCluster | null> {
  const versions = await Promise.all(
    programs.map((words) => firstLine(...words, "--version")),
  );
  if (versions.includes(null)) {
    await printToTerminal(
      `${name}: left out, install ${programs.join(" and ")}\n`,
    );
    return null;
  }
  await printToTerminal(`${name}: ${versions.join(", ")}\n`);
  return await start(binDir);
}

/** Runs each fault once on every cluster. A cluster that does not recover leaves the map. */
async function measureAll(
  clusters: Map<string, ComparedCluster>,
  samples: Sample[],
): Promise<void> {
  for (const fault of COMPARED_FAULTS) {
    const lines = await Promise.all(
      [...clusters].map(async ([name, cluster]) => {
        try {
          const result = await measureComparedRound(cluster, fault);
          samples.push({
            ...result,
            name,
            fault,
            load: Deno.loadavg()[0] ?? NaN,
          });
          return `${name} ${formatFigure(result.gapMs / 1000, 2)} s`;
        } catch (error) {
          clusters.delete(name);
          Deno.exitCode = 1;
          return `${name} failed and is left out from now on: ${
            messageOf(error)
          }\n`;
        }
      }),
    );
    await printToTerminal(`${fault}: ${lines.join(", ")}\n`);
  }
}

function spread(values: readonly number[]): string[] {
  return [median(values), quantile(values, 0), quantile(values, 1)].map((
    value,
  ) => formatFigure(value, 2));
}

function formatSamples(samples: readonly Sample[]): string {
  const rows = COMPARED_FAULTS.flatMap((fault) =>
    CONTENDERS.map(({ name }) => {
      const own = samples.filter((one) =>
        one.name === name && one.fault === fault
      );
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
    throw new Error(
      `--rounds takes a positive number, --only some of ${known}`,
    );
  }
  const binDir = flags["bin-dir"] ?? await firstLine("pg_config", "--bindir");
  if (binDir === null) throw new Error("pg_config is missing: give --bin-dir");
  await printToTerminal(
    `${await firstLine(`${binDir}/postgres`, "--version")}\n`,
  );
  await using stack = new AsyncDisposableStack();
  const clusters = new Map<string, ComparedCluster>();
  for (
    const contender of CONTENDERS.filter(({ name }) => names.includes(name))
  ) {
    const starting = startIfInstalled(contender, binDir);
    // After a signal, a cluster that is still starting must be removed too.
    stack.defer(async () =>
      await (await starting.catch(() => null))?.[Symbol.asyncDispose]()
    );
    const cluster = await Promise.race([starting, interrupted]);
    if (cluster) clusters.set(contender.name, cluster);
  }
  const samples: Sample[] = [];
  try {
    for (let round = 0; round < rounds; round++) {
      await Promise.race([measureAll(clusters, samples), interrupted]);
    }
  } finally {
    await printToTerminal(formatSamples(samples));
  }
}

await runBenchmark(compare);
// An interrupted round would wait for its removed cluster.
Deno.exit();
