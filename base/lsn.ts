/**
 * Log sequence numbers (LSNs). PostgreSQL prints one as its upper and lower 32 bits in hexadecimal.
 *
 * @module
 */

/**
 * A position in PostgreSQL's write-ahead log, in bytes.
 *
 * A plain number is exact up to 8 PiB, which a cluster that writes 100 MB/s reaches after almost three years. Beyond
 * that, {@linkcode parseLsn} returns null instead of an inexact value.
 */
export type Lsn = number;

const UINT32_RANGE = 2 ** 32;

/**
 * Parses an LSN such as `16/B374D848`; null if it is invalid or not a safe integer.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { formatLsn, parseLsn } from "./lsn.ts";
 *
 * assertEquals(parseLsn("16/B374D848"), 0x16_B374D848);
 * assertEquals(formatLsn(0x16_B374D848), "16/B374D848");
 * ```
 */
export function parseLsn(text: string): Lsn | null {
  const match = /^([0-9A-Fa-f]{1,8})\/([0-9A-Fa-f]{1,8})$/.exec(text);
  if (match === null) return null;
  const [, high = "", low = ""] = match;
  const lsn = parseInt(high, 16) * UINT32_RANGE + parseInt(low, 16);
  return Number.isSafeInteger(lsn) ? lsn : null;
}

/** Formats an LSN as PostgreSQL does: `16/B374D848`. */
export function formatLsn(lsn: Lsn): string {
  const high = Math.floor(lsn / UINT32_RANGE).toString(16);
  return `${high}/${(lsn % UINT32_RANGE).toString(16)}`.toUpperCase();
}
