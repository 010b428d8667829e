/**
 * Measures a full backup and a restore against pg_basebackup and pgBackRest, the archive's lag under pgbench, and
 * what archiving costs pgbench.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";
import { measureArchiving } from "./load.ts";
import { measureBackupRates } from "./rates.ts";

const PARTS = ["rates", "lag", "cost"];
const USAGE = `Usage: deno task bench backup [options]

  --parts LIST  of ${PARTS.join(", ")} (all)
  --scale N     pgbench's scale, 15 MB each (30)
  --rounds N    runs of each tool, and of pgbench with a target (3)
  --seconds N   how long pgbench is counted in one; the lag is sampled for rounds times that (8)

Data and backups are in TMPDIR.
`;

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["parts", "scale", "rounds", "seconds"],
    alias: { help: "h" },
    default: { parts: PARTS.join(), scale: "30", rounds: "3", seconds: "8" },
  });
  const parts = given.parts.split(",");
  const sizes = { scale: Number(given.scale), rounds: Number(given.rounds), seconds: Number(given.seconds) };
  const isValid = parts.every((part) => PARTS.includes(part)) &&
    Object.values(sizes).every((one) => Number.isInteger(one) && one > 0);
  if (!isValid) Deno.exitCode = 2;
  if (given.help || !isValid) return await printToTerminal(USAGE);
  if (parts.includes("rates")) await measureBackupRates(sizes, interrupted);
  if (parts.some((part) => part !== "rates")) {
    await measureArchiving({ ...sizes, parts }, interrupted);
  }
}

if (import.meta.main) await runBenchmark(main);
