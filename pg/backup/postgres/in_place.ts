import { type Lsn, numbersBetween } from "../../../base/mod.ts";
import { lsnInRecord, type NotableWalRecord } from "../archive/mod.ts";
import { type Binaries, crc32c } from "../../instance/mod.ts";

/** A record's checksum ends its header. It covers what follows, and then the header before it. */
const CRC = { at: 20, bytes: 4 };
const SLASH = 0x2f;

/** The bits to invert in one byte of the WAL. */
export interface BitFlip {
  readonly lsn: Lsn;
  readonly mask: number;
}

/**
 * What makes a `CREATE TABLESPACE` use a directory within the data directory: its path then ends at its first byte.
 * A CRC is linear, so the change of the checksum follows from the place of that byte alone.
 */
export function flipsToInPlace({ lsn, length, textAt }: NotableWalRecord, segmentBytes: number): BitFlip[] {
  const zeros = new Uint8Array(length - CRC.bytes);
  const change = crc32c(zeros) ^ crc32c(zeros.with(textAt - CRC.at - CRC.bytes, SLASH));
  const flip = (offset: number, mask: number): BitFlip => ({ lsn: lsnInRecord(lsn, offset, segmentBytes), mask });
  return [
    flip(textAt, SLASH),
    ...numbersBetween(0, CRC.bytes).map((at) => flip(CRC.at + at, change >>> 8 * at & 0xff)),
  ];
}

/** A segment with those of the flips that lie in it. The given bytes stay as they are. */
export function withFlips(segment: Uint8Array, startLsn: Lsn, flips: readonly BitFlip[]): Uint8Array {
  const own = flips.filter(({ lsn }) => lsn >= startLsn && lsn < startLsn + segment.length);
  const bytes = own.length > 0 ? new Uint8Array(segment) : segment;
  for (const { lsn, mask } of own) bytes[lsn - startLsn] = (bytes[lsn - startLsn] ?? 0) ^ mask;
  return bytes;
}

/** They came with PostgreSQL 14.5. */
export function hasInPlaceTablespaces({ version }: Binaries): boolean {
  return !/^14\.[0-4]$/.test(version);
}
