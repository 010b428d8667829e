/**
 * The hash that maps addresses and cancel keys to slots of shared memory.
 *
 * @module
 */

/** FNV-1a with a seed. */
export function seededHash(seed: number, bytes: Iterable<number>): number {
  let value = seed;
  for (const byte of bytes) value = Math.imul(value ^ byte, 0x01000193);
  // Mix in the high bits: the low bits of a product depend only on the factors' low bits.
  return (value ^ (value >>> 15)) >>> 0;
}
