/**
 * `deno task sim` simulates Raft by default, PostgreSQL failover with `--pg`, backups with `--archive`. All three
 * run with `--ci`, from seed 1. `--planted` checks that the simulators catch deliberate bugs.
 * `--search` tries every order of events in small clusters.
 *
 * @module
 */
import { print } from "../kits/base/print.ts";
import { runArchiveSimulator } from "./archive/mod.ts";
import { runPgSimulator } from "./pg/mod.ts";
import { runPlanted } from "./mutations/mod.ts";
import { ArgumentsError, runSimulator } from "./raft/mod.ts";
import { runSearch } from "./search/main.ts";

/** Each simulator, with its number of seeds for `--ci`. */
const SIMULATORS = [
  { name: "Raft", run: runSimulator, seeds: 250 },
  { name: "PostgreSQL", run: (args: string[]) => runPgSimulator(["--every-step", ...args]), seeds: 80 },
  {
    name: "Upgrades",
    run: (args: string[]) => runPgSimulator(["--upgrades", "--every-step", ...args]),
    seeds: 5,
  },
  { name: "Archive", run: runArchiveSimulator, seeds: 40 },
] as const;

async function runAll(): Promise<number> {
  let code = Math.max(await runPgSimulator(["--scenarios"]), await runPgSimulator(["--upgrades", "--scenarios"]));
  for (const { name, run, seeds } of SIMULATORS) {
    print(`${name}: ${seeds} seeds`);
    code = Math.max(code, await run(["--from=1", `--seeds=${seeds}`]));
  }
  return Math.max(code, runSearch(["small"]));
}

async function run(args: string[]): Promise<number> {
  // Beside other arguments, this one is refused as unknown.
  if (args.join() === "--ci") return await runAll();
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
