import type { ByteString } from "./byte_string.ts";

/** The initial digest (FNV-1a, 32 bits). */
export const DIGEST_START = 0x811c9dc5;
const PRIME = 0x01000193;

/**
 * Adds an integer to a digest.
 *
 * @param digest The digest so far.
 * @param value A safe integer.
 * @returns The new digest.
 */
export function digestNumber(digest: number, value: number): number {
  const high = Math.floor(value / 0x100000000);
  return Math.imul(Math.imul(digest ^ (value | 0), PRIME) ^ high, PRIME) >>> 0;
}

/**
 * Adds a byte string and its length to a digest.
 *
 * @param digest The digest so far.
 * @param value The byte string.
 * @returns The new digest.
 */
export function digestByteString(digest: number, value: ByteString): number {
  let hash = digestNumber(digest, value.length);
  for (let i = 0; i < value.length; i++) {
    hash = Math.imul(hash ^ value.charCodeAt(i), PRIME);
  }
  return hash >>> 0;
}

/**
 * Adds bytes and their length to a digest.
 *
 * @param digest The digest so far.
 * @param value The bytes.
 * @returns The new digest.
 */
export function digestBytes(digest: number, value: Uint8Array): number {
  let hash = digestNumber(digest, value.length);
  for (const byte of value) hash = Math.imul(hash ^ byte, PRIME);
  return hash >>> 0;
}
