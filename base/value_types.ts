/** The result of parsing a value. `reason` adds detail to the error. */
type ParsedValue<T> =
  | { readonly ok: true; readonly value: T }
  | { readonly ok: false; readonly reason?: string };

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

/** The least and the greatest value that are allowed. */
export interface ValueRange {
  readonly min: number;
  readonly max: number;
}

/** Accepts a value, or refuses null and undefined. */
export function parsedValue<T>(value: T | null | undefined): ParsedValue<T> {
  return value === null || value === undefined
    ? { ok: false }
    : { ok: true, value };
}

/** Accepts a number within a range. */
export function parsedInRange(
  value: number | null,
  { min, max }: ValueRange,
): ParsedValue<number> {
  return parsedValue(
    value !== null && value >= min && value <= max ? value : null,
  );
}

/** A flag as it is written on a command line. */
export interface WrittenFlag {
  readonly name: string;
  /** The value after `=`. */
  readonly inline: string | null;
}

/** Splits `--name=value` at the first `=`. */
export function splitFlag(argument: string): WrittenFlag {
  const [name = "", ...rest] = argument.split("=");
  return { name, inline: rest.length === 0 ? null : rest.join("=") };
}

/**
 * Takes a flag's value: the text after `=`, or else the next argument.
 *
 * @param inline The text after `=`.
 * @param rest The arguments after the flag. The value is removed from them.
 * @param isValue Whether the next argument can be the value. By default, it can unless it starts with a hyphen.
 * @returns The value, or null if there is none.
 */
export function takeFlagValue(
  inline: string | null,
  rest: string[],
  isValue: (next: string) => boolean = (next) => !next.startsWith("-"),
): string | null {
  const [next] = rest;
  if (inline !== null || next === undefined || !isValue(next)) return inline;
  rest.shift();
  return next;
}
