import { flagOption, type OptionSpec } from "../options.ts";
import { escapeLine, type Paint, type TextStyle } from "../style.ts";

/** A table cell: plain or styled text. */
export type TableCell = string | {
  readonly text: string;
  readonly style: TextStyle;
};

/** Formats a value for display. A missing or empty value becomes a hyphen. */
export function formatCell(value: string | number | null | undefined): string {
  return String(value ?? "") || "-";
}

/** Formats a time in UTC, to the second. */
export function formatUtc(atMs: number): string {
  return new Date(atMs).toISOString().replace(/\.\d+Z$/, "Z");
}

const GAP = "  ";

function textOf(cell: TableCell): string {
  return escapeLine(typeof cell === "string" ? cell : cell.text);
}

/** Counts code points instead of UTF-16 units, because names may contain any character. */
function lengthOf(text: string): number {
  return [...text].length;
}

/**
 * Formats a table with aligned columns.
 *
 * @param header The columns' names.
 * @param rows The rows.
 * @param paint Applies styles.
 * @returns The lines; control characters are escaped.
 */
export function tableLines(
  header: readonly string[],
  rows: readonly (readonly TableCell[])[],
  paint: (style: TextStyle, text: string) => string,
): string[] {
  const widths = header.map((name, column) =>
    rows.reduce(
      (width, row) => Math.max(width, lengthOf(textOf(row[column] ?? ""))),
      lengthOf(textOf(name)),
    )
  );
  const headerCells = header.map((text): TableCell => ({
    text,
    style: "bold",
  }));
  return [headerCells, ...rows].map((row) =>
    row.map((cell, column) => {
      const text = textOf(cell);
      const isLast = column === row.length - 1;
      const padding = isLast
        ? ""
        : " ".repeat((widths[column] ?? 0) - lengthOf(text));
      return (typeof cell === "string" ? text : paint(cell.style, text)) +
        padding;
    }).join(GAP).trimEnd()
  );
}

/** Like {@linkcode tableLines}, without the columns that `hidden` names. */
export function tableLinesWithout(
  hidden: readonly string[],
  header: readonly string[],
  rows: readonly (readonly TableCell[])[],
  paint: Paint,
): string[] {
  const isShown = (_: unknown, column: number): boolean =>
    !hidden.includes(header[column] ?? "");
  return tableLines(
    header.filter(isShown),
    rows.map((row) => row.filter(isShown)),
    paint,
  );
}

/** `--wide`. */
export const WIDE_OPTION: OptionSpec<boolean> = flagOption({
  help: "Show all columns, also beyond 80 characters",
});
