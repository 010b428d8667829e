/**
 * CRC-32C (Castagnoli), the checksum of pg_control, WAL records and backup manifests.
 *
 * @module
 */

/** The Castagnoli polynomial, with its bits reversed. */
const POLYNOMIAL = 0x82f63b78;
const TABLE_SIZE = 0x100;

/**
 * Eight consecutive lookup tables, so that one step processes eight bytes ("slicing-by-8"). Table n holds the CRC of
 * each byte followed by n zero bytes.
 */
const TABLES = new Int32Array(8 * TABLE_SIZE);
for (let index = 0; index < TABLES.length; index++) {
  let crc = index < TABLE_SIZE ? index : entry(index - TABLE_SIZE);
  for (let bit = 0; bit < 8; bit++) crc = (crc & 1) === 1 ? (crc >>> 1) ^ POLYNOMIAL : crc >>> 1;
  TABLES[index] = crc;
}

function entry(index: number): number {
  return TABLES[index] ?? 0;
}

/** Extends a CRC-32C over a range of bytes. The initial value is 0. */
export function extendCrc32c(previous: number, view: DataView, start: number, end: number): number {
  let crc = ~previous;
  let offset = start;
  for (; offset + 8 <= end; offset += 8) {
    const low = crc ^ view.getInt32(offset, true);
    const high = view.getInt32(offset + 4, true);
    crc = entry(0x700 + (low & 0xff)) ^ entry(0x600 + ((low >>> 8) & 0xff)) ^ entry(0x500 + ((low >>> 16) & 0xff)) ^
      entry(0x400 + (low >>> 24)) ^ entry(0x300 + (high & 0xff)) ^ entry(0x200 + ((high >>> 8) & 0xff)) ^
      entry(0x100 + ((high >>> 16) & 0xff)) ^ entry(high >>> 24);
  }
  for (; offset < end; offset++) crc = entry((crc ^ view.getUint8(offset)) & 0xff) ^ (crc >>> 8);
  return ~crc >>> 0;
}

/** Computes the CRC-32C of a buffer. */
export function crc32c({ buffer, byteOffset, length }: Uint8Array): number {
  return extendCrc32c(0, new DataView(buffer, byteOffset, length), 0, length);
}
