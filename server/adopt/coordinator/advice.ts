/**
 * The errors of an adoption have a line for what failed, followed by advice: the current state, and what to do next.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";

/** Returns an error with the message of `cause`, and a line of advice after it. */
export function withAdvice(cause: unknown, advice: string): Error {
  return new Error(`${messageOf(cause)}\n${advice}`, { cause });
}

/** Returns a rejection handler that rethrows the error with a line of advice appended. */
export function rethrowWithAdvice(advice: string): (cause: unknown) => never {
  return (cause) => {
    throw withAdvice(cause, advice);
  };
}
