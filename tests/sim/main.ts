/**
 * `deno task sim` simulates Raft by default, PostgreSQL failover with `--pg`, backups with `--archive`. All three
 * run with `--ci`, from seed 1, and with `--fresh`, from a random seed. `--planted` checks that the simulators catch deliberate bugs.
 * `--search` tries every order of events in small clusters.
 *
 * @module
 */
import { randomBelow, systemRandom } from "../../base/mod.ts";
import { runArchiveSimulator } from "./archive/mod.ts";
import { runPgSimulator } from "./pg/mod.ts";
import { runPlanted } from "./mutations/mod.ts";
import { ArgumentsError, runSimulator } from "./raft/mod.ts";
import { runSearch } from "./search/main.ts";

/** Each simulator, with its number of seeds for `--ci` and for `--fresh`. */
const SIMULATORS = [
  { name: "Raft", run: runSimulator, ci: 250, fresh: 3000 },
  { name: "PostgreSQL", run: (args: string[]) => runPgSimulator(["--every-step", ...args]), ci: 80, fresh: 1000 },
  {
    name: "Upgrades",
    run: (args: string[]) => runPgSimulator(["--upgrades", "--every-step", ...args]),
    ci: 5,
    fresh: 400,
  },
  { name: "Archive", run: runArchiveSimulator, ci: 40, fresh: 400 },
] as const;

async function runAll(kind: "ci" | "fresh"): Promise<number> {
  const from = kind === "ci" ? 1 : 1_000_000 + randomBelow(systemRandom(), 1_000_000_000);
  let code = Math.max(await runPgSimulator(["--scenarios"]), await runPgSimulator(["--upgrades", "--scenarios"]));
  for (const { name, run, [kind]: seeds } of SIMULATORS) {
    const line = `${name}: ${seeds} seeds from ${from}\n`;
    await Deno.stdout.write(new TextEncoder().encode(line));
    code = Math.max(code, await run([`--from=${from}`, `--seeds=${seeds}`]));
  }
  return kind === "ci" ? Math.max(code, runSearch(["small"])) : code;
}

async function run(args: string[]): Promise<number> {
  // Beside other arguments, these two are refused as unknown.
  if (args.join() === "--ci") return await runAll("ci");
  if (args.join() === "--fresh") return await runAll("fresh");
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
