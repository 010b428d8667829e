import { Buffer } from "node:buffer";

/**
 * Bytes as a Latin-1 string, one character per byte. Such strings sort in byte order, work as `Map` keys and with
 * `btoa` and `atob`, and take a quarter of the memory of small `Uint8Array`s.
 */
export type ByteString = string;

/**
 * Reads part of `data` as a byte string.
 *
 * @param data The bytes, which are copied.
 * @param start Where to begin.
 * @param end Where to stop, exclusive.
 * @returns The byte string.
 */
export function bytesToByteString(
  data: Uint8Array,
  start = 0,
  end = data.length,
): ByteString {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength)
    .toString("latin1", start, end);
}

/**
 * Writes a byte string into `target`.
 *
 * @param value The byte string.
 * @param target The destination; must be large enough.
 * @param offset The first position written.
 */
export function writeByteString(
  value: ByteString,
  target: Uint8Array,
  offset: number,
): void {
  const length = value.length;
  for (let i = 0; i < length; i++) target[offset + i] = value.charCodeAt(i);
}

/**
 * Converts a byte string to bytes.
 *
 * @param value The byte string.
 * @returns Its bytes, in an array of their own.
 */
export function byteStringToBytes(value: ByteString): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(value.length);
  writeByteString(value, bytes, 0);
  return bytes;
}

/**
 * Encodes text as a byte string.
 *
 * @param text Any text.
 * @returns Its UTF-8 bytes as a byte string.
 *
 * @example Usage
 * ```ts
 * import { textToByteString } from "./byte_string.ts";
 *
 * const key = textToByteString("Zürich");
 * if (key.length !== 7) throw new Error("ü takes two bytes");
 * ```
 */
export function textToByteString(text: string): ByteString {
  return bytesToByteString(new TextEncoder().encode(text));
}
