/** Returns the median. For an even count, the upper of the two middle values. */
export function medianOfRounds(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[sorted.length >> 1] ?? NaN;
}

/** Calls `work` repeatedly for a duration and returns operations per second. `work` returns its operation count. */
export function ratePerSecond(durationMs: number, work: () => number): number {
  const startMs = performance.now();
  let done = 0;
  while (performance.now() - startMs < durationMs) done += work();
  return done / (performance.now() - startMs) * 1000;
}

/** Runs a measurement `count` times in sequence. */
export async function runRounds(count: number, measure: () => number | Promise<number>): Promise<number[]> {
  const values: number[] = [];
  for (let round = 0; round < count; round++) values.push(await measure());
  return values;
}

/** Formats a row with a label, the median and the range. */
export function formatRoundsRow(label: string, values: readonly number[], unit: string, digits = 0): string {
  const text = (value: number): string =>
    value.toLocaleString("en", { minimumFractionDigits: digits, maximumFractionDigits: digits });
  const range = `${text(Math.min(...values))} to ${text(Math.max(...values))}`;
  return `${label.padEnd(46)} ${text(medianOfRounds(values)).padStart(9)} ${unit}  (${range})`;
}

export function printBenchLine(line: string): void {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}
