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
