/**
 * A call from the extension, and the validation of its arguments. Errors have the SQLSTATEs that PostgreSQL's own
 * functions would raise.
 *
 * @module
 */
import { SqlProblem } from "./errors.ts";

/** An argument of an SQL function. */
export type BridgeArgument = string | number | boolean | null;

/** A call from the extension. The result is one row of JSON. */
export interface BridgeCall {
  readonly kind: "call";
  readonly operation: string;
  readonly arguments: readonly BridgeArgument[];
}

export function requireTextArgument(args: readonly BridgeArgument[], index: number, name: string): string {
  const value = args[index];
  if (typeof value === "string") return value;
  throw invalidArgument(name, value);
}

/** Returns a required numeric argument within a range. */
export function requireNumberArgument(
  args: readonly BridgeArgument[],
  index: number,
  name: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER } = {},
): number {
  const value = args[index];
  if (typeof value !== "number") throw invalidArgument(name, value);
  if (value >= min && value <= max) return value;
  throw new SqlProblem("22023", `invalid ${name}: ${value} is out of range (${min} to ${max})`);
}

export function requireBooleanArgument(args: readonly BridgeArgument[], index: number, name: string): boolean {
  const value = args[index];
  if (typeof value === "boolean") return value;
  throw invalidArgument(name, value);
}

function invalidArgument(name: string, value: BridgeArgument | undefined): SqlProblem {
  return value === null || value === undefined
    ? new SqlProblem("22004", `${name} must not be NULL`)
    : new SqlProblem("42804", `invalid ${name}: ${value} has the wrong type`);
}
