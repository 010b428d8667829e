/**
 * Compares pgbench on the parameters of `pgraft init` with PostgreSQL's stock ones. Two clusters take turns, in
 * alternating order, so that drift hits both alike.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { type PgNode, startPgCluster } from "../../kits/postgres/mod.ts";
import { formatFigure, median } from "../measure/figures.ts";
import { initializePgbench, pgbench } from "../measure/pgbench.ts";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";

const USAGE = `Usage: deno task bench tuning [options]

  --scale N    pgbench's scale; 1 is 15 MB (60)
  --rounds N   pairs of measurements for each workload (5)
  --seconds N  the length of one measurement (30)
  --nodes N    of each cluster; they share this machine (1)
  --dir DIR    where the nodes' directories are made; choose a real disk (the machine's place for temporary files)
`;
const WORKLOADS = ["select-only", "tpcb-like"];

async function measure({ port }: PgNode, workload: string, seconds: string): Promise<number> {
  const words = ["-n", "-b", workload, "-M", "prepared", "-c", "8", "-j", "2", "-T", seconds];
  const { stdout, stderr } = await pgbench(port, words).output();
  const tps = /^tps = ([\d.]+)/m.exec(new TextDecoder().decode(stdout))?.[1];
  if (tps === undefined) throw new Error(`pgbench failed: ${new TextDecoder().decode(stderr)}`);
  return Number(tps);
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["scale", "rounds", "seconds", "nodes", "dir"],
    alias: { help: "h" },
    default: { scale: "60", rounds: "5", seconds: "30", nodes: "1" },
  });
  if (given.help) return await printToTerminal(USAGE);
  await using stack = new AsyncDisposableStack();
  const start = async (tune: boolean): Promise<PgNode> => {
    const cluster = stack.use(
      await startPgCluster({
        isHandWritten: true,
        size: Number(given.nodes),
        flags: { "postgresql-tune": String(tune), "postgresql-nodes-per-machine": given.nodes },
        ...given.dir === undefined ? {} : { directory: given.dir },
      }),
    );
    const { primary } = await cluster.settled();
    await Promise.race([interrupted, initializePgbench(primary.port, given.scale)]);
    const { rows } = await primary.query(
      "select current_setting('shared_buffers'), pg_size_pretty(pg_database_size('postgres'))",
    );
    await printToTerminal(`${tune ? "tuned" : "stock"}: shared_buffers and database ${rows[0]?.join(", ")}\n`);
    return primary;
  };
  const [stock, tuned] = [await start(false), await start(true)];
  for (const workload of WORKLOADS) {
    const run = (node: PgNode): Promise<number> => Promise.race([interrupted, measure(node, workload, given.seconds)]);
    const pairs: { stock: number; tuned: number }[] = [];
    // Round 0 fills the caches.
    for (let round = 0; round <= Number(given.rounds); round++) {
      const pair = round % 2 === 0
        ? { stock: await run(stock), tuned: await run(tuned) }
        : { tuned: await run(tuned), stock: await run(stock) };
      if (round > 0) pairs.push(pair);
    }
    const ratios = pairs.map((pair) => pair.tuned / pair.stock);
    const tps = (side: "stock" | "tuned"): string => formatFigure(median(pairs.map((pair) => pair[side])));
    const [ratio, low, high] = [median(ratios), Math.min(...ratios), Math.max(...ratios)].map((one) =>
      formatFigure(one, 2)
    );
    await printToTerminal(
      `${workload}: stock ${tps("stock")} tps, tuned ${tps("tuned")} tps, ratio ${ratio} (${low} to ${high})\n`,
    );
  }
}

if (import.meta.main) await runBenchmark(main);
