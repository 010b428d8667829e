/** A JSON object whose fields are not known. */
export type JsonFields = Readonly<Record<string, unknown>>;

function isObject(value: unknown): value is JsonFields {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Narrows a value to a JSON object.
 *
 * @param value Any value.
 * @returns The object, or an empty object for any other type.
 */
export function asObject(value: unknown): JsonFields {
  return isObject(value) ? value : {};
}

/**
 * Reads a field as a list of JSON objects.
 *
 * @param from The object.
 * @param key The field.
 * @returns The objects, or an empty list for any other type.
 */
export function objectsField(from: JsonFields, key: string): JsonFields[] {
  const value = from[key];
  return Array.isArray(value) ? value.filter(isObject) : [];
}

/**
 * Reads a field as a number.
 *
 * @param from The object.
 * @param key The field.
 * @returns The number, or null for any other type.
 */
export function numberField(from: JsonFields, key: string): number | null {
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
export function stringField(from: JsonFields, key: string): string | null {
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
export function formatField(from: JsonFields, key: string): string {
  const value = from[key];
  if (typeof value === "boolean") return value ? "yes" : "no";
  return typeof value === "number" || typeof value === "string" && value !== ""
    ? String(value)
    : "-";
}
