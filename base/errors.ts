/**
 * Error handling and assertions. A handler names the errors that it expects and rethrows all others, as in
 * `.catch(nullIf(Deno.errors.NotFound))`. A state that only a bug can cause is checked with {@linkcode invariant}.
 *
 * @module
 */

/** A value, or the reason why there is none. For a failure that the caller expects and handles. */
export type Result<T> = { readonly ok: true; readonly value: T } | { readonly ok: false; readonly reason: string };

/** Returns the `message` of an `Error`, and any other thrown value as a string. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Returns a rejection handler that turns the given kinds of error into null, and throws all others. */
export function nullIf(...kinds: readonly (new (...args: never[]) => Error)[]): (error: unknown) => null {
  return (error) => {
    if (kinds.some((kind) => error instanceof kind)) return null;
    throw error;
  };
}

/** Handles a pipe or a socket that either side has closed. A web stream reports that as a `TypeError`. */
export function nullIfClosed(error: unknown): null {
  const { BadResource, BrokenPipe, ConnectionReset, Interrupted, NotConnected } = Deno.errors;
  return nullIf(BadResource, BrokenPipe, ConnectionReset, Interrupted, NotConnected, TypeError)(error);
}

/**
 * Whether an error comes from a failed system call. Deno sets `code` only for common errors such as `EACCES` and `EIO`.
 * For others, such as `ESRCH`, only its message shows the errno. `InvalidData` is a path that is not UTF-8.
 */
export function isOsError(error: unknown): boolean {
  if (error instanceof Deno.errors.InvalidData) return true;
  return error instanceof Error && ("code" in error || /\(os error \d+\)/.test(error.message));
}

/** A rejection handler that turns a failed system call into null, and rethrows any other error. */
export function nullIfSystemError(error: unknown): null {
  if (isOsError(error)) return null;
  throw error;
}

/** Thrown when the program itself is wrong, never for bad input. */
export class InvariantError extends Error {
  override readonly name = "InvariantError";
}

/**
 * Throws an {@linkcode InvariantError} unless `condition` holds. `message` states the invariant and names the values.
 *
 * @throws {InvariantError} When `condition` is false.
 *
 * @example Usage
 * ```ts
 * import { invariant } from "./errors.ts";
 *
 * const terms = [1, 2];
 * invariant(terms.length === 2, `two terms expected, got ${terms.length}`);
 * ```
 */
export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantError(`Invariant broken: ${message}`);
}

/**
 * Asserts that `value` is neither null nor undefined. `what` names it in the error.
 *
 * @throws {InvariantError} When it is absent.
 */
export function present<T>(value: T | null | undefined, what: string): T {
  invariant(value !== null && value !== undefined, `${what} is absent`);
  return value;
}
