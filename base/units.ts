const BYTE_UNITS: ReadonlyMap<string, number> = new Map([
  ["", 1],
  ["b", 1],
  ["kb", 1024],
  ["mb", 1024 ** 2],
  ["gb", 1024 ** 3],
  ["tb", 1024 ** 4],
]);

/** A unit in which a duration may be written. */
export type DurationUnit = "ms" | "s" | "min" | "h" | "d";

const DURATION_UNITS_MS: Readonly<Record<DurationUnit, number>> = {
  ms: 1,
  s: 1000,
  min: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/** Options of {@linkcode parseDurationMs}. */
interface ParseDurationOptions {
  /**
   * The unit of a number without a suffix.
   *
   * @default {"ms"}
   */
  readonly unit?: DurationUnit;
}

function splitQuantity(text: string): { count: number; unit: string } | null {
  const match = /^(\d{1,15}(?:\.\d{1,6})?)\s*([A-Za-z]*)$/.exec(text.trim());
  if (match === null) return null;
  return { count: Number(match[1]), unit: match[2] ?? "" };
}

/** A fraction is accepted only if the result is an integer (`1.5kB`). */
function wholeOrNull(value: number): number | null {
  return Number.isSafeInteger(value) ? value : null;
}

function isDurationUnit(unit: string): unit is DurationUnit {
  return Object.hasOwn(DURATION_UNITS_MS, unit);
}

/**
 * Parses a size in PostgreSQL's units: B, kB, MB, GB and TB, with a factor of 1024. Case is ignored.
 *
 * @param text For example `1MB` or `65536`.
 * @returns The bytes, or null if the text is invalid or not a whole number of bytes.
 *
 * @example Usage
 * ```ts
 * import { parseByteSize } from "./units.ts";
 *
 * if (parseByteSize("64kB") !== 65536) throw new Error("A kB is 1024 bytes");
 * ```
 */
export function parseByteSize(text: string): number | null {
  const quantity = splitQuantity(text);
  if (quantity === null) return null;
  const factor = BYTE_UNITS.get(quantity.unit.toLowerCase());
  return factor === undefined ? null : wholeOrNull(quantity.count * factor);
}

/**
 * Formats a size in the largest unit that gives an integer.
 *
 * @param bytes The size.
 * @returns Text that {@linkcode parseByteSize} reads back as the same size.
 */
export function formatByteSize(bytes: number): string {
  for (const unit of ["TB", "GB", "MB", "kB"]) {
    const factor = BYTE_UNITS.get(unit.toLowerCase()) ?? 1;
    if (bytes >= factor && bytes % factor === 0) {
      return `${bytes / factor}${unit}`;
    }
  }
  return String(bytes);
}

/**
 * Parses a duration in PostgreSQL's units: ms, s, min, h and d, in lower case.
 *
 * @param text For example `500ms`, `5s` or `1min`.
 * @param options The default unit.
 * @returns The milliseconds, or null if the text is invalid or not a whole number of milliseconds.
 *
 * @example Usage
 * ```ts
 * import { parseDurationMs } from "./units.ts";
 *
 * if (parseDurationMs("5s") !== 5000) throw new Error("A second has 1000 ms");
 * if (parseDurationMs("2", { unit: "min" }) !== 120_000) throw new Error("Minutes were meant");
 * ```
 */
export function parseDurationMs(
  text: string,
  options: ParseDurationOptions = {},
): number | null {
  const quantity = splitQuantity(text);
  if (quantity === null) return null;
  const unit = quantity.unit === "" ? options.unit ?? "ms" : quantity.unit;
  if (!isDurationUnit(unit)) return null;
  return wholeOrNull(quantity.count * DURATION_UNITS_MS[unit]);
}

/**
 * Formats a duration in the largest unit that gives an integer.
 *
 * @param durationMs The duration.
 * @returns Text that {@linkcode parseDurationMs} reads back as the same duration.
 */
export function formatDuration(durationMs: number): string {
  for (const unit of ["d", "h", "min", "s"] as const) {
    const factor = DURATION_UNITS_MS[unit];
    if (durationMs >= factor && durationMs % factor === 0) {
      return `${durationMs / factor}${unit}`;
    }
  }
  return `${durationMs}ms`;
}

const ROUNDED_UNITS = ["kB", "MB", "GB", "TB"] as const;

/**
 * Formats a size with a rounded unit.
 *
 * @param bytes The size.
 * @returns `512 B`, `1.5 MB`.
 */
export function formatRoundedBytes(bytes: number): string {
  let amount = bytes;
  let unit = "B";
  for (const next of ROUNDED_UNITS) {
    if (amount < 1024) break;
    amount /= 1024;
    unit = next;
  }
  const digits = unit === "B" || amount >= 100 ? 0 : 1;
  return `${amount.toFixed(digits)} ${unit}`;
}
