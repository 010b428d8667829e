/**
 * Parses and formats sizes, durations and timestamps. The units are those of postgresql.conf.
 *
 * @module
 */

/** In ascending order. */
const BYTE_UNITS: ReadonlyMap<string, number> = new Map([
  ["kB", 1024],
  ["MB", 1024 ** 2],
  ["GB", 1024 ** 3],
  ["TB", 1024 ** 4],
]);

/** A unit in which a duration may be written. */
export type DurationUnit = "ms" | "s" | "min" | "h" | "d";

/** In ascending order, which `formatQuantity` relies on. */
const DURATION_UNITS_MS: ReadonlyMap<string, number> = new Map([
  ["ms", 1],
  ["s", 1000],
  ["min", 60_000],
  ["h", 3_600_000],
  ["d", 86_400_000],
]);

/** Parses a number with an optional unit. A fraction is accepted only if the result is an integer (`1.5kB`). */
function parseQuantity(text: string, factorOf: (unit: string) => number | undefined): number | null {
  const [, count, unit = ""] = /^(\d{1,15}(?:\.\d{1,6})?)\s*([A-Za-z]*)$/.exec(text.trim()) ?? [];
  const factor = factorOf(unit);
  if (count === undefined || factor === undefined) return null;
  const value = Number(count) * factor;
  return Number.isSafeInteger(value) ? value : null;
}

/** Uses the largest unit that gives an integer; null if there is none. */
function formatQuantity(value: number, units: ReadonlyMap<string, number>): string | null {
  for (const [unit, factor] of [...units].reverse()) {
    if (value >= factor && value % factor === 0) return `${value / factor}${unit}`;
  }
  return null;
}

/**
 * Parses a size in PostgreSQL's units (B, kB, MB, GB, TB; factor 1024; any case). Returns null if the text is invalid
 * or not a whole number of bytes.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { parseByteSize } from "./units.ts";
 *
 * assertEquals(parseByteSize("64kB"), 65536);
 * ```
 */
export function parseByteSize(text: string): number | null {
  return parseQuantity(text.toLowerCase(), bytesPerUnit);
}

function bytesPerUnit(lowercaseUnit: string): number | undefined {
  if (lowercaseUnit === "" || lowercaseUnit === "b") return 1;
  for (const [name, factor] of BYTE_UNITS) {
    if (name.toLowerCase() === lowercaseUnit) return factor;
  }
  return undefined;
}

/** Formats a size in the largest unit that gives an integer, so that it parses back exactly. */
export function formatByteSize(bytes: number): string {
  return formatQuantity(bytes, BYTE_UNITS) ?? String(bytes);
}

/**
 * Parses a duration in PostgreSQL's units (ms, s, min, h, d; lower case). Returns null if the text is invalid or not a
 * whole number of milliseconds. `unit` applies to a number that is written without one.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { parseDurationMs } from "./units.ts";
 *
 * assertEquals(parseDurationMs("5s"), 5000);
 * assertEquals(parseDurationMs("2", { unit: "min" }), 120_000);
 * ```
 */
export function parseDurationMs(text: string, { unit = "ms" }: { readonly unit?: DurationUnit } = {}): number | null {
  return parseQuantity(text, (written) => DURATION_UNITS_MS.get(written || unit));
}

/** Formats a duration in the largest unit that gives an integer, so that it parses back exactly. */
export function formatDuration(durationMs: number): string {
  return formatQuantity(durationMs, DURATION_UNITS_MS) ?? `${durationMs}ms`;
}

/** Formats an estimate: `40 s`, `3 min`, `2 h 5 min`. */
export function formatTimeLeft(ms: number): string {
  const minutes = Math.round(ms / 60_000);
  if (minutes < 2) return `${Math.ceil(ms / 1000)} s`;
  return minutes < 60 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

/** Formats a rounded size: `512 B`, `1.5 MB`. */
export function formatRoundedBytes(bytes: number): string {
  let amount = bytes;
  let unit = "B";
  for (const next of BYTE_UNITS.keys()) {
    if (amount < 1024) break;
    amount /= 1024;
    unit = next;
  }
  const digits = unit === "B" || amount >= 100 ? 0 : 1;
  return `${amount.toFixed(digits)} ${unit}`;
}

/** Captures the day, the time and the optional zone of `2024-05-01 12:30:00.5+02` or `2024-05-01T12:30Z`. */
const TIMESTAMP = /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d(?::?\d\d)?)?$/;

/** Parses a date and time into Unix milliseconds; null if it is invalid. The default zone is the local one. */
export function parseTimestamp(text: string): number | null {
  const [, day, time, zone = ""] = TIMESTAMP.exec(text) ?? [];
  if (day === undefined) return null;

  // PostgreSQL prints an offset as "+02", but Date.parse() needs the minutes.
  const offset = zone.length === "+02".length ? `${zone}:00` : zone;
  const atMs = Date.parse(`${day}T${time}${offset}`);
  if (Number.isNaN(atMs)) return null;

  // Date.parse() rolls 30 February over into March.
  const isRealDate = new Date(day).toISOString().startsWith(day);
  return isRealDate ? atMs : null;
}

/** Formats a time in ISO 8601; null stays null. */
export function isoTime(atMs: number | null): string | null {
  return atMs === null ? null : new Date(atMs).toISOString();
}
