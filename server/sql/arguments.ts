import { SqlProblem } from "./sql_errors.ts";
import type { BridgeArgument } from "./statement.ts";

/** Returns a required text argument. */
export function requireTextArgument(
  args: readonly BridgeArgument[],
  at: number,
  name: string,
): string {
  const value = args[at];
  if (typeof value === "string") return value;
  throw missing(name, value);
}

/** Returns a required numeric argument within a range. */
export function requireNumberArgument(
  args: readonly BridgeArgument[],
  at: number,
  name: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER } = {},
): number {
  const value = args[at];
  if (typeof value !== "number") throw missing(name, value);
  if (value >= min && value <= max) return value;
  throw new SqlProblem(
    "22023",
    `invalid ${name}: ${value} is not from ${min} to ${max}`,
  );
}

/** Returns a required boolean argument. */
export function requireBooleanArgument(
  args: readonly BridgeArgument[],
  at: number,
  name: string,
): boolean {
  const value = args[at];
  if (typeof value === "boolean") return value;
  throw missing(name, value);
}

function missing(name: string, value: BridgeArgument | undefined): SqlProblem {
  return value === null || value === undefined
    ? new SqlProblem("22004", `${name} is NULL: give a value`)
    : new SqlProblem("42804", `${name}: ${value} is of another type`);
}
