/**
 * The result of every run of a case, one JSON line each.
 *
 * @module
 */
import { join } from "node:path";
import { readTextFileIfExists } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";

export const MATRIX_RESULTS_FILE = "tests/health/matrix/results.jsonl";

export interface Result {
  readonly case: string;
  /** When the run of the matrix began. Several can append to the file at once. */
  readonly run: string;
  /** With `error`, the case could not be set up or judged. */
  readonly verdict: "passed" | "failed" | "error";
  readonly violations: readonly string[];
  readonly observed: string;
  /** The machine's load average at the end. A primary that is starved of CPU is replaced later (R39). */
  readonly load: number;
}

export function appendResult(result: Result): Promise<void> {
  const path = join(REPOSITORY_ROOT, MATRIX_RESULTS_FILE);
  return Deno.writeTextFile(path, `${JSON.stringify(result)}\n`, { append: true });
}

export async function readResults(run: string): Promise<Result[]> {
  const lines = (await readTextFileIfExists(join(REPOSITORY_ROOT, MATRIX_RESULTS_FILE)) ?? "").split("\n");
  return lines.filter((line) => line !== "").map((line): Result => JSON.parse(line)).filter((one) => one.run === run);
}

export function formatResult({ case: name, verdict, violations, observed, load }: Result): string {
  if (verdict === "passed") return `passed ${name}: ${observed}; load ${load}`;
  return `${verdict === "failed" ? "FAILED" : "error:"} ${name}: ${violations.join("; ")} (${observed}; load ${load})`;
}
