import { Buffer } from "node:buffer";

/** The size of a slab's backing buffers. */
const SLAB_BYTES = 16 * 1024;
/** A larger allocation gets its own buffer. */
const MAX_ALLOCATION_BYTES = SLAB_BYTES / 8;

/** Allocates small arrays one after another from large buffers, so that arrays of similar lifetime share a buffer. */
export interface Slab {
  /** Returns an array of zeros. */
  allocate(sizeBytes: number): Uint8Array<ArrayBuffer>;
}

/**
 * Creates a slab allocator.
 *
 * An array with its own buffer costs more than a microsecond to allocate, however small it is, and again to collect.
 * A subarray costs a tenth of that, but keeps its whole buffer in memory.
 *
 * @returns The allocator.
 *
 * @example Usage
 * ```ts
 * import { createSlab } from "./slab.ts";
 *
 * const slab = createSlab();
 * const [one, two] = [slab.allocate(3), slab.allocate(3)];
 * one.fill(1);
 * if (two.some((byte) => byte !== 0)) throw new Error("Pieces do not overlap");
 * ```
 */
export function createSlab(): Slab {
  let whole = new Uint8Array(0);
  let at = 0;
  return {
    allocate(sizeBytes): Uint8Array<ArrayBuffer> {
      if (sizeBytes > MAX_ALLOCATION_BYTES) return new Uint8Array(sizeBytes);
      if (at + sizeBytes > whole.length) {
        whole = new Uint8Array(SLAB_BYTES);
        at = 0;
      }
      const piece = whole.subarray(at, at + sizeBytes);
      at += sizeBytes;
      return piece;
    },
  };
}

/**
 * Allocates a small, short-lived array from the shared `Buffer` pool.
 *
 * @param sizeBytes Its size.
 * @returns An uninitialized array. The caller must write every byte.
 */
export function shortLivedBytes(sizeBytes: number): Uint8Array<ArrayBuffer> {
  const { buffer, byteOffset } = Buffer.allocUnsafe(sizeBytes);
  return new Uint8Array(buffer, byteOffset, sizeBytes);
}
