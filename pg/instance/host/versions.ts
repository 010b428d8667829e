/**
 * The versions of PostgreSQL that pgraft supports, and those that it warns about.
 *
 * @module
 */

export const OLDEST_MAJOR = 14;
export const NEWEST_MAJOR = 19;
/** Older versions are past their end of life. */
const OLDEST_MAINTAINED_MAJOR = 15;
/** The first minor version of each major that fixes the startup race of synchronous replication (T9). */
const RACE_FIXED_IN: ReadonlyMap<number, number> = new Map([[14, 18], [15, 13], [16, 9], [17, 5]]);

/**
 * Returns the version to install if this one, such as `15.12`, may acknowledge commits without standbys during startup
 * (T9, R5); otherwise null.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { syncRaceFixedIn } from "./versions.ts";
 *
 * assertEquals(syncRaceFixedIn("15.12"), "15.13");
 * assertEquals(syncRaceFixedIn("15.18"), null);
 * ```
 */
export function syncRaceFixedIn(version: string): string | null {
  const [major, minor] = version.split(".").map((part) => parseInt(part, 10));
  const fixed = RACE_FIXED_IN.get(major ?? 0);
  if (fixed === undefined || (minor ?? 0) >= fixed) return null;
  return `${major}.${fixed}`;
}

/** Returns a warning if a major version is past its end of life; otherwise null. */
export function endOfLifeWarning(major: number): string | null {
  if (major >= OLDEST_MAINTAINED_MAJOR) return null;
  return `PostgreSQL ${major} no longer receives security fixes. Upgrade to ${OLDEST_MAINTAINED_MAJOR} or later; ` +
    "see docs/operate/upgrades.md";
}
