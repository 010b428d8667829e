/** A JSON object whose fields are not known. */
export type Shape = Readonly<Record<string, unknown>>;

function isShape(value: unknown): value is Shape {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Narrows a value to a JSON object.
 *
 * @param value Any value.
 * @returns The object, or an empty object for any other type.
 */
export function shape(value: unknown): Shape {
  return isShape(value) ? value : {};
}

/**
 * Reads a field as a list of JSON objects.
 *
 * @param from The object.
 * @param key The field.
 * @returns The objects, or an empty list for any other type.
 */
export function shapesAt(from: Shape, key: string): Shape[] {
  const value = from[key];
  return Array.isArray(value) ? value.filter(isShape) : [];
}

/**
 * Reads a field as a number.
 *
 * @param from The object.
 * @param key The field.
 * @returns The number, or null for any other type.
 */
export function numberAt(from: Shape, key: string): number | null {
  const value = from[key];
  return typeof value === "number" ? value : null;
}

/**
 * Reads a field as a string.
 *
 * @param from The object.
 * @param key The field.
 * @returns The string, or null for any other type.
 */
export function textAt(from: Shape, key: string): string | null {
  const value = from[key];
  return typeof value === "string" ? value : null;
}

/**
 * Formats a field for display.
 *
 * @param from The object.
 * @param key The field.
 * @returns The text, or a hyphen if the field is missing or empty.
 */
export function shown(from: Shape, key: string): string {
  const value = from[key];
  if (typeof value === "boolean") return value ? "yes" : "no";
  return typeof value === "number" || typeof value === "string" && value !== ""
    ? String(value)
    : "-";
}
