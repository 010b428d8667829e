/**
 * Measures the monthly cost of S3 requests, which docs/operate/backups.md quotes.
 *
 * @module
 */
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { printText } from "../../kits/base/print.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { hasProgram } from "../../kits/programs.ts";
import { runProgram } from "../../tools/programs.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { measureRequests } from "./requests.ts";

const USAGE = "Usage: deno task bench backup   (needs minio, and takes over five minutes)\n";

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
  if (Deno.args.length > 0 || !hasProgram("minio")) {
    Deno.exitCode = Deno.args.includes("--help") ? 0 : 2;
    return printText(USAGE);
  }
  if (Deno.env.has(BUNDLE_VARIABLE)) await measureRequests(interrupted);
  else await runOnBundle();
}

if (import.meta.main) await runBenchmark(main);
