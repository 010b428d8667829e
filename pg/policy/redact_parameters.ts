import type { ClusterState } from "../cluster/mod.ts";

/** Shorter values are numbers, units or booleans, or could match part of any word. */
const MIN_SECRET_CHARS = 6;

/**
 * Redacts parameter values in a PostgreSQL message. PostgreSQL quotes a value that it rejects and the report reaches
 * all members, but users with read access may see only parameter names.
 */
export function redactParameterValues(
  { configs }: ClusterState,
  text: string | null,
): string | null {
  if (text === null) return null;
  const values = configs.flatMap(({ parameters }) => Object.values(parameters))
    .filter((value) => value.length >= MIN_SECRET_CHARS)
    // Longest first: one value may contain another.
    .toSorted((one, other) => other.length - one.length);
  return values.reduce((rest, value) => rest.replaceAll(value, "…"), text);
}
