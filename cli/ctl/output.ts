/**
 * The machine-readable formats of `--output`: JSON, YAML and CSV.
 *
 * @module
 */
import { usageFailure } from "../framework/failure.ts";

/** The values of `--output`. */
export const OUTPUT_FORMATS = ["table", "json", "yaml", "csv"] as const;

/** How a command prints its result. */
export type OutputFormat = typeof OUTPUT_FORMATS[number];
/** A format for programs. */
type DataFormat = Exclude<OutputFormat, "table">;

/** Formats a command's result, with a final line feed. */
export async function formatData(format: DataFormat, body: unknown): Promise<string> {
  if (format === "json") return `${JSON.stringify(body, null, 2)}\n`;
  if (format === "csv") return `${csvLines(body).join("\n")}\n`;
  const { dump } = await import("js-yaml");
  // The round trip through JSON drops undefined values, and shared references that would become YAML anchors.
  return dump(JSON.parse(JSON.stringify(body)), { quoteStyle: "double", lineWidth: -1 });
}

/** Formats one of many results: a line of JSON, or a YAML document. CSV must know its columns in advance. */
export async function formatStreamItem(format: DataFormat, item: unknown): Promise<string> {
  if (format === "json") return `${JSON.stringify(item)}\n`;
  if (format === "yaml") return `---\n${await formatData(format, item)}`;
  throw usageFailure("Cannot print a stream as CSV; use --output json or yaml");
}

/** Lists the defined fields of an object, or the items of an array. A scalar has none. */
function childrenOf(value: unknown): [string, unknown][] {
  if (typeof value !== "object" || value === null) return [];
  return Object.entries(value).filter(([, child]) => child !== undefined);
}

/** Lists the values of nested objects by their dotted paths. A list stays one value, so that columns do not vary. */
function flatten(value: unknown, path: readonly string[] = []): [string, string][] {
  const children = Array.isArray(value) ? [] : childrenOf(value);
  if (children.length > 0) return children.flatMap(([key, child]) => flatten(child, [...path, key]));
  return [[path.join(".") || "value", csvValue(value)]];
}

function csvValue(value: unknown): string {
  if (value === null) return "";
  return typeof value === "string" ? value : JSON.stringify(value);
}

function quoteCsv(cell: string): string {
  return /[",\r\n]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell;
}

/**
 * Formats a header and the rows. A result whose only field is a list, such as `{ users: [...] }`, has a row for each
 * item. Any other result is one row.
 */
function csvLines(body: unknown): string[] {
  const [list, ...otherFields] = childrenOf(body).map(([, child]) => child);
  const isSingleList = Array.isArray(list) && otherFields.length === 0;
  const items: readonly unknown[] = isSingleList ? list : [body];
  const rows = items.map((item) => new Map(flatten(item)));
  const columns = [...new Set(rows.flatMap((row) => [...row.keys()]))];
  const records = rows.map((row) => columns.map((name) => row.get(name) ?? ""));
  return [columns, ...records].map((cells) => cells.map(quoteCsv).join(","));
}
