/**
 * `deno task sim` simulates Raft by default, PostgreSQL failover with `--pg`, backups with `--archive`. All three
 * run with `--ci`, from seed 1, and with `--minutes N`, from a random seed. `--planted` checks that the simulators
 * catch deliberate bugs. `--search` tries every order of events in small clusters.
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { randomInt } from "node:crypto";
import { print } from "../kits/base/print.ts";
import { runArchiveSimulator } from "./archive/mod.ts";
import { runPgSimulator } from "./pg/mod.ts";
import { runPlanted } from "./mutations/mod.ts";
import { rejectUnknownOption } from "./raft/arguments.ts";
import { ArgumentsError, parseIntegerOption, runSimulator } from "./raft/mod.ts";
import { runSearch } from "./search/main.ts";

const MAX_FIRST_SEED = 1_000_000_000;
/** A round of `--minutes` takes about a minute, most of it in the failover simulator. */
const SEEDS_PER_ROUND = 250;

/** Each simulator, with its seeds for `--ci` and for one round of `--minutes`. */
const SIMULATORS = [
  { name: "Raft", run: runSimulator, ciArgs: ["--seeds=250"], roundSeeds: SEEDS_PER_ROUND },
  { name: "PostgreSQL", run: runPgSimulator, ciArgs: ["--every-step", "--seeds=80"], roundSeeds: SEEDS_PER_ROUND },
  {
    name: "Upgrades",
    run: (args: string[]) => runPgSimulator(["--upgrades", ...args]),
    ciArgs: ["--every-step", "--seeds=5"],
    roundSeeds: 50,
  },
  { name: "Archive", run: runArchiveSimulator, ciArgs: ["--seeds=40"], roundSeeds: 100 },
] as const;

async function runFixedSeeds(): Promise<number> {
  let code = Math.max(await runPgSimulator(["--scenarios"]), await runPgSimulator(["--upgrades", "--scenarios"]));
  for (const { name, run, ciArgs } of SIMULATORS) {
    print(`${name}: ${ciArgs.join(" ")}`);
    code = Math.max(code, await run(["--from=1", ...ciArgs]));
  }
  return Math.max(code, runSearch(["small"]));
}

/** Runs the simulators in turn until the time is up. It continues after a failure, because there may be others. */
async function runNewSeeds(args: string[]): Promise<number> {
  const flags = parseArgs(args, { string: ["minutes"], unknown: rejectUnknownOption });
  const deadlineMs = performance.now() + parseIntegerOption("minutes", flags.minutes, 1) * 60_000;
  let code = 0;
  for (let from = randomInt(1, MAX_FIRST_SEED); performance.now() < deadlineMs; from += SEEDS_PER_ROUND) {
    for (const { name, run, roundSeeds } of SIMULATORS) {
      print(`${name}: seeds ${from} to ${from + roundSeeds - 1}`);
      code = Math.max(code, await run([`--from=${from}`, `--seeds=${roundSeeds}`]));
    }
  }
  print(code === 0 ? "No seed failed" : 'Some seeds failed: search this output for "replay:"');
  return code;
}

async function run(args: string[]): Promise<number> {
  // Beside other arguments, this one is refused as unknown.
  if (args.join() === "--ci") return await runFixedSeeds();
  if (args.some((arg) => arg.startsWith("--minutes"))) return await runNewSeeds(args);
  if (args.includes("--planted")) return await runPlanted(args);
  if (args.includes("--search")) return runSearch(args);
  if (args.includes("--pg")) return await runPgSimulator(args);
  if (args.includes("--archive")) return await runArchiveSimulator(args);
  return runSimulator(args);
}

/** Reports invalid arguments in one line, with exit code 2. */
async function runAsSaid(args: string[]): Promise<number> {
  try {
    return await run(args);
  } catch (error) {
    if (!(error instanceof ArgumentsError)) throw error;
    await Deno.stderr.write(new TextEncoder().encode(`${error.message}\n`));
    return 2;
  }
}

if (import.meta.main) Deno.exitCode = await runAsSaid(Deno.args);
