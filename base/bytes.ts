/**
 * Byte buffers: a growable writer, and cheap allocation of small arrays. Raft calls these for every message, so they
 * avoid allocations and copies.
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** The size of a slab's backing buffers. */
const SLAB_BYTES = 16 * 1024;
/** A larger allocation gets its own buffer. */
const MAX_ALLOCATION_BYTES = SLAB_BYTES / 8;

/** A write cursor in a growing buffer. */
export interface ByteWriter {
  bytes: Uint8Array<ArrayBuffer>;
  /** The offset of the next write. */
  at: number;
}

export function createByteWriter(bytes: Uint8Array<ArrayBuffer>): ByteWriter {
  return { bytes, at: 0 };
}

/** Advances past `sizeBytes` and returns their offset. It may replace `writer.bytes`, so read that afterwards. */
export function reserveBytes(writer: ByteWriter, sizeBytes: number): number {
  const offset = writer.at;
  const end = offset + sizeBytes;
  if (end > writer.bytes.length) {
    const grown = new Uint8Array(Math.max(end, writer.bytes.length * 2));
    grown.set(writer.bytes.subarray(0, offset));
    writer.bytes = grown;
  }
  writer.at = end;
  return offset;
}

export function writeByte(writer: ByteWriter, value: number): void {
  const offset = reserveBytes(writer, 1);
  writer.bytes[offset] = value;
}

/** Writes bytes as they are. */
export function writeBytes(writer: ByteWriter, value: Uint8Array): void {
  const offset = reserveBytes(writer, value.length);
  writer.bytes.set(value, offset);
}

/** Writes a big-endian uint32. */
export function writeU32(writer: ByteWriter, value: number): void {
  const offset = reserveBytes(writer, 4);
  const { bytes } = writer;
  bytes[offset] = value >>> 24;
  bytes[offset + 1] = value >>> 16;
  bytes[offset + 2] = value >>> 8;
  bytes[offset + 3] = value;
}

/**
 * A slab allocator: it cuts small arrays from large buffers, so that arrays of similar lifetime share a buffer.
 *
 * An array with its own buffer costs more than a microsecond to allocate, however small it is, and again to collect. A
 * subarray costs a tenth of that, but keeps its whole buffer in memory.
 */
export class Slab {
  #buffer = new Uint8Array(0);
  #used = 0;

  /** Returns an array of zeros. */
  allocate(sizeBytes: number): Uint8Array<ArrayBuffer> {
    if (sizeBytes > MAX_ALLOCATION_BYTES) return new Uint8Array(sizeBytes);
    if (this.#used + sizeBytes > this.#buffer.length) {
      this.#buffer = new Uint8Array(SLAB_BYTES);
      this.#used = 0;
    }
    this.#used += sizeBytes;
    return this.#buffer.subarray(this.#used - sizeBytes, this.#used);
  }
}

/** Allocates a small, short-lived array from the shared `Buffer` pool. It is uninitialized: write every byte. */
export function shortLivedBytes(sizeBytes: number): Uint8Array<ArrayBuffer> {
  const { buffer, byteOffset } = Buffer.allocUnsafe(sizeBytes);
  return new Uint8Array(buffer, byteOffset, sizeBytes);
}

/**
 * Detaches a large buffer that is no longer referenced, so that the next allocation reuses its memory without page
 * faults. Every view of the buffer becomes empty, so never pass an array from a slab or from the shared pool.
 */
export function freeNow({ buffer }: Uint8Array<ArrayBuffer>): void {
  buffer.transfer(0);
}

/** Returns a view of exactly these bytes. */
export function dataViewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
