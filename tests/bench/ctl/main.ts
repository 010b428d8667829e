/**
 * Measures `pgraft ctl` from its start to its exit, as the packages install it, against a cluster of three.
 *
 * @module
 */
import { join } from "node:path";
import { ctlSocketOf } from "../../kits/postgres/live_ctl_kit.ts";
import { startPgCluster } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { type FigureColumn, formatFigure, median, quantile, tableHead, tableRow } from "../measure/figures.ts";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";

const ROUNDS = 21;
const COMMANDS = ["--help", "status", "status --json", "health", "history", "kv put a 1", "config show", "user list"];
const COLUMNS: readonly FigureColumn[] = [
  { title: "command", width: 24, isText: true },
  { title: "median ms", width: 10 },
  { title: "p90", width: 6 },
];

async function main(interrupted: Promise<never>): Promise<void> {
  await runTool([Deno.execPath(), "task", "package", "bundle"], { cwd: REPOSITORY_ROOT });
  await using cluster = await startPgCluster();
  const empty = join(cluster.root, "empty.js");
  await Deno.writeTextFile(empty, "");
  const ctl = [join(REPOSITORY_ROOT, "dist/bundle/pgraft"), "ctl", "--api", ctlSocketOf(cluster)];
  const cases = [
    { name: "Deno alone", line: [Deno.execPath(), "run", "--no-config", empty] },
    ...COMMANDS.map((words) => ({ name: `ctl ${words}`, line: [...ctl, ...words.split(" ")] })),
  ].map((one) => ({ ...one, timesMs: [] as number[] }));
  for (let round = 0; round < ROUNDS; round++) {
    for (const { line, timesMs } of cases) {
      const startedMs = performance.now();
      await Promise.race([interrupted, runTool(line)]);
      timesMs.push(performance.now() - startedMs);
    }
  }
  const rows = cases.map(({ name, timesMs }) =>
    tableRow(COLUMNS, [name, formatFigure(median(timesMs)), formatFigure(quantile(timesMs, 0.9))])
  );
  await printToTerminal(
    `${tableHead(COLUMNS)}${rows.join("")}\nThe times include the node's work. The bar is 150 ms without it.\n`,
  );
}

if (import.meta.main) await runBenchmark(main);
