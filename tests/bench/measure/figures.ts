/** A table column. Text is left-aligned and numbers are right-aligned. */
export interface FigureColumn {
  readonly title: string;
  /** The width in characters. */
  readonly width: number;
  /**
   * Whether the cells are left-aligned.
   *
   * @default {false}
   */
  readonly isText?: boolean;
}

/**
 * Finds the value below which a share of the values lie.
 *
 * @param values The values, in any order.
 * @param share From 0 to 1; 1 is the largest value.
 * @returns The value, or NaN when there are none.
 *
 * @example Usage
 * ```ts
 * import { quantile } from "./figures.ts";
 *
 * if (quantile([3, 1, 2], 0.5) !== 2) throw new Error("2 is in the middle");
 * ```
 */
export function quantile(values: readonly number[], share: number): number {
  const sorted = [...values].sort((a, b) => a - b);
  const place = Math.max(0, Math.ceil(sorted.length * share) - 1);
  return sorted[place] ?? NaN;
}

/**
 * Finds the middle value; of an even number of values, the mean of the two in the middle.
 *
 * @param values The values, in any order.
 * @returns Their median, or NaN when there are none.
 */
export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const upper = sorted[Math.floor(sorted.length / 2)] ?? NaN;
  const lower = sorted[Math.ceil(sorted.length / 2) - 1] ?? NaN;
  return (lower + upper) / 2;
}

/**
 * Formats a table row.
 *
 * @param cells The cell texts. Missing cells stay empty.
 * @returns The line, including the newline.
 */
export function tableRow(columns: readonly FigureColumn[], cells: readonly string[]): string {
  const padded = columns.map(({ width, isText = false }, at) =>
    isText ? (cells[at] ?? "").padEnd(width) : (cells[at] ?? "").padStart(width)
  );
  return `${padded.join(" ").trimEnd()}\n`;
}

/**
 * Formats a table's header.
 *
 * @returns The line, including the newline.
 */
export function tableHead(columns: readonly FigureColumn[]): string {
  return tableRow(columns, columns.map(({ title }) => title));
}

/**
 * Formats a number for a table.
 *
 * @param digits The number of decimal places.
 * @returns The text, or `-` if the number is not finite.
 */
export function formatFigure(value: number, digits = 0): string {
  return Number.isFinite(value) ? value.toFixed(digits) : "-";
}
