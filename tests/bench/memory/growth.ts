import { median } from "../measure/figures.ts";

/** Three days of a month, which cover several backups, failovers and garbage collections. */
const WINDOWS_PER_RUN = 10;

/** Compares the median of the window that ends after two thirds of the samples with that of the last window. */
export function lastThirdGrowth(samples: readonly number[]): Record<"before" | "end" | "growth", number> {
  const size = Math.ceil(samples.length / WINDOWS_PER_RUN);
  const before = median(samples.slice(0, Math.ceil(2 * samples.length / 3)).slice(-size));
  const end = median(samples.slice(-size));
  return { before, end, growth: (end - before) / before };
}
