import { Buffer } from "node:buffer";
import {
  type ByteWriter,
  createByteWriter,
  reserveBytes,
  shortLivedBytes,
  varintSize,
  writeVarint,
} from "../../base/mod.ts";
import { type ByteString, writeByteString } from "./byte_string.ts";

/**
 * A read cursor. Reading past the end or invalid data sets `failed` and returns a zero value, so a decoder needs to
 * check only once, at its end.
 */
export interface VarintReader {
  readonly data: Uint8Array;
  readonly buffer: Buffer;
  at: number;
  failed: boolean;
}

/**
 * Creates a reader.
 *
 * @param data The input.
 * @returns A reader at its first byte.
 */
export function createVarintReader(data: Uint8Array): VarintReader {
  const buffer = Buffer.from(data.buffer, data.byteOffset, data.byteLength);
  return { data, buffer, at: 0, failed: false };
}

/**
 * Reads one byte.
 *
 * @param reader Advances by one byte.
 * @returns The byte.
 */
export function readByte(reader: VarintReader): number {
  const byte = reader.data[reader.at];
  if (byte === undefined) {
    reader.failed = true;
    return 0;
  }
  reader.at += 1;
  return byte;
}

/**
 * Reads a number that {@linkcode writeVarint} wrote.
 *
 * @param reader Advances by 1 to 8 bytes.
 * @returns A whole number from 0 to 2^53 - 1.
 */
export function readVarint(reader: VarintReader): number {
  let value = 0;
  let scale = 1;
  while (scale <= 2 ** 49) {
    const byte = readByte(reader);
    value += (byte & 0x7f) * scale;
    if (byte < 0x80) {
      if (value <= Number.MAX_SAFE_INTEGER) return value;
      break;
    }
    scale *= 128;
  }
  reader.failed = true;
  return 0;
}

/**
 * Reads a length-prefixed byte string.
 *
 * @param reader Advances past it.
 * @returns The bytes as a byte string.
 */
export function readByteString(reader: VarintReader): ByteString {
  const length = readVarint(reader);
  const end = reader.at + length;
  if (reader.failed || end > reader.data.length) {
    reader.failed = true;
    return "";
  }
  const value = reader.buffer.toString("latin1", reader.at, end);
  reader.at = end;
  return value;
}

/**
 * Whether all bytes were read without an error.
 *
 * @param reader The reader, after the last field.
 * @returns Whether the bytes were well formed.
 */
export function isFullyRead(reader: VarintReader): boolean {
  return !reader.failed && reader.at === reader.data.length;
}

/**
 * Creates a writer.
 *
 * @param capacityBytes The expected size; exact saves a copy.
 * @returns An empty writer.
 */
export function createVarintWriter(capacityBytes: number): ByteWriter {
  return createByteWriter(shortLivedBytes(capacityBytes));
}

/**
 * Writes a length-prefixed byte string.
 *
 * @param writer Advances past it.
 * @param value The bytes.
 */
export function writeLengthPrefixed(
  writer: ByteWriter,
  value: ByteString,
): void {
  writeVarint(writer, value.length);
  const at = reserveBytes(writer, value.length);
  writeByteString(value, writer.bytes, at);
}

/**
 * Returns the number of bytes that {@linkcode writeLengthPrefixed} writes.
 *
 * @param value The bytes.
 * @returns The size including the length prefix.
 */
export function lengthPrefixedSize(value: ByteString): number {
  return varintSize(value.length) + value.length;
}
