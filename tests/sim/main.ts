/**
 * `deno task sim` simulates Raft by default, PostgreSQL failover with `--pg`, backups with `--archive`, and all with
 * `--ci`. `--planted` checks that the simulators catch deliberate bugs.
 *
 * @module
 */
import { runArchiveSimulator } from "./archive/mod.ts";
import { ArgumentsError, runSimulator } from "./raft/mod.ts";
import { runPgSimulator } from "./pg/mod.ts";
import { runPlanted } from "./planted/mod.ts";

async function run(args: string[]): Promise<number> {
  if (args.includes("--planted")) return await runPlanted(args);
  if (args.includes("--pg")) return runPgSimulator(args);
  if (args.includes("--archive")) return await runArchiveSimulator(args);
  const code = runSimulator(args);
  return args.includes("--ci")
    ? Math.max(code, runPgSimulator(args), await runArchiveSimulator(args))
    : code;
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
