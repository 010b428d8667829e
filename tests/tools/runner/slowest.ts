import type { RecordedWait } from "../../kits/nodes/mod.ts";
import type { TestRun } from "./report.ts";

const MOST_FILES = 20;
const MOST_WAITS = 3;

/**
 * Lists the slowest test files, each with its longest waits.
 *
 * @param runs The runs of the tests.
 * @param waits The recorded waits, one JSON object per line.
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

/** Sums waits whose descriptions differ only in numbers, such as node ids, and lists the longest. */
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
