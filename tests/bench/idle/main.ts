/**
 * Measures the CPU usage (as a share of one core) and the memory of three idle nodes, as users run them: the bundle,
 * set up by `pgraft init`. The CPU usage of each node's PostgreSQL is shown beside that of pgraft.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { setTimeout as delay } from "node:timers/promises";
import { print, printText } from "../../kits/base/print.ts";
import { type ClusterOptions, startCluster } from "../../kits/nodes/mod.ts";
import { runCtl } from "../../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { type FigureColumn, formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { readTreeCpuSeconds, readUsage, sumCpuSeconds } from "../measure/usage.ts";
import { coolStandbys, loadBuffers, loadData, startPgraftSite } from "../recovery/site.ts";

const USAGE = `Usage: deno task bench idle [options]

  --rounds N        the number of measurements, whose median is printed (5)
  --seconds N       the duration of each (20)
  --settle N        how long the nodes run before the first (60)
  --raft-only       nodes without PostgreSQL, router and TLS
  --hot-scale N     a hot set of this many times 15 MB, which cache warming keeps on the standbys; use --seconds 60
  --dir DIR         where the nodes' directories are created (the system's temporary directory)
  --command WORDS   the program under test, up to "serve" (a new bundle)
  --baseline WORDS  another build, whose cluster is measured at the same time
`;

const COLUMNS: readonly FigureColumn[] = [
  { title: "node", width: 18, isText: true },
  { title: "CPU of a core", width: 13 },
  { title: "with PostgreSQL", width: 15 },
  { title: "RSS MB", width: 8 },
  { title: "anonymous MB", width: 12 },
];

interface IdleUsage {
  readonly cpuShare: number;
  /** The same for pgraft, the postmaster and all processes below them, including those that have exited. */
  readonly totalCpuShare: number;
  readonly residentMb: number;
  /** The rest of the resident memory is mostly Deno's code, which the kernel shares and may drop. */
  readonly anonymousMb: number;
}

/** The processes of one node. The postmaster outlives pgraft, so it is not among its descendants. */
interface NodeProcesses {
  readonly pgraft: number;
  readonly postmaster: number | null;
}

/** Starts a cluster whose servers all hold a hot set. */
async function startWithHotSet(
  stack: AsyncDisposableStack,
  command: readonly string[],
  { scale, isWarmed }: { readonly scale: number; readonly isWarmed: boolean },
): Promise<PgCluster> {
  const site = await startPgraftSite(stack, command, scale);
  await loadData(site, "first", scale);
  await coolStandbys(site, "first");
  for (const server of site.servers) await loadBuffers(server, "first", 2);
  if (isWarmed) await runCtl(site.cluster, "database warm postgres");
  return site.cluster;
}

/** Returns a cluster's nodes with the Raft leader first. Without `postgres`, it starts nodes that only run Raft. */
async function startNodes(
  stack: AsyncDisposableStack,
  options: Pick<ClusterOptions, "command" | "directory">,
  postgres: PgCluster | null,
): Promise<NodeProcesses[]> {
  const cluster = postgres?.cluster ?? stack.use(await startCluster(options));
  // The primary's node also leads, so it shows the most that a node uses.
  await postgres?.transferLeadership((await postgres.untilWritable()).primary.agent);
  const leader = await cluster.leader();
  return [leader, ...cluster.nodes.filter((node) => node !== leader)].map((node) => ({
    pgraft: node.process().pid,
    postmaster: postgres?.nodes.find(({ agent }) => agent === node)?.postmaster() ?? null,
  }));
}

async function measureOnce({ pgraft: pid, postmaster }: NodeProcesses, seconds: number): Promise<IdleUsage> {
  const readTotal = (): number => readTreeCpuSeconds(pid) + (postmaster === null ? 0 : readTreeCpuSeconds(postmaster));
  const before = sumCpuSeconds(await readUsage([pid]));
  const totalBefore = readTotal();
  await delay(seconds * 1000);
  const cpuShare = (sumCpuSeconds(await readUsage([pid])) - before) / seconds;
  const totalCpuShare = (readTotal() - totalBefore) / seconds;
  const text = await Deno.readTextFile(`/proc/${pid}/smaps_rollup`);
  const megabytes = (name: string): number =>
    Number(new RegExp(`^${name}: +(\\d+) kB$`, "m").exec(text)?.[1]) * 1024 / 1_000_000;
  return { cpuShare, totalCpuShare, residentMb: megabytes("Rss"), anonymousMb: megabytes("Anonymous") };
}

async function measureMedian(node: NodeProcesses, rounds: number, seconds: number): Promise<IdleUsage> {
  const samples: IdleUsage[] = [];
  while (samples.length < rounds) samples.push(await measureOnce(node, seconds));
  const medianOf = (key: keyof IdleUsage): number => median(samples.map((sample) => sample[key]));
  return {
    cpuShare: medianOf("cpuShare"),
    totalCpuShare: medianOf("totalCpuShare"),
    residentMb: medianOf("residentMb"),
    anonymousMb: medianOf("anonymousMb"),
  };
}

function printRows(prefix: string, usages: readonly IdleUsage[]): void {
  for (const [index, { cpuShare, totalCpuShare, residentMb, anonymousMb }] of usages.entries()) {
    const name = prefix + (index === 0 ? "leader" : "follower");
    const memory = [residentMb, anonymousMb].map((value) => formatFigure(value));
    const cpu = [cpuShare, totalCpuShare].map((share) => `${formatFigure(share * 100, 2)}%`);
    printText(tableRow(COLUMNS, [name, ...cpu, ...memory]));
  }
}

function sumOf(usages: readonly IdleUsage[], key: keyof IdleUsage): number {
  return usages.reduce((sum, usage) => sum + usage[key], 0);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help", "raft-only"],
    string: ["rounds", "seconds", "settle", "hot-scale", "dir", "command", "baseline"],
    alias: { help: "h" },
    default: { rounds: "5", seconds: "20", settle: "60" },
  });
  if (given.help) return printText(USAGE);
  await using stack = new AsyncDisposableStack();
  const location = given.dir === undefined ? {} : { directory: given.dir };
  const scale = Number(given["hot-scale"] ?? 0);
  const start = async (command: string[], isWarmed: boolean): Promise<NodeProcesses[]> => {
    const options = { command, ...location };
    if (given["raft-only"]) return await startNodes(stack, options, null);
    const postgres = scale > 0
      ? await startWithHotSet(stack, command, { scale, isWarmed })
      : stack.use(await startPgCluster(options));
    return await startNodes(stack, options, postgres);
  };
  const command = await commandOrBundle(given.command, stack);
  // A process uses less CPU time as it ages and its code is optimized, so both clusters start together.
  const [baselineNodes, nodes] = await Promise.all([
    given.baseline === undefined ? [] : start(given.baseline.split(" "), false),
    start(command, true),
  ]);
  await Promise.race([interrupted, delay(Number(given.settle) * 1000)]);

  const measure = (group: readonly NodeProcesses[]): Promise<IdleUsage[]> =>
    Promise.all(group.map((node) => measureMedian(node, Number(given.rounds), Number(given.seconds))));
  const [usages, baseline] = await Promise.race([interrupted, Promise.all([measure(nodes), measure(baselineNodes)])]);
  printText(tableHead(COLUMNS));
  printRows("", usages);
  printRows("baseline ", baseline);
  if (baseline.length === 0) return print("No --baseline was given, so no ratio is printed.");
  const ratioOf = (key: keyof IdleUsage): string => formatFigure(sumOf(usages, key) / sumOf(baseline, key), 2);
  print(`CPU relative to the baseline: ${ratioOf("cpuShare")}, and with PostgreSQL ${ratioOf("totalCpuShare")}`);
}

if (import.meta.main) await runBenchmark(main);
