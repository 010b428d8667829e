import { CommandFailure, EXIT } from "../exit_codes.ts";

/** The values of `--output`. */
export const OUTPUT_FORMATS = ["table", "json", "yaml", "csv"] as const;
/** How a command prints its result. */
export type OutputFormat = typeof OUTPUT_FORMATS[number];
/** A format for programs. */
export type DataFormat = Exclude<OutputFormat, "table">;

/** Texts that every version of YAML reads as a string without quotes. */
const PLAIN_YAML = /^(?!(?:y|n|yes|no|on|off|true|false|null)$)[a-z_][\w.-]*$/i;
/** Characters that JSON leaves as they are, but YAML forbids or takes for a line break. */
const UNSAFE_IN_YAML = /[\x7f-\x9f\u2028\u2029\ufffe\uffff]/g;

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
