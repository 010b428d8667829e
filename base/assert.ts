/** Thrown when the program itself is wrong, never for bad input. */
export class InvariantError extends Error {
  override readonly name = "InvariantError";
}

/**
 * Asserts an invariant of the program.
 *
 * @param condition The invariant.
 * @param message A sentence fragment that describes the invariant and names the values.
 * @throws {InvariantError} When `condition` is false.
 *
 * @example Usage
 * ```ts
 * import { invariant } from "./assert.ts";
 *
 * const terms = [1, 2];
 * invariant(terms.length === 2, `two terms expected, got ${terms.length}`);
 * ```
 */
export function invariant(
  condition: boolean,
  message: string,
): asserts condition {
  if (!condition) throw new InvariantError(`Invariant broken: ${message}`);
}

/**
 * Asserts that `value` is neither null nor undefined.
 *
 * @param value A value that an earlier check or the data's structure guarantees.
 * @param what The value's name, for the error message.
 * @returns The value, with a non-nullable type.
 * @throws {InvariantError} When it is absent.
 */
export function present<T>(value: T | null | undefined, what: string): T {
  invariant(value !== null && value !== undefined, `${what} is absent`);
  return value;
}
