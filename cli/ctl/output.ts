import { flagOption, type OptionSpec } from "../command.ts";
import {
  CommandFailure,
  escapeLine,
  EXIT,
  type Paint,
  type TextStyle,
} from "../io.ts";

/** The values of `--output`. */
export const OUTPUT_FORMATS = ["table", "json", "yaml", "csv"] as const;
/** Texts that every version of YAML reads as a string without quotes. */
const PLAIN_YAML = /^(?!(?:y|n|yes|no|on|off|true|false|null)$)[a-z_][\w.-]*$/i;
/** Characters that JSON leaves as they are, but YAML forbids or takes for a line break. */
const UNSAFE_IN_YAML = /[\x7f-\x9f\u2028\u2029\ufffe\uffff]/g;
const GAP = "  ";

/** How a command prints its result. */
export type OutputFormat = typeof OUTPUT_FORMATS[number];
/** A format for programs. */
type DataFormat = Exclude<OutputFormat, "table">;

/**
 * Formats a command's result.
 *
 * @returns The text, with a line feed at its end.
 */
export function formatData(format: DataFormat, body: unknown): string {
  if (format === "json") return `${JSON.stringify(body, null, 2)}\n`;
  return `${
    (format === "yaml" ? yamlLines(body) : csvLines(body)).join("\n")
  }\n`;
}

/**
 * Formats one of many results: a line of JSON, or a YAML document.
 *
 * @throws {CommandFailure} For CSV, whose columns must be known in advance.
 */
export function formatStreamItem(format: DataFormat, item: unknown): string {
  if (format === "json") return `${JSON.stringify(item)}\n`;
  if (format === "yaml") return `---\n${formatData(format, item)}`;
  throw new CommandFailure(
    "A stream can't be printed as CSV; give --output json or yaml",
    EXIT.usage,
  );
}

function childrenOf(value: unknown): [string, unknown][] {
  if (typeof value !== "object" || value === null) return [];
  return Object.entries(value).filter(([, child]) => child !== undefined);
}

function yamlScalar(value: unknown): string {
  if (typeof value === "string" && PLAIN_YAML.test(value)) return value;
  return JSON.stringify(value).replaceAll(
    UNSAFE_IN_YAML,
    (one) => `\\u${one.charCodeAt(0).toString(16).padStart(4, "0")}`,
  );
}

function yamlLines(value: unknown): string[] {
  const children = childrenOf(value);
  if (children.length === 0) return [yamlScalar(value)];
  return children.flatMap(([key, child]) => {
    const lines = yamlLines(child);
    if (Array.isArray(value)) {
      return lines.map((line, at) => `${at === 0 ? "-" : " "} ${line}`);
    }
    return childrenOf(child).length === 0
      ? [`${yamlScalar(key)}: ${lines[0]}`]
      : [`${yamlScalar(key)}:`, ...lines.map((line) => `  ${line}`)];
  });
}

/** Lists the values of nested objects by their dotted paths. A list stays one value, so that columns do not vary. */
function flatten(
  value: unknown,
  path: readonly string[] = [],
): [string, string][] {
  const children = Array.isArray(value) ? [] : childrenOf(value);
  if (children.length > 0) {
    return children.flatMap(([key, child]) => flatten(child, [...path, key]));
  }
  const text = typeof value === "string"
    ? value
    : value === null
    ? ""
    : JSON.stringify(value);
  return [[path.join(".") || "value", text]];
}

/** A result that is just one list has a row for each item. Any other result is one row. */
function csvLines(body: unknown): string[] {
  const [list, ...more] = childrenOf(body).map(([, child]) => child);
  const items: readonly unknown[] = Array.isArray(list) && more.length === 0
    ? list
    : [body];
  const rows = items.map((item) => new Map(flatten(item)));
  const columns = [...new Set(rows.flatMap((row) => [...row.keys()]))];
  return [
    columns,
    ...rows.map((row) => columns.map((name) => row.get(name) ?? "")),
  ].map((cells) =>
    cells.map((cell) =>
      /[",\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell
    ).join(",")
  );
}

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
