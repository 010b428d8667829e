const POLYNOMIAL = 0x82f63b78;

/** Eight tables of 256 entries, so that eight bytes take one step ("slicing-by-8"). */
const TABLES = new Int32Array(8 * 256);
for (let at = 0; at < TABLES.length; at++) {
  let crc = at < 256 ? at : entry(at - 256);
  for (let bit = 0; bit < 8; bit++) {
    crc = (crc & 1) === 1 ? (crc >>> 1) ^ POLYNOMIAL : crc >>> 1;
  }
  TABLES[at] = crc;
}

function entry(at: number): number {
  return TABLES[at] ?? 0;
}

/** Continues the checksum that PostgreSQL uses over a range of bytes. The checksum of nothing is 0. */
export function extendCrc32c(
  former: number,
  view: DataView,
  start: number,
  end: number,
): number {
  let crc = ~former;
  let at = start;
  for (; at + 8 <= end; at += 8) {
    const low = crc ^ view.getInt32(at, true);
    const high = view.getInt32(at + 4, true);
    crc = entry(0x700 + (low & 0xff)) ^ entry(0x600 + ((low >>> 8) & 0xff)) ^
      entry(0x500 + ((low >>> 16) & 0xff)) ^ entry(0x400 + (low >>> 24)) ^
      entry(0x300 + (high & 0xff)) ^ entry(0x200 + ((high >>> 8) & 0xff)) ^
      entry(0x100 + ((high >>> 16) & 0xff)) ^ entry(high >>> 24);
  }
  for (; at < end; at++) {
    crc = entry((crc ^ view.getUint8(at)) & 0xff) ^ (crc >>> 8);
  }
  return ~crc >>> 0;
}

/** The checksum that PostgreSQL uses. */
export function crc32c({ buffer, byteOffset, length }: Uint8Array): number {
  return extendCrc32c(0, new DataView(buffer, byteOffset, length), 0, length);
}
