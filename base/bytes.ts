/** A write cursor in a growing buffer. */
export interface ByteWriter {
  bytes: Uint8Array<ArrayBuffer>;
  at: number;
}

/** Creates a writer that starts with the given buffer. */
export function createByteWriter(bytes: Uint8Array<ArrayBuffer>): ByteWriter {
  return { bytes, at: 0 };
}

/** Advances past `sizeBytes` and returns their offset. It may replace `writer.bytes`, so read that afterwards. */
export function reserveBytes(writer: ByteWriter, sizeBytes: number): number {
  const at = writer.at;
  const end = at + sizeBytes;
  if (end > writer.bytes.length) {
    const grown = new Uint8Array(Math.max(end, writer.bytes.length * 2));
    grown.set(writer.bytes.subarray(0, at));
    writer.bytes = grown;
  }
  writer.at = end;
  return at;
}

/** Returns the written bytes, without spare capacity. The writer must not be used afterwards. */
export function finishWriter({ bytes, at }: ByteWriter): Uint8Array {
  return at === bytes.length ? bytes : bytes.slice(0, at);
}

/** Writes one byte. */
export function writeByte(writer: ByteWriter, value: number): void {
  const at = reserveBytes(writer, 1);
  writer.bytes[at] = value;
}

/** Writes bytes as they are. */
export function writeBytes(writer: ByteWriter, value: Uint8Array): void {
  const at = reserveBytes(writer, value.length);
  writer.bytes.set(value, at);
}

/** Writes a number below 2^32, the highest byte first. With `at`, it overwrites four bytes there. */
export function writeU32(
  writer: ByteWriter,
  value: number,
  at: number = reserveBytes(writer, 4),
): void {
  const { bytes } = writer;
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

/** Writes a whole number below 2^53 as a varint: seven bits per byte, the lowest first. */
export function writeVarint(writer: ByteWriter, value: number): void {
  let at = reserveBytes(writer, varintSize(value));
  const { bytes } = writer;
  let rest = value;
  for (; rest >= 0x80; rest = Math.floor(rest / 128)) {
    bytes[at++] = (rest % 128) | 0x80;
  }
  bytes[at] = rest;
}

/**
 * Returns the encoded size of a varint.
 *
 * @param value A whole number from 0 to 2^53 - 1.
 * @returns 1 to 8 bytes.
 */
export function varintSize(value: number): number {
  let size = 1;
  for (let rest = value; rest >= 0x80; rest = Math.floor(rest / 128)) size += 1;
  return size;
}
