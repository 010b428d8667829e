import { inspect } from "node:util";
import { assertionError } from "./assertion_error.ts";

/**
 * Asserts that a text matches a pattern.
 *
 * @param actual The text.
 * @param expected The pattern.
 * @param msg What it means.
 * @throws {AssertionError} When it does not.
 */
export function assertMatch(actual: string, expected: RegExp, msg?: string): void {
  // search() ignores lastIndex, which a sticky or global pattern carries from one call to the next.
  if (actual.search(expected) !== -1) return;
  throw assertionError(`Expected ${inspect(actual)} to match ${expected}`, msg);
}

/**
 * Asserts that a text holds another.
 *
 * @param actual The text.
 * @param expected What it must hold.
 * @param msg What it means.
 * @throws {AssertionError} When it does not.
 */
export function assertStringIncludes(actual: string, expected: string, msg?: string): void {
  if (actual.includes(expected)) return;
  throw assertionError(`Expected ${inspect(actual)} to include ${inspect(expected)}`, msg);
}

/**
 * Asserts that a text does not match a pattern.
 *
 * @param actual The text.
 * @param expected The pattern.
 * @param msg What it means.
 * @throws {AssertionError} When it does.
 */
export function assertNotMatch(actual: string, expected: RegExp, msg?: string): void {
  if (actual.search(expected) === -1) return;
  throw assertionError(`Expected ${inspect(actual)} not to match ${expected}`, msg);
}
