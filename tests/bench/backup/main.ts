/**
 * Measures the monthly cost of S3 requests, which docs/operate/backups.md quotes.
 *
 * @module
 */
import { printText } from "../../kits/base/print.ts";
import { hasProgram } from "../../kits/programs.ts";
import { runOnBundle } from "../measure/bundle.ts";
import { runBenchmark } from "../measure/interrupt.ts";
import { measureRequests } from "./requests.ts";

const USAGE = "Usage: deno task bench backup   (needs minio, and takes over five minutes)\n";

async function main(interrupted: Promise<never>): Promise<void> {
  if (Deno.args.length > 0 || !hasProgram("minio")) {
    Deno.exitCode = Deno.args.includes("--help") ? 0 : 2;
    return printText(USAGE);
  }
  await runOnBundle(import.meta.url, () => measureRequests(interrupted));
}

if (import.meta.main) await runBenchmark(main);
