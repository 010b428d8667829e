/**
 * A running digest of a state machine's content, with which to check that replicas agree. It is fast, but not
 * cryptographic.
 *
 * @module
 */
import type { ByteString } from "./byte_string.ts";

/** The initial digest (FNV-1a, 32 bits). */
export const DIGEST_START = 0x811c9dc5;
const FNV_PRIME = 0x01000193;

/** Adds a safe integer to a digest. */
export function digestNumber(digest: number, value: number): number {
  const high = Math.floor(value / 0x100000000);
  return Math.imul(Math.imul(digest ^ (value | 0), FNV_PRIME) ^ high, FNV_PRIME) >>> 0;
}

/** Adds a byte string and its length to a digest. */
export function digestByteString(digest: number, value: ByteString): number {
  let hash = digestNumber(digest, value.length);
  for (let i = 0; i < value.length; i++) hash = Math.imul(hash ^ value.charCodeAt(i), FNV_PRIME);
  return hash >>> 0;
}
