import type { RecordedWait } from "../testing/nodes/mod.ts";
import type { TestRun } from "./report.ts";

const MOST_FILES = 20;
const MOST_WAITS = 3;

/**
 * Tells which test files took longest, and what each of them waited for most.
 *
 * @param runs The runs of the tests.
 * @param waits What was noted of their waits: a JSON text in each line.
 * @returns The lines to print.
 */
export function readSlowest(runs: readonly TestRun[], waits: string): string[] {
  const files = runs.flatMap(({ report }) => [...report.seconds])
    .sort(([, one], [, other]) => other - one)
    .slice(0, MOST_FILES);
  const noted = waits.split("\n").filter((line) => line !== "")
    .map((line): RecordedWait => JSON.parse(line));
  return files.flatMap(([file, seconds]) => [
    `${seconds.toFixed(1).padStart(6)} s  ${file}`,
    ...longest(noted.filter((wait) => wait.file.endsWith(file.slice(1)))),
  ]);
}

/** Waits for the same thing count together, whichever node it is about. */
function longest(waits: readonly RecordedWait[]): string[] {
  const sums = new Map<string, { times: number; waitedMs: number }>();
  for (const { what, waitedMs } of waits) {
    const kind = what.replaceAll(/[\dA-F]*\d[\dA-F]*/g, "N");
    const { times, waitedMs: before } = sums.get(kind) ??
      { times: 0, waitedMs: 0 };
    sums.set(kind, { times: times + 1, waitedMs: before + waitedMs });
  }
  return [...sums].sort(([, one], [, other]) => other.waitedMs - one.waitedMs)
    .slice(0, MOST_WAITS)
    .map(([kind, { times, waitedMs }]) =>
      `${" ".repeat(10)}${(waitedMs / 1000).toFixed(1)} s until ${kind}` +
      ` (${times} times)`
    );
}
