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
  let setBits = 0;
  for (const byte of bytes) {
    // Each iteration clears the lowest set bit.
    for (let rest = byte; rest !== 0; rest &= rest - 1) setBits++;
    if (setBits > 1) return false;
  }
  return true;
}

/**
 * Returns the offset at which the trailing zeros start, but no less than `from`. For `[7, 0, 7, 0, 0]` that is 3.
 * `from` must lie on an 8-byte boundary of the underlying buffer, as every record of a segment does.
 */
export function trailingZerosStart(bytes: Uint8Array, from: number): number {
  // A segment may end in megabytes of zeros, so scan it by words. First step back to a word boundary.
  let end = bytes.length;
  while (end > from && (bytes.byteOffset + end) % WORD_BYTES !== 0) {
    if (bytes[end - 1] !== 0) return end;
    end--;
  }

  // Skip whole words of zeros.
  const wordCount = Math.floor((end - from) / WORD_BYTES);
  const wordsStart = end - wordCount * WORD_BYTES;
  const words = new BigUint64Array(bytes.buffer, bytes.byteOffset + wordsStart, wordCount);
  let usedWords = wordCount;
  while (usedWords > 0 && words[usedWords - 1] === 0n) usedWords--;
  end = wordsStart + usedWords * WORD_BYTES;

  // Then find the exact byte within the last non-zero word.
  while (end > from && bytes[end - 1] === 0) end--;
  return end;
}
