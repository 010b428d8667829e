import { type ByteWriter, writeVarint } from "../../base/mod.ts";
import type { ByteString } from "./byte_string.ts";
import {
  readByteString,
  readVarint,
  type VarintReader,
  writeLengthPrefixed,
} from "./wire.ts";

/** The overhead counted per record, in addition to key and value. */
export const RECORD_OVERHEAD_BYTES = 128;

/** An immutable key with its value and metadata. */
export interface KvRecord {
  readonly key: ByteString;
  readonly value: ByteString;
  /** The revision of the key's latest creation. */
  readonly createRevision: number;
  /** The revision that last changed it. */
  readonly modRevision: number;
  /** The number of puts since the creation, starting at 1. */
  readonly version: number;
  /** The attached lease; 0 for none. */
  readonly lease: number;
  /** The Unix time of the latest creation, by the proposer's clock; 0 if unknown. */
  readonly createdAtMs: number;
  /** When it was last set. */
  readonly updatedAtMs: number;
}

/** The encoding of a record. `timed` adds the timestamps. */
type RecordFormat = "leased" | "timed";

/**
 * Writes a record.
 *
 * @param writer The output.
 * @param record The record.
 * @param format `timed` for snapshots; `leased` for results, which omit the timestamps.
 */
export function writeKvRecord(
  writer: ByteWriter,
  record: KvRecord,
  format: RecordFormat,
): void {
  writeLengthPrefixed(writer, record.key);
  writeLengthPrefixed(writer, record.value);
  writeVarint(writer, record.createRevision);
  writeVarint(writer, record.modRevision);
  writeVarint(writer, record.version);
  writeVarint(writer, record.lease);
  if (format === "leased") return;
  writeVarint(writer, record.createdAtMs);
  writeVarint(writer, record.updatedAtMs);
}

/**
 * Reads a record.
 *
 * @param reader The input.
 * @param format The format in which it was written.
 * @returns The record, meaningless when the reader has failed.
 */
export function readKvRecord(
  reader: VarintReader,
  format: RecordFormat,
): KvRecord {
  const key = readByteString(reader);
  const value = readByteString(reader);
  const createRevision = readVarint(reader);
  const modRevision = readVarint(reader);
  const version = readVarint(reader);
  const lease = readVarint(reader);
  const isTimed = format === "timed";
  return {
    key,
    value,
    createRevision,
    modRevision,
    version,
    lease,
    createdAtMs: isTimed ? readVarint(reader) : 0,
    updatedAtMs: isTimed ? readVarint(reader) : 0,
  };
}
