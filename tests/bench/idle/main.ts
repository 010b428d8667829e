/**
 * Measures the CPU usage (as a share of one core) and the memory of three idle nodes, as users run them: the bundle,
 * set up by `pgraft init`. PostgreSQL's own processes are not counted.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { join } from "node:path";
import { buildBundle } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { print, printText } from "../../kits/base/print.ts";
import { type ClusterNode, startCluster } from "../../kits/nodes/mod.ts";
import { startPgCluster } from "../../kits/postgres/mod.ts";
import { type FigureColumn, formatFigure, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readUsage, sumCpuSeconds } from "../measure/usage.ts";

const USAGE = `Usage: deno task bench idle [options]

  --seconds N      how long the nodes are watched (60)
  --settle N       how long they are left alone before (60)
  --raft-only      nodes without PostgreSQL, router and TLS
  --dir DIR        where the nodes' directories are made (the machine's place for temporary files)
  --command WORDS  the program under test, up to "serve" (a new bundle)
`;

const COLUMNS: readonly FigureColumn[] = [
  { title: "node", width: 10, isText: true },
  { title: "CPU of a core", width: 13 },
  { title: "RSS MB", width: 8 },
  { title: "PSS MB", width: 8 },
  { title: "anonymous MB", width: 12 },
];

function pass(seconds: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, seconds * 1000));
}

/** What is not anonymous is mostly Deno's code, which the kernel shares and may drop. */
async function readMemory(pid: number): Promise<string[]> {
  const text = await Deno.readTextFile(`/proc/${pid}/smaps_rollup`);
  return ["Rss", "Pss", "Anonymous"].map((name) =>
    formatFigure(Number(new RegExp(`^${name}: +(\\d+) kB$`, "m").exec(text)?.[1]) * 1024 / 1_000_000)
  );
}

async function watch(node: ClusterNode, seconds: number): Promise<string[]> {
  const { pid } = node.process();
  const before = sumCpuSeconds(await readUsage([pid]));
  await pass(seconds);
  const share = (sumCpuSeconds(await readUsage([pid])) - before) / seconds;
  return [`${formatFigure(share * 100, 2)}%`, ...await readMemory(pid)];
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help", "raft-only"],
    string: ["seconds", "settle", "dir", "command"],
    alias: { help: "h" },
    default: { seconds: "60", settle: "60" },
  });
  if (given.help) return printText(USAGE);
  await using stack = new AsyncDisposableStack();
  const { path } = stack.use(await stagingFolder());
  if (given.command === undefined) await buildBundle(path);
  const options = {
    command: given.command?.split(" ") ?? [join(path, "pgraft")],
    ...given.dir === undefined ? {} : { directory: given.dir },
  };
  const postgres = given["raft-only"] ? null : stack.use(await startPgCluster(options));
  const cluster = postgres?.cluster ?? stack.use(await startCluster(options));
  // The primary's node also leads, so it shows the most that a node uses.
  await postgres?.lead((await postgres.opened()).primary.agent);
  const leader = await cluster.leader();
  await Promise.race([interrupted, pass(Number(given.settle))]);
  const rows = cluster.nodes.map(async (node) =>
    tableRow(COLUMNS, [node === leader ? "leader" : "follower", ...await watch(node, Number(given.seconds))])
  );
  printText([tableHead(COLUMNS), ...await Promise.race([interrupted, Promise.all(rows)])].join(""));
  print("bars: 1.2% and 115 MB of RSS; goals: 0.5% and 80 MB");
}

if (import.meta.main) await runBenchmark(main);
