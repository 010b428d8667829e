/**
 * JSON values, and their encoding as UTF-8 bytes.
 *
 * @module
 */

/** Returns whether a value is a JSON object, and not null or an array. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Encodes a value as JSON in UTF-8. */
export function encodeJson(value: unknown): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(JSON.stringify(value ?? null));
}

/** Decodes what {@linkcode encodeJson} made. Nothing is validated, so it is only for what pgraft wrote itself. */
export function decodeJson<T>(bytes: Uint8Array): T {
  return JSON.parse(new TextDecoder().decode(bytes));
}
