/**
 * Byte strings, a compact representation of keys and values for state machines.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { BYTES, type Format, reserveBytes, VARINT } from "../../base/mod.ts";

/**
 * Bytes as a Latin-1 string, one character per byte. Such strings sort in byte order, work as `Map` keys and with
 * `btoa` and `atob`, and take a quarter of the memory of small `Uint8Array`s.
 *
 * The type does not enforce this. Convert text with {@linkcode textToByteString}: a character above U+00FF would
 * silently lose its high byte.
 */
export type ByteString = string;

/** The binary format of a byte string: its length as a varint, followed by its bytes. */
export const BYTE_STRING: Format<ByteString> = {
  write(writer, value): void {
    VARINT.write(writer, value.length);
    // Reserving may replace `writer.bytes`, so it must come first.
    const offset = reserveBytes(writer, value.length);
    writeByteString(value, writer.bytes, offset);
  },
  read: (reader) => bytesToByteString(BYTES.read(reader)),
};

/** Copies `data` into a byte string. */
export function bytesToByteString(data: Uint8Array): ByteString {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength).toString("latin1");
}

/** Writes a byte string into `target`, which must be large enough. */
function writeByteString(value: ByteString, target: Uint8Array, offset: number): void {
  const length = value.length;
  for (let i = 0; i < length; i++) target[offset + i] = value.charCodeAt(i);
}

/** Copies a byte string into a new array. */
export function byteStringToBytes(value: ByteString): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(value.length);
  writeByteString(value, bytes, 0);
  return bytes;
}

/**
 * Encodes text as a UTF-8 byte string.
 *
 * @example Usage
 * ```ts
 * import { textToByteString } from "./byte_string.ts";
 *
 * const key = textToByteString("Zürich");
 * if (key.length !== 7) throw new Error("ü takes two bytes");
 * ```
 */
export function textToByteString(text: string): ByteString {
  return bytesToByteString(new TextEncoder().encode(text));
}
