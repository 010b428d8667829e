import { usageFailure } from "../framework/failure.ts";
import { flagOption, type OptionSpec } from "../framework/options.ts";
import { escapeLine, type Paint, type TextStyle } from "../framework/text.ts";

/** The values of `--output`. */
export const OUTPUT_FORMATS = ["table", "json", "yaml", "csv"] as const;
const GAP = "  ";

/** How a command prints its result. */
export type OutputFormat = typeof OUTPUT_FORMATS[number];
/** A format for programs. */
type DataFormat = Exclude<OutputFormat, "table">;

export async function formatData(format: DataFormat, body: unknown): Promise<string> {
  if (format === "json") return `${JSON.stringify(body, null, 2)}\n`;
  if (format === "csv") return `${csvLines(body).join("\n")}\n`;
  const { dump } = await import("js-yaml");
  // Through JSON, so that both formats hold the same data, without anchors and without undefined.
  return dump(JSON.parse(JSON.stringify(body)), { quoteStyle: "double", lineWidth: -1 });
}

/** Formats one of many results: a line of JSON, or a YAML document. CSV must know its columns in advance. */
export async function formatStreamItem(format: DataFormat, item: unknown): Promise<string> {
  if (format === "json") return `${JSON.stringify(item)}\n`;
  if (format === "yaml") return `---\n${await formatData(format, item)}`;
  throw usageFailure("A stream can't be printed as CSV; give --output json or yaml");
}

function childrenOf(value: unknown): [string, unknown][] {
  if (typeof value !== "object" || value === null) return [];
  return Object.entries(value).filter(([, child]) => child !== undefined);
}

/** Lists the values of nested objects by their dotted paths. A list stays one value, so that columns do not vary. */
function flatten(value: unknown, path: readonly string[] = []): [string, string][] {
  const children = Array.isArray(value) ? [] : childrenOf(value);
  if (children.length > 0) return children.flatMap(([key, child]) => flatten(child, [...path, key]));
  const text = typeof value === "string" ? value : value === null ? "" : JSON.stringify(value);
  return [[path.join(".") || "value", text]];
}

/** A result that is just one list has a row for each item. Any other result is one row. */
function csvLines(body: unknown): string[] {
  const [list, ...more] = childrenOf(body).map(([, child]) => child);
  const items: readonly unknown[] = Array.isArray(list) && more.length === 0 ? list : [body];
  const rows = items.map((item) => new Map(flatten(item)));
  const columns = [...new Set(rows.flatMap((row) => [...row.keys()]))];
  return [columns, ...rows.map((row) => columns.map((name) => row.get(name) ?? ""))].map((cells) =>
    cells.map((cell) => /[",\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell).join(",")
  );
}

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

function textOf(cell: TableCell): string {
  return escapeLine(typeof cell === "string" ? cell : cell.text);
}

/** Counts code points instead of UTF-16 units, because names may contain any character. */
function lengthOf(text: string): number {
  return [...text].length;
}

/** Formats a table with aligned columns. */
export function tableLines(header: readonly string[], rows: readonly (readonly TableCell[])[], paint: Paint): string[] {
  const widths = header.map((name, column) =>
    rows.reduce((width, row) => Math.max(width, lengthOf(textOf(row[column] ?? ""))), lengthOf(textOf(name)))
  );
  const headerCells = header.map((text): TableCell => ({ text, style: "bold" }));
  return [headerCells, ...rows].map((row) =>
    row.map((cell, column) => {
      const text = textOf(cell);
      const isLast = column === row.length - 1;
      const padding = isLast ? "" : " ".repeat((widths[column] ?? 0) - lengthOf(text));
      return (typeof cell === "string" ? text : paint(cell.style, text)) + padding;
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
  const isShown = (_: unknown, column: number): boolean => !hidden.includes(header[column] ?? "");
  return tableLines(header.filter(isShown), rows.map((row) => row.filter(isShown)), paint);
}

export const WIDE_OPTION: OptionSpec<boolean> = flagOption("Show all columns, also beyond 80 characters");
