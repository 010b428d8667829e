/**
 * `deno task sim --archive`: simulates the archive under faults. docs/internals/simulator.md lists the options.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { numbersBetween } from "../../../base/mod.ts";
import { print } from "../../kits/base/print.ts";
import { rejectUnknownOption } from "../raft/arguments.ts";
import { parseIntegerOption } from "../raft/mod.ts";
import { simulateArchive } from "./run.ts";

const DEFAULT_SEEDS = 200;

async function runSeeds(from: number, count: number, mode: "all" | "until_failure" | "trace"): Promise<number> {
  const totals = new Map<string, number>();
  let [runs, failed] = [0, 0];
  for (const seed of numbersBetween(from, from + count)) {
    runs += 1;
    try {
      const counts = await simulateArchive(seed, mode === "trace" ? print : null);
      for (const [name, times] of counts) {
        totals.set(name, (totals.get(name) ?? 0) + times);
      }
    } catch (error) {
      failed += 1;
      print(`seed ${seed}: ${error instanceof Error ? error.stack : error}`);
      print(`replay: deno task sim --archive --seed ${seed}`);
      if (mode === "until_failure") break;
    }
  }
  print(`${runs} runs, ${failed} failed`);
  print([...totals].map((total) => total.join(" ")).sort().join(", "));
  return Math.min(1, failed);
}

/** Runs the archive simulator's command line. Returns the exit code: 0 if no invariant was violated. */
export async function runArchiveSimulator(args: string[]): Promise<number> {
  const flags = parseArgs(args, {
    string: ["seed", "seeds", "from"],
    boolean: ["archive", "until-failure"],
    unknown: rejectUnknownOption,
  });
  if (flags.seed !== undefined) {
    return await runSeeds(parseIntegerOption("seed", flags.seed, 1), 1, "trace");
  }
  return await runSeeds(
    parseIntegerOption("from", flags.from, 1),
    parseIntegerOption("seeds", flags.seeds, DEFAULT_SEEDS),
    flags["until-failure"] ? "until_failure" : "all",
  );
}

if (import.meta.main) Deno.exitCode = await runArchiveSimulator(Deno.args);
