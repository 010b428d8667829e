/**
 * The interface for parsing a value from text, which configuration settings and command-line options share, and the
 * limits that more than one layer validates.
 *
 * @module
 */

/** The result of parsing a value. `reason` adds detail to the error. */
type ParsedValue<T> = { readonly ok: true; readonly value: T } | { readonly ok: false; readonly reason?: string };

/** The shell completions for a value. */
export type ValueCompletion = "nothing" | "files" | readonly string[];

/** How the text of a setting, an option or an argument is parsed and described. */
export interface ValueType<T> {
  /** The placeholder in the help, such as `HOST:PORT`. */
  readonly placeholder: string;
  /** Describes the valid values. The text follows "allowed:". */
  readonly allowed: string;
  /** @default {"nothing"} */
  readonly offer?: ValueCompletion;
  /** Reads a value. */
  parse(text: string): ParsedValue<T>;
}

/** An inclusive range. */
export interface ValueRange {
  readonly min: number;
  readonly max: number;
}

/** Accepts a value, or refuses null and undefined. */
export function parsedValue<T>(value: T | null | undefined): ParsedValue<T> {
  return value === null || value === undefined ? { ok: false } : { ok: true, value };
}

/** Accepts a number within a range. */
export function parsedInRange(value: number | null, { min, max }: ValueRange): ParsedValue<number> {
  return parsedValue(value !== null && value >= min && value <= max ? value : null);
}

/**
 * The minimum election timeout, in heartbeats. With less, one lost packet would cause an election. Nodes also check
 * replicated timing changes against it, so all versions must agree on it.
 */
export const MIN_HEARTBEATS = 3;
