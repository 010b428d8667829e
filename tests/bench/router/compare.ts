/**
 * Compares logins and `pgbench -S` through the router with PgBouncer, and with either a direct connection or another
 * build of pgraft. The router is that of the bundle, on one node that `pgraft init` has set up.
 *
 * @module
 */
import { pause, systemClock } from "../../../base/mod.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { print, printText } from "../../kits/base/print.ts";
import { type PgNode, startPgCluster } from "../../kits/postgres/mod.ts";
import { commandOrBundle } from "../measure/bundle.ts";
import { type FigureColumn, formatFigure, median, tableHead, tableRow } from "../measure/figures.ts";
import { readUsage, sumCpuSeconds } from "../measure/usage.ts";
import { runPgbench } from "./pgbench.ts";
import { startPgBouncer } from "./pgbouncer.ts";

export interface CompareOptions {
  readonly rounds: number;
  readonly seconds: number;
  readonly clients: readonly number[];
  /** The program under test; a new bundle if undefined. */
  readonly command: string | undefined;
  /** Another build to compare with. */
  readonly baseline: string | undefined;
}

/** A port through which clients reach a primary. */
interface Endpoint {
  readonly name: "router" | "baseline" | "pgbouncer" | "direct";
  readonly port: number;
  /** The proxy's process; empty for a direct connection. */
  readonly pids: readonly number[];
}

interface Run {
  readonly tps: number;
  /** The proxy's CPU time for one transaction. */
  readonly cpuUs: number;
}

type Runs = ReadonlyMap<Endpoint["name"], readonly Run[]>;

const SCALE = 1;
const IDLE_SECONDS = 4;
const COLUMNS: readonly FigureColumn[] = [
  { title: "load", width: 19, isText: true },
  { title: "through", width: 9, isText: true },
  { title: "per second", width: 10 },
  { title: "CPU µs each", width: 11 },
];

async function cpuSecondsOf({ pids }: Endpoint): Promise<number> {
  return sumCpuSeconds(await readUsage(pids));
}

/** Measures the share of a core that each proxy uses without clients. A node has other work than routing. */
async function measureIdleShares(endpoints: readonly Endpoint[]): Promise<Map<Endpoint, number>> {
  const shares = endpoints.map(async (endpoint): Promise<[Endpoint, number]> => {
    const before = await cpuSecondsOf(endpoint);
    await pause(systemClock(), IDLE_SECONDS * 1000);
    return [endpoint, (await cpuSecondsOf(endpoint) - before) / IDLE_SECONDS];
  });
  return new Map(await Promise.all(shares));
}

function medianOf(runs: Runs, name: Endpoint["name"], figure: keyof Run): number {
  return median(runs.get(name)?.map((run) => run[figure]) ?? []);
}

/** Prints the median of the rounds' ratios of the router to a peer, unless that peer is missing. */
function printRatio(runs: Runs, peer: Endpoint["name"], figure: keyof Run, target: string): void {
  const ratios = runs.get(peer)?.map((run, round) => (runs.get("router")?.[round]?.[figure] ?? NaN) / run[figure]);
  if (!ratios) return;
  const what = figure === "tps" ? "throughput" : "CPU time";
  const rounds = ratios.map((ratio) => formatFigure(ratio, 2)).join(" ");
  print(`  ${what}, router to ${peer}: ${formatFigure(median(ratios), 2)} (${target}; rounds ${rounds})`);
}

async function compare(endpoints: readonly Endpoint[], options: CompareOptions, directory: string): Promise<void> {
  const idleShares = await measureIdleShares(endpoints);

  /** `setupUs` is the CPU time of a run that does not belong to its transactions. */
  async function measure(load: string, words: string, setupUs: (endpoint: Endpoint) => number): Promise<Runs> {
    const runs = new Map(endpoints.map(({ name }): [Endpoint["name"], Run[]] => [name, []]));
    // Round 0 is the warm-up. Each round begins with another endpoint.
    for (let round = 0; round <= options.rounds; round++) {
      const first = round % endpoints.length;
      for (const endpoint of [...endpoints.slice(first), ...endpoints.slice(0, first)]) {
        const before = await cpuSecondsOf(endpoint);
        const result = await runPgbench(endpoint.port, `-n -S -T ${options.seconds} ${words}`, directory, "require");
        const usedSeconds = await cpuSecondsOf(endpoint) - before - (idleShares.get(endpoint) ?? 0) * options.seconds;
        const cpuUs = (usedSeconds * 1e6 - setupUs(endpoint)) / result.transactions;
        if (round > 0) runs.get(endpoint.name)?.push({ tps: result.tps, cpuUs });
      }
    }
    for (const { name } of endpoints) {
      const cpu = name === "direct" ? "" : formatFigure(medianOf(runs, name, "cpuUs"));
      printText(tableRow(COLUMNS, [load, name, formatFigure(medianOf(runs, name, "tps")), cpu]));
    }
    return runs;
  }

  printText(tableHead(COLUMNS));
  const logins = await measure("logins", "-C -c 2 -j 2", () => 0);
  printRatio(logins, "baseline", "cpuUs", "against 61a3b72c, bar 0.5, goal 0.3");
  for (const clients of options.clients) {
    const loginsUs = ({ name }: Endpoint): number => clients * medianOf(logins, name, "cpuUs");
    const selects = await measure(`selects, -c ${clients}`, `-c ${clients} -j ${Math.min(2, clients)}`, loginsUs);
    printRatio(selects, "pgbouncer", "tps", "bar 1.0, goal 1.2");
  }
  print(
    `\nMedians of ${options.rounds} runs of ${options.seconds} s. CPU time is that of the proxy's whole process, ` +
      "less what it uses when idle.\nPgBouncer reuses its server connections, so its logins are on one side only.",
  );
}

/** Starts the nodes and PgBouncer, and prints the comparison. */
export async function compareProxies(options: CompareOptions, interrupted: Promise<never>): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const { path } = stack.use(await stagingFolder());
  const endpoints: Endpoint[] = [];

  async function startNode(name: Endpoint["name"], command: readonly string[]): Promise<PgNode> {
    const parameters = { max_connections: `${100 + 2 * Math.max(...options.clients)}` };
    const cluster = stack.use(await startPgCluster({ size: 1, command, areServices: true, parameters }));
    const node = cluster.node(1);
    await runPgbench(node.port, `-i -q -s ${SCALE}`, path, "require");
    endpoints.push({ name, port: node.router.readWrite, pids: [node.agent.process().pid] });
    return node;
  }

  const node = await startNode("router", await commandOrBundle(options.command, stack));
  const [port = 0] = allocatePorts(1);
  await Deno.chmod(path, 0o755);
  const pgbouncer = stack.use(await startPgBouncer(node, port, path));
  if (pgbouncer) endpoints.push({ name: "pgbouncer", port, pids: [pgbouncer.pid] });
  else print("pgbouncer is not on PATH, so there is no ratio for selects.");

  if (options.baseline === undefined) {
    print("Without --baseline there is no ratio for logins.");
    endpoints.push({ name: "direct", port: node.port, pids: [] });
  } else await startNode("baseline", options.baseline.split(" "));
  await Promise.race([interrupted, compare(endpoints, options, path)]);
}
