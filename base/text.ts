/** Quotes a name for SQL. */
export function quoteIdentifier(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

/** Quotes a text for SQL. The result is one line, and means the same with any `standard_conforming_strings`. */
export function quoteLiteral(text: string): string {
  const escaped = text.replaceAll("\\", "\\\\").replaceAll("\n", "\\n").replaceAll("\r", "\\r");
  return `${escaped === text ? "" : "E"}'${escaped.replaceAll("'", "''")}'`;
}

/** Quotes a word of a suggested command. Database users choose some of the names, and an operator pastes them. */
export function commandWord(text: string): string {
  return /^[\w@./:=-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** Counts the insertions, deletions, replacements and swaps of neighbours between two words. */
export function editDistance(a: string, b: string): number {
  let beforeLast: number[] = [];
  let last = Array.from({ length: b.length + 1 }, (_, column) => column);
  for (let row = 1; row <= a.length; row++) {
    const current = [row];
    for (let column = 1; column <= b.length; column++) {
      const same = a[row - 1] === b[column - 1];
      let cost = Math.min(
        (last[column] ?? 0) + 1,
        (current[column - 1] ?? 0) + 1,
        (last[column - 1] ?? 0) + (same ? 0 : 1),
      );
      const swapped = row > 1 && column > 1 && a[row - 1] === b[column - 2] && a[row - 2] === b[column - 1];
      if (swapped) cost = Math.min(cost, (beforeLast[column - 2] ?? 0) + 1);
      current.push(cost);
    }
    beforeLast = last;
    last = current;
  }
  return last[b.length] ?? 0;
}

/** Returns how much a known word may differ from a mistyped word and still be suggested. */
export function maxSuggestionDistance(word: string): number {
  return Math.max(2, Math.floor(word.length / 3));
}

/**
 * Suggests a known word for a mistyped one; null if none is near enough. In a tie the first wins.
 *
 * @example Usage
 * ```ts
 * import { findNearestWord } from "./text.ts";
 *
 * const meant = findNearestWord("swithcover", ["failover", "switchover"]);
 * if (meant !== "switchover") throw new Error("Two swapped letters are one change");
 * ```
 */
export function findNearestWord(word: string, known: Iterable<string>): string | null {
  let best: string | null = null;
  let bestDistance = maxSuggestionDistance(word) + 1;
  for (const candidate of known) {
    const distance = editDistance(word, candidate);
    if (distance >= bestDistance) continue;
    best = candidate;
    bestDistance = distance;
  }
  return best;
}

/** Returns the "did you mean" suffix of a message; empty without a suggestion. */
export function didYouMean(meant: string | null): string {
  return meant === null ? "" : `; did you mean ${meant}`;
}

/** The longest name that PostgreSQL keeps. */
const MAX_IDENTIFIER_BYTES = 63;

/** Shortens a name at a character, as PostgreSQL does. */
export function clipIdentifier(name: string): string {
  const { read } = new TextEncoder().encodeInto(name, new Uint8Array(MAX_IDENTIFIER_BYTES));
  return name.slice(0, read);
}

/** Says whom commits wait for, if `required` of the standbys must confirm them. */
export function describeQuorum(required: number, standbys: readonly string[]): string {
  if (required === 0) return "no standby";
  if (standbys.length === 0) return "the first standby";
  if (required >= standbys.length) return standbys.join(" and ");
  return required === 1 ? standbys.join(" or ") : `any ${required} of ${standbys.join(", ")}`;
}

/** The names in a list such as `shared_preload_libraries`. As in PostgreSQL, a comma in quotes separates nothing. */
export function splitLibraries(list = ""): string[] {
  return [...list.matchAll(/\s*"([^"]*)"|[^,]+/g)].flatMap(([one, quoted]) => quoted ?? (one.trim() || []));
}

/** Adds to a value of `shared_preload_libraries` those that it lacks. Citus refuses to start unless it is the first. */
export function withLibraries(value: string, wanted: readonly string[]): string {
  const has = splitLibraries(value).map((one) => one.replaceAll(/^.*\/|\.so$/g, ""));
  return wanted.filter((one) => !has.includes(one)).reduce(
    (text, one) => text.trim() === "" ? one : one === "citus" ? `${one},${text}` : `${text},${one}`,
    value,
  );
}

/** What a sentence calls the member with an ID. */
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
