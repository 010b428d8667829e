/**
 * String operations that JavaScript lacks.
 *
 * @module
 */

/** Formats a number as uppercase hexadecimal, padded with zeros. */
export function hex(value: number, digits: number): string {
  return value.toString(16).toUpperCase().padStart(digits, "0");
}

/** Escapes one UTF-16 code unit, as JSON does. */
export function escapeCodeUnit(unit: string): string {
  return `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** Splits a comma-separated list, and trims its items. */
export function splitCommaList(text: string): string[] {
  return text.split(",").map((item) => item.trim());
}
