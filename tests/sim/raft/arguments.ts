/** Thrown for an invalid command line. */
export class ArgumentsError extends Error {
  override readonly name = "ArgumentsError";
}

/**
 * Rejects an unknown argument. With a misspelt option the simulator would run the wrong seeds.
 *
 * @throws {ArgumentsError} Always.
 */
export function rejectUnknownOption(word: string): never {
  throw new ArgumentsError(`There is no "${word}": docs/internals/simulator.md lists the options`);
}

/**
 * Parses an integer option.
 *
 * @param text The value, or undefined if the option was not given.
 * @param otherwise The default.
 * @throws {ArgumentsError} When the value is not a whole number.
 */
export function parseIntegerOption(name: string, text: string | undefined, otherwise: number): number {
  if (text === undefined) return otherwise;
  if (/^\d{1,15}$/.test(text)) return Number(text);
  throw new ArgumentsError(`--${name} takes a whole number, not "${text}"`);
}
