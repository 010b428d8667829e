/**
 * Quotes, splits and formats text for SQL, PostgreSQL's settings and the commands that messages suggest.
 *
 * @module
 */

/** Quotes a name for SQL. */
export function quoteIdentifier(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Quotes a text for SQL. The result is one line, and means the same with any `standard_conforming_strings`. */
export function quoteLiteral(text: string): string {
  const escaped = text.replaceAll("\\", "\\\\").replaceAll("\n", "\\n").replaceAll("\r", "\\r");
  const prefix = escaped === text ? "" : "E";
  return `${prefix}'${escaped.replaceAll("'", "''")}'`;
}

/** Quotes a shell word if necessary. Operators paste suggested commands, which may contain names chosen by users. */
export function quoteShellWord(text: string): string {
  return /^[\w@./:=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** The longest name that PostgreSQL keeps. */
const MAX_IDENTIFIER_BYTES = 63;

/** Truncates an identifier at a character boundary, as PostgreSQL does. */
export function clipIdentifier(name: string): string {
  const { read } = new TextEncoder().encodeInto(name, new Uint8Array(MAX_IDENTIFIER_BYTES));
  return name.slice(0, read);
}

/** Describes which standbys must confirm a commit, such as `any 2 of a, b, c`. */
export function describeQuorum(required: number, standbys: readonly string[]): string {
  if (required === 0) return "no standby";
  if (standbys.length === 0) return "the first standby";
  if (required >= standbys.length) return standbys.join(" and ");
  return required === 1 ? standbys.join(" or ") : `any ${required} of ${standbys.join(", ")}`;
}

/** The names in a list such as `shared_preload_libraries`. As in PostgreSQL, a comma in quotes separates nothing. */
export function splitLibraries(list = ""): string[] {
  const names: string[] = [];
  for (const [item, quoted] of list.matchAll(/\s*"([^"]*)"|[^,]+/g)) {
    if (quoted !== undefined) names.push(quoted);
    else if (item.trim() !== "") names.push(item.trim());
  }
  return names;
}

/** Adds missing libraries to a value of `shared_preload_libraries`. Citus refuses to start unless it comes first. */
export function withLibraries(value: string, wanted: readonly string[]): string {
  // Compare names without their directory and extension.
  const existing = splitLibraries(value).map((path) => path.replaceAll(/^.*\/|\.so$/g, ""));

  let result = value;
  for (const library of wanted) {
    if (existing.includes(library)) continue;
    if (result.trim() === "") result = library;
    else if (library === "citus") result = `${library},${result}`;
    else result = `${result},${library}`;
  }
  return result;
}

/** Returns a member's display name. */
export type NameOf = (id: number) => string;

/** A member as the argument of a `ctl` command. A name of digits would be taken for another member's ID. */
export function nodeArgument(id: number, name = ""): string {
  return /\D/.test(name) ? name : String(id);
}

/** Formats a number as uppercase hexadecimal, padded with zeros. */
export function hex(value: number, digits: number): string {
  return value.toString(16).toUpperCase().padStart(digits, "0");
}

/** Escapes one UTF-16 code unit, as JSON does. */
export function escapeCodeUnit(unit: string): string {
  return `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** Splits a comma-separated list, and trims its items. */
export function splitCommaList(text: string): string[] {
  return text.split(",").map((item) => item.trim());
}
