/**
 * Measures a full backup and a restore against pg_basebackup and pgBackRest, the archive's lag under pgbench,
 * what archiving costs pgbench, and on S3: requests, throughput, an aged bucket, and the RPO when all nodes are lost.
 *
 * @module
 */
import { parseArgs } from "@std/cli";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { hasProgram } from "../../kits/programs.ts";
import { runProgram } from "../../tools/programs.ts";
import { printToTerminal, runBenchmark } from "../measure/terminal.ts";
import { measureAgedBucket } from "./aged.ts";
import { measureArchiving } from "./load.ts";
import { measureBackupRates } from "./rates.ts";
import { measureRequests } from "./requests.ts";
import { measureThroughput } from "./throughput.ts";
import { measureTotalLoss } from "./total_loss.ts";

const S3_PARTS = {
  requests: measureRequests,
  throughput: measureThroughput,
  aged: measureAgedBucket,
  loss: measureTotalLoss,
};
const PARTS = ["rates", "basebackup", "lag", "cost", ...Object.keys(S3_PARTS)];
const USAGE = `Usage: deno task bench backup [options]

  --parts LIST  of ${PARTS.join(", ")} (all); basebackup adds pg_basebackup to the rates
  --workers N   pgraft's workers, and pgBackRest's processes (2)
  --scale N     pgbench's scale, 15 MB each (30)
  --rounds N    runs of each tool, and of pgbench with a target (3)
  --seconds N   how long pgbench is counted in one; the lag is sampled for rounds times that (8)

Data and backups are in TMPDIR.
`;

/** The nodes' user must be able to start workers, and may not read the sources' packages. */
async function runOnBundle(): Promise<void> {
  const folder = await Deno.makeTempDir({ prefix: "pgraft-bundle-" });
  try {
    Deno.env.set(BUNDLE_VARIABLE, await bundleProgram(folder));
    Deno.exitCode = await runProgram(["", "./main.ts"], import.meta.url, Deno.args);
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}

async function main(interrupted: Promise<never>): Promise<void> {
  const given = parseArgs(Deno.args, {
    boolean: ["help"],
    string: ["parts", "scale", "rounds", "seconds", "workers"],
    alias: { help: "h" },
    default: { parts: PARTS.join(), scale: "30", rounds: "3", seconds: "8", workers: "2" },
  });
  const parts = given.parts.split(",");
  const sizes = {
    scale: Number(given.scale),
    rounds: Number(given.rounds),
    seconds: Number(given.seconds),
    workers: Number(given.workers),
  };
  const isValid = parts.every((part) => PARTS.includes(part)) &&
    Object.values(sizes).every((one) => Number.isInteger(one) && one > 0);
  if (!isValid) Deno.exitCode = 2;
  if (given.help || !isValid) return await printToTerminal(USAGE);
  if (!Deno.env.has(BUNDLE_VARIABLE)) return await runOnBundle();
  if (parts.includes("rates") || parts.includes("basebackup")) {
    await measureBackupRates({ ...sizes, parts }, interrupted);
  }
  if (parts.includes("lag") || parts.includes("cost")) {
    await measureArchiving({ ...sizes, parts }, interrupted);
  }
  for (const [part, measure] of Object.entries(S3_PARTS)) {
    if (!parts.includes(part)) continue;
    if (hasProgram("minio")) await measure(interrupted);
    else await printToTerminal(`Skipped ${part}, because minio is not on PATH\n`);
  }
}

if (import.meta.main) await runBenchmark(main);
