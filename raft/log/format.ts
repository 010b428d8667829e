/**
 * Constants and byte-level helpers that the segment and snapshot formats share.
 *
 * @module
 */

/** The newest format this program reads and the one it writes. */
export const FORMAT_VERSION = 4;
/** The unit that a disk writes atomically: after a torn write each sector is wholly old or wholly new. */
export const SECTOR_BYTES = 512;

const TWO_TO_THE_32 = 0x1_0000_0000;
const WORD_BYTES = BigUint64Array.BYTES_PER_ELEMENT;

/** Writes an unsigned integer of up to 53 bits in 8 bytes, little-endian. */
export function setUint53(view: DataView, offset: number, value: number): void {
  view.setUint32(offset, value >>> 0, true);
  view.setUint32(offset + 4, Math.floor(value / TWO_TO_THE_32), true);
}

/** Reads what {@linkcode setUint53} wrote. */
export function getUint53(view: DataView, offset: number): number {
  return view.getUint32(offset + 4, true) * TWO_TO_THE_32 + view.getUint32(offset, true);
}

/**
 * Whether the bytes are all zero, allowing for one flipped bit. Such bytes were never written, because every header and
 * record starts and ends with a byte that has several bits set.
 */
export function isUnwritten(bytes: Uint8Array): boolean {
  let bits = 0;
  for (let offset = 0; offset < bytes.length; offset++) {
    let byte = bytes[offset] ?? 0;
    // Each iteration clears the lowest set bit.
    for (; byte !== 0; byte &= byte - 1) bits++;
    if (bits > 1) return false;
  }
  return true;
}

/** Returns the offset at which the trailing zeros start, `from` at least. */
export function trailingZerosStart(bytes: Uint8Array, from: number): number {
  // A segment may end in megabytes of zeros, so scan it by words. First step back to a word boundary.
  let end = bytes.length;
  while (end > from && (bytes.byteOffset + end) % WORD_BYTES !== 0) {
    if (bytes[end - 1] !== 0) return end;
    end--;
  }

  const words = Math.floor((end - from) / WORD_BYTES);
  const start = bytes.byteOffset + end - words * WORD_BYTES;
  const view = new BigUint64Array(bytes.buffer, start, words);
  let word = words;
  while (word > 0 && view[word - 1] === 0n) word--;
  end -= (words - word) * WORD_BYTES;

  // Then find the exact byte within the last non-zero word.
  while (end > from && bytes[end - 1] === 0) end--;
  return end;
}
