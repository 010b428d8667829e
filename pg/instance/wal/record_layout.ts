/**
 * The binary layout of a WAL record, from PostgreSQL's xlogrecord.h.
 *
 * The record header is followed by one reference for each modified block, and then by the data. A reference consists of
 * a block header, an optional image header, an optional file locator, and the block number.
 *
 * @module
 */

/** The size of XLogRecord. */
export const RECORD_HEADER_BYTES = 24;
/** Field offsets in XLogRecord. It starts with the record's total length. */
export const RECORD_OFFSETS = { xid: 4, previous: 8, info: 16, manager: 17, crc: 20 } as const;

/** XLogRecordBlockHeader. Its first byte is an ID; a value above `maxId` starts another kind of header. */
export const BLOCK_HEADER = { maxId: 32, flagsAt: 1, dataLengthAt: 2, bytes: 4 } as const;
/** With `sameRelation`, the file locator is omitted and the previous block's applies. */
export const BLOCK_FLAGS = { hasImage: 0x10, sameRelation: 0x80 } as const;
/** RelFileLocator: the OIDs of the tablespace and the database, and the filenode. */
export const FILE_LOCATOR = { databaseAt: 4, filenodeAt: 8, bytes: 12 } as const;
export const BLOCK_NUMBER_BYTES = 4;

/** XLogRecordBlockImageHeader. It starts with the image's length. */
const IMAGE_HEADER = { flagsAt: 4, bytes: 5, holeLengthBytes: 2 } as const;
const IMAGE_FLAGS = { hasHole: 0x01, compressedBefore15: 0x02, compressed: 0x1c } as const;

/** The size of the image header at an offset. A compressed image with a hole also stores the hole's length. */
export function imageHeaderBytes(record: Uint8Array, offset: number, major: number): number {
  const flags = record[offset + IMAGE_HEADER.flagsAt] ?? 0;
  const compressed = major < 15 ? IMAGE_FLAGS.compressedBefore15 : IMAGE_FLAGS.compressed;
  const hasHoleLength = (flags & IMAGE_FLAGS.hasHole) !== 0 && (flags & compressed) !== 0;
  return IMAGE_HEADER.bytes + (hasHoleLength ? IMAGE_HEADER.holeLengthBytes : 0);
}
