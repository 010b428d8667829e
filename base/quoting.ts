/**
 * Makes arbitrary text safe to use as a name or value in SQL, or as a word in a shell command.
 *
 * @module
 */

/** The longest name that PostgreSQL keeps. */
const MAX_IDENTIFIER_BYTES = 63;

/** Quotes a name for SQL. */
export function quoteIdentifier(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Truncates an identifier at a character boundary, as PostgreSQL does. */
export function clipIdentifier(name: string): string {
  const { read } = new TextEncoder().encodeInto(name, new Uint8Array(MAX_IDENTIFIER_BYTES));
  return name.slice(0, read);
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
