/**
 * Human-readable output: tables with aligned columns, and the values in their cells. Cells are escaped here.
 *
 * @module
 */
import { escapeLine, type Paint, type TextStyle } from "../framework/text.ts";

/** The width that output is fitted to. */
export const PLAIN_COLUMNS = 80;
const COLUMN_GAP = "  ";

/** A table cell: plain or styled text. */
export type TableCell = string | { readonly text: string; readonly style: TextStyle };

/** Formats a value for display. A missing or empty value becomes a hyphen. */
export function formatCell(value: string | number | null | undefined): string {
  return String(value ?? "") || "-";
}

/** Formats a time in UTC, to the second. */
export function formatUtc(atMs: number): string {
  return new Date(atMs).toISOString().replace(/\.\d+Z$/, "Z");
}

/** Formats a short duration: `850 ms` or `1.2 s`. */
export function formatElapsed(ms: number | null): string {
  if (ms === null) return "-";
  return ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

function textOf(cell: TableCell): string {
  return escapeLine(typeof cell === "string" ? cell : cell.text);
}

/** Counts code points instead of UTF-16 units, because names may contain any character. */
function lengthOf(text: string): number {
  return [...text].length;
}

/** Formats a table with aligned columns. No row may have more cells than the header. */
export function tableLines(header: readonly string[], rows: readonly (readonly TableCell[])[], paint: Paint): string[] {
  const widths = header.map((_, column) => columnWidth([header, ...rows], column));
  const headerCells = header.map((text): TableCell => ({ text, style: "bold" }));
  return [headerCells, ...rows].map((row) => formatRow(row, widths, paint));
}

function columnWidth(rows: readonly (readonly TableCell[])[], column: number): number {
  let width = 0;
  for (const row of rows) width = Math.max(width, lengthOf(textOf(row[column] ?? "")));
  return width;
}

function formatRow(row: readonly TableCell[], widths: readonly number[], paint: Paint): string {
  const cells = row.map((cell, column) => {
    const text = textOf(cell);
    const styled = typeof cell === "string" ? text : paint(cell.style, text);
    if (column === row.length - 1) return styled;
    // Measure the plain text, because a style's escape sequences take no space.
    return styled + " ".repeat((widths[column] ?? 0) - lengthOf(text));
  });
  return cells.join(COLUMN_GAP).trimEnd();
}

/** Like {@linkcode tableLines}, without the columns that `hidden` names. */
export function tableLinesWithout(
  hidden: readonly string[],
  header: readonly string[],
  rows: readonly (readonly TableCell[])[],
  paint: Paint,
): string[] {
  const isShown = (_: unknown, column: number): boolean => !hidden.includes(header[column] ?? "");
  return tableLines(header.filter(isShown), rows.map((row) => row.filter(isShown)), paint);
}

/** Characters that may be two columns wide. A false positive only shortens the line. */
const WIDE_CHARACTER = /[\u1100-\u115f\u2e80-\u{10ffff}\p{Extended_Pictographic}]/u;

/** Escapes untrusted text, and cuts it to a number of columns. */
export function fitColumns(text: string, columns: number): string {
  const escaped = escapeLine(text);
  let usedColumns = 0;
  let truncated = "";
  for (const character of escaped) {
    usedColumns += WIDE_CHARACTER.test(character) ? 2 : 1;
    if (usedColumns > columns) return `${truncated}…`;
    // The last column is reserved for the ellipsis.
    if (usedColumns < columns) truncated += character;
  }
  return escaped;
}
