/**
 * `deno task bench raft-core`: measures the Raft library. Prints the median, minimum and maximum of several rounds.
 *
 * Proposals go through the cores and drivers of three nodes in one thread. Messages and disk writes are queued calls,
 * so the result shows the library's own cost. It counts acknowledged proposals, which all three nodes apply. The file
 * store is measured through a single-node `RaftServer`. `--dir PATH` selects the disk, and `--rounds N` sets the
 * number of rounds.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { simulate } from "../../sim/raft/mod.ts";
import { proposalsPerSecond, rawSyncsPerSecond, startLoneNode, withBenchDirectory } from "./files.ts";
import { createGroup, drainBenchGroup, proposeBatch } from "./group.ts";
import { proposedBytes, recoveredBytes } from "./memory.ts";
import { measureRecovery, VALUE_BYTES, writePuts } from "./recovery.ts";
import { formatRoundsRow, printBenchLine, ratePerSecond, runRounds } from "./stats.ts";

const DEFAULT_ROUNDS = 5;
const ROUND_MS = 700;
const BATCHES: readonly number[] = [1, 64, 1024];
const CONCURRENT: readonly number[] = [1, 16, 256];
const ENTRIES = 100_000;
const SIM_STEPS = 20_000;
const SIM_SEEDS_PER_ROUND = 5;

async function benchProposals(count: number): Promise<void> {
  printBenchLine("Proposals applied on all of three nodes in one thread, per second");
  for (const size of BATCHES) {
    const values = await runRounds(count, () => {
      const group = createGroup();
      const rate = ratePerSecond(ROUND_MS, () => {
        proposeBatch(group, size);
        return size;
      });
      if (!drainBenchGroup(group)) throw new Error("The nodes differ");
      return rate;
    });
    const bar = size === 64 ? ", bar 150,000" : "";
    printBenchLine(formatRoundsRow(`  in batches of ${size}${bar}`, values, "/s"));
  }
}

async function benchFiles(directory: string, count: number): Promise<void> {
  printBenchLine("A group of one over files, every proposal synced before its answer");
  const raw: number[] = [];
  const rates = new Map<number, number[]>(CONCURRENT.map((n) => [n, []]));
  const server = await startLoneNode(`${directory}/log`);
  try {
    for (let round = 0; round < count; round++) {
      raw.push(await rawSyncsPerSecond(directory, ROUND_MS));
      for (const [concurrent, values] of rates) {
        values.push(await proposalsPerSecond(server, concurrent, ROUND_MS));
      }
    }
  } finally {
    await server.stop();
  }
  printBenchLine(formatRoundsRow("  one page written and synced", raw, "/s"));
  for (const [concurrent, values] of rates) {
    printBenchLine(formatRoundsRow(`  ${concurrent} proposals under way`, values, "/s"));
    const ratios = values.map((value, at) => value / (raw[at] ?? NaN));
    printBenchLine(formatRoundsRow("    for each raw sync", ratios, "  ", 2));
  }
}

async function benchRecovery(directory: string, count: number): Promise<void> {
  printBenchLine(`A log of ${ENTRIES} puts of ${VALUE_BYTES} bytes, on disk`);
  await writePuts(directory, ENTRIES);
  const opens: number[] = [];
  const totals: number[] = [];
  for (let round = 0; round < count; round++) {
    const { openMs, totalMs } = await measureRecovery(directory, ENTRIES);
    opens.push(openMs);
    totals.push(totalMs);
  }
  printBenchLine(formatRoundsRow("  read and checked", opens, "ms"));
  printBenchLine(formatRoundsRow("  and applied to a key-value store, bar 1,000", totals, "ms"));
  const megabytes = (bytes: number): number => bytes / 1e6;
  const read = await runRounds(count, () => recoveredBytes(directory));
  printBenchLine(formatRoundsRow("  in memory, as read from disk", read.map(megabytes), "MB", 1));
  const made = await runRounds(count, () => proposedBytes(ENTRIES, VALUE_BYTES));
  printBenchLine(formatRoundsRow("  in memory, as proposed", made.map(megabytes), "MB", 1));
}

async function benchSimulator(count: number): Promise<void> {
  printBenchLine(`The simulator, ${SIM_SEEDS_PER_ROUND} seeds of ${SIM_STEPS} steps`);
  const values = await runRounds(count, () => {
    const startMs = performance.now();
    let events = 0;
    for (let seed = 1; seed <= SIM_SEEDS_PER_ROUND; seed++) {
      events += simulate({ seed, steps: SIM_STEPS }).events;
    }
    return events / (performance.now() - startMs) * 1000;
  });
  printBenchLine(formatRoundsRow("  events, with every check", values, "/s"));
}

async function main(args: string[]): Promise<void> {
  const flags = parseArgs(args, { string: ["dir", "rounds"] });
  const count = Number(flags.rounds ?? DEFAULT_ROUNDS);
  await benchProposals(count);
  await withBenchDirectory(flags.dir, (path) => benchFiles(path, count));
  await withBenchDirectory(flags.dir, (path) => benchRecovery(path, count));
  await benchSimulator(count);
}

if (import.meta.main) await main(Deno.args);
