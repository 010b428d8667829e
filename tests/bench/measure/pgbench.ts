import { printText } from "../../kits/base/print.ts";
import { until } from "../../kits/nodes/mod.ts";
import { type PgCluster, startPgCluster } from "../../kits/postgres/mod.ts";
import { formatFigure, median, quantile } from "./figures.ts";
import { readUsage, sumCpuSeconds } from "./usage.ts";

/** Options for {@linkcode comparePgbench}. */
export interface PgbenchOptions {
  /** How often the agents are stopped and restarted. */
  readonly rounds: number;
  /** The duration of each measurement. */
  readonly seconds: number;
  /** The agents' warm-up time before a measurement. A newly started process is slower. */
  readonly warmSeconds: number;
}

/** The minimum ratio of throughput with agents to throughput without them. */
const BAR = 0.97;
const SCALE = "10";
const CLIENTS = "8";
const THREADS = "2";
/** The time for throughput to settle after an agent stops. */
const SETTLE_SECONDS = 2;
/** The allowed delay of pgbench's progress lines. */
const LATE_MS = 10_000;
/** Avoids autovacuum and checkpoints, which would affect only some of the measurements. */
const STEADY_PARAMETERS: Readonly<Record<string, string>> = {
  autovacuum: "off",
  checkpoint_timeout: "1h",
  max_wal_size: "32GB",
};

/** The throughput in one round: with all agents, without the primary's, without any, and with all again. */
interface Round {
  readonly before: number;
  readonly withoutOne: number;
  readonly without: number;
  readonly after: number;
}

/**
 * Measures pgbench on a primary with quorum commit. Each round measures with all agents, without the primary's,
 * without any, and with all again, which cancels out slow drift. A single pgbench runs throughout, so that no
 * measurement starts after a pause.
 *
 * @param options The number of rounds and their durations.
 * @param interrupted Rejects to stop the benchmark.
 */
export async function comparePgbench(options: PgbenchOptions, interrupted: Promise<never>): Promise<void> {
  await using cluster = await startPgCluster({ isHandWritten: true, parameters: STEADY_PARAMETERS });
  await Promise.race([interrupted, compare(cluster, options)]);
}

async function compare(cluster: PgCluster, options: PgbenchOptions): Promise<void> {
  const { rounds, seconds, warmSeconds } = options;
  const { primary } = await cluster.settled();
  await initializePgbench(primary.port, SCALE);
  await using load = startPgbench(primary.port);
  const cores: number[] = [];
  const withAgents = async (): Promise<number> => {
    await pauseSeconds(warmSeconds);
    const pids = cluster.cluster.nodes.map((node) => node.process().pid);
    const beforeS = sumCpuSeconds(await readUsage(pids));
    const startMs = performance.now();
    const tps = await load.count(seconds);
    const usedS = sumCpuSeconds(await readUsage(pids)) - beforeS;
    cores.push(usedS * 1000 / (performance.now() - startMs));
    return tps;
  };
  const measured: Round[] = [];
  let before = await withAgents();
  for (let round = 0; round < rounds; round++) {
    await primary.agent.terminate();
    await pauseSeconds(SETTLE_SECONDS);
    const withoutOne = await load.count(seconds);
    await stopAgents(cluster);
    await pauseSeconds(SETTLE_SECONDS);
    const without = await load.count(seconds);
    await startAgents(cluster);
    const after = await withAgents();
    measured.push({ before, withoutOne, without, after });
    before = after;
  }
  tell(measured, options, median(cores));
}

function tell(measured: readonly Round[], { rounds, seconds }: PgbenchOptions, cores: number): void {
  const ratiosTo = (of: (round: Round) => number): number[] =>
    measured.map((round) => (round.before + round.after) / 2 / of(round));
  const tps = (of: (round: Round) => number): string => formatFigure(median(measured.map(of)));
  printText(
    `pgbench, TPC-B, scale ${SCALE}, ${CLIENTS} clients, ${rounds} rounds, ${seconds} s each\n` +
      `with all three agents     ${tps(({ before }) => before)} tps; they use ${
        formatFigure(cores, 3)
      } cores together\n` +
      `without the primary's own ${tps((round) => round.withoutOne)} tps, ${
        judgeThroughput(ratiosTo((round) => round.withoutOne))
      }: the agent beside its PostgreSQL\n` +
      `without any agent         ${tps((round) => round.without)} tps, ${
        judgeThroughput(ratiosTo((round) => round.without))
      }: three agents on this one machine\n`,
  );
}

/** Judges the rounds' ratios of throughput against the bar. */
function judgeThroughput(ratios: readonly number[]): string {
  const ratio = median(ratios);
  const [low, high] = [quantile(ratios, 0.25), quantile(ratios, 0.75)];
  const judged = ratio >= BAR ? "reached" : "missed";
  return `ratio ${formatFigure(ratio, 3)} (half of the rounds ${formatFigure(low, 3)} to ${
    formatFigure(high, 3)
  }; bar ${BAR}): ${judged}`;
}

/** A continuously running pgbench. */
interface PgbenchLoad extends AsyncDisposable {
  /** Returns the mean transactions per second over the next `seconds`. */
  count(seconds: number): Promise<number>;
}

/** pgbench's progress line, with a Unix timestamp and the transactions per second. */
const PROGRESS = /^progress: ([\d.]+) s, ([\d.]+) tps/;

/** Starts TPC-B. */
function startPgbench(port: number): PgbenchLoad {
  const words = ["-n", "-c", CLIENTS, "-j", THREADS, "-T", "1000000"];
  const child = pgbench(port, [...words, "-P", "1", "--progress-timestamp"]);
  const told: { readonly atS: number; readonly tps: number }[] = [];
  const reading = (async () => {
    const lines = child.stderr.pipeThrough(new TextDecoderStream());
    let rest = "";
    for await (const text of lines) {
      const parts = (rest + text).split("\n");
      rest = parts.pop() ?? "";
      for (const line of parts) {
        const [, atS, tps] = PROGRESS.exec(line) ?? [];
        if (atS) told.push({ atS: Number(atS), tps: Number(tps) });
      }
    }
  })();
  return {
    count: async (seconds) => {
      const sinceS = Date.now() / 1000;
      // Skip the current second, which started before this call.
      const counted = (): readonly { readonly tps: number }[] =>
        told.filter(({ atS }) => atS >= sinceS + 1).slice(0, seconds);
      await until(() => counted().length === seconds || null, {
        what: `pgbench tells of ${seconds} seconds`,
        timeoutMs: seconds * 1000 + LATE_MS,
      });
      const sum = counted().reduce((total, { tps }) => total + tps, 0);
      return sum / seconds;
    },
    [Symbol.asyncDispose]: async () => {
      child.kill("SIGTERM");
      await child.status;
      await Promise.all([reading, child.stdout.cancel()]);
    },
  };
}

/** Creates pgbench's tables. */
export async function initializePgbench(port: number, scale: string): Promise<void> {
  const child = pgbench(port, ["-i", "-q", "-s", scale]);
  const { success, stderr } = await child.output();
  if (success) return;
  throw new Error(`pgbench failed: ${new TextDecoder().decode(stderr)}`);
}

export function pgbench(port: number, words: readonly string[]): Deno.ChildProcess {
  const place = ["-h", "127.0.0.1", "-p", String(port), "-U", "postgres"];
  return new Deno.Command("pgbench", {
    args: [...words, ...place, "postgres"],
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
}

async function pauseSeconds(seconds: number): Promise<void> {
  await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
}

/** Stops the agents cleanly. Both they and their guards leave PostgreSQL running. */
async function stopAgents({ cluster, nodes }: PgCluster): Promise<void> {
  for (const node of cluster.nodes) {
    if (node.process().status() === null) await node.terminate();
  }
  await until(() => nodes.every((node) => node.postmaster() !== null) || null, {
    what: "every server goes on without its agent",
  });
}

/** Starts the stopped agents, and waits until all standbys stream. */
async function startAgents({ cluster, settled }: PgCluster): Promise<void> {
  for (const node of cluster.nodes) node.restart();
  await cluster.ready();
  await settled();
}
