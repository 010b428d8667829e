import { median } from "../measure/figures.ts";

/** Ten minutes of a two-hour run, which cover several backups and garbage collections. */
const WINDOWS_PER_RUN = 12;

/** Compares the median of the window that ends halfway through the samples with that of the last window. */
export function secondHalfGrowth(samples: readonly number[]): Record<"halfway" | "end" | "growth", number> {
  const size = Math.ceil(samples.length / WINDOWS_PER_RUN);
  const halfway = median(samples.slice(0, Math.ceil(samples.length / 2)).slice(-size));
  const end = median(samples.slice(-size));
  return { halfway, end, growth: (end - halfway) / halfway };
}
