/**
 * Rewrites `CREATE TABLESPACE` records in WAL so that they create in-place tablespaces.
 *
 * A temporary instance runs beside a live node, and replaying such a record would write into that node's tablespace
 * directory. With an empty path, PostgreSQL creates the tablespace inside the data directory instead. So the path's
 * leading slash is turned into a terminating zero, and the record's checksum is adjusted.
 *
 * @module
 */
import { type Lsn, numbersBetween } from "../../../base/mod.ts";
import { type Binaries, crc32c } from "../../instance/mod.ts";
import { lsnInRecord, type NotableWalRecord } from "../archive/mod.ts";

/** `xl_crc`, the last field of a record's header. It covers the record's body, followed by the rest of the header. */
const CRC = { offset: 20, bytes: 4 };
const SLASH = 0x2f;

/** The bits to invert in one byte of the WAL. */
export interface BitFlip {
  readonly lsn: Lsn;
  readonly mask: number;
}

/** Returns the changes that empty a record's path and keep its checksum valid. The path must begin with a slash. */
export function flipsToInPlace({ lsn, length, textAt }: NotableWalRecord, segmentBytes: number): BitFlip[] {
  // A CRC is linear, so its change depends only on the position of the changed byte, not on the record's content.
  const zeros = new Uint8Array(length - CRC.bytes);
  const slashOffsetInBody = textAt - CRC.offset - CRC.bytes;
  const crcChange = crc32c(zeros) ^ crc32c(zeros.with(slashOffsetInBody, SLASH));
  const flip = (offset: number, mask: number): BitFlip => ({ lsn: lsnInRecord(lsn, offset, segmentBytes), mask });
  return [
    flip(textAt, SLASH),
    // The checksum is little-endian.
    ...numbersBetween(0, CRC.bytes).map((index) => flip(CRC.offset + index, (crcChange >>> (8 * index)) & 0xff)),
  ];
}

/** Applies the flips that fall into a segment to a copy of it. If there are none, it returns the segment itself. */
export function withFlips(segment: Uint8Array, startLsn: Lsn, flips: readonly BitFlip[]): Uint8Array {
  const inSegment = flips.filter(({ lsn }) => lsn >= startLsn && lsn < startLsn + segment.length);
  const bytes = inSegment.length > 0 ? new Uint8Array(segment) : segment;
  for (const { lsn, mask } of inSegment) bytes[lsn - startLsn] = (bytes[lsn - startLsn] ?? 0) ^ mask;
  return bytes;
}

/** Whether PostgreSQL supports in-place tablespaces, which were added in 14.5. */
export function hasInPlaceTablespaces({ version }: Binaries): boolean {
  return !/^14\.[0-4]$/.test(version);
}
