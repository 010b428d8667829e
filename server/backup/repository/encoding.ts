/**
 * How an object's content is stored: compressed into a frame, which is then wrapped in an envelope (`envelope.ts`).
 *
 * A frame is `format (1 byte) | CRC-32 of name and content (4) | content length (4)`, followed by blocks that each
 * start with their stored length. A block is compressed with zstd, unless that would not make it smaller.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { constants, crc32, zstdCompressSync, zstdDecompressSync } from "node:zlib";
import { dataViewOf, freeNow } from "../../../base/mod.ts";
import type { Bytes, ObjectStore } from "../../../pg/backup/archive/mod.ts";
import { damagedObject, type Envelopes } from "./envelope.ts";

/** Compression yields after each block, because it runs on the node's event loop if no worker can be started. */
const BLOCK_BYTES = 512 * 1024;
const ZSTD_PARAMS = { [constants.ZSTD_c_compressionLevel]: 1 };
const FORMAT = 1;
const CRC_OFFSET = 1;
const CONTENT_LENGTH_OFFSET = 5;
const FRAME_HEADER_BYTES = 9;
const UINT32_BYTES = 4;
/** Limits the allocation that a corrupt header can cause. */
const MAX_CONTENT_BYTES = 512 * 1024 * 1024;

/** How objects are stored. */
export interface ObjectEncoding {
  readonly compress: boolean;
  readonly envelopes: Envelopes;
}

/** Encodes a frame, in a buffer of its own. */
async function pack(name: string, content: Bytes, compress: boolean): Promise<Bytes> {
  const maxBytes = FRAME_HEADER_BYTES + UINT32_BYTES * Math.ceil(content.length / BLOCK_BYTES) + content.length;
  // Only the part that is returned gets written, and touches memory.
  const frame = Buffer.allocUnsafeSlow(maxBytes);
  let frameOffset = FRAME_HEADER_BYTES;
  let crc = crc32(name);
  for (let offset = 0; offset < content.length; offset += BLOCK_BYTES) {
    if (offset > 0) await setImmediate();
    const block = content.subarray(offset, offset + BLOCK_BYTES);
    const compressed = compress
      ? zstdCompressSync(block, { params: ZSTD_PARAMS, chunkSize: chunkSizeFor(block) })
      : block;
    const stored = compressed.length < block.length ? compressed : block;
    frameOffset = frame.writeUInt32BE(stored.length, frameOffset);
    frame.set(stored, frameOffset);
    frameOffset += stored.length;
    // Free only large buffers early. A small one may be shared with others.
    if (compress && compressed.buffer.byteLength > BLOCK_BYTES) freeNow(compressed as Bytes);
    crc = crc32(block, crc);
  }
  frame.writeUInt8(FORMAT);
  frame.writeUInt32BE(crc, CRC_OFFSET);
  frame.writeUInt32BE(content.length, CONTENT_LENGTH_OFFSET);
  return frame.subarray(0, frameOffset);
}

/** An output size that holds a block in either form, so that zlib allocates one buffer and copies nothing. */
function chunkSizeFor(block: Bytes): number {
  return block.length + 64;
}

/** Decodes a frame. Throws if it is malformed, or was written under another name. */
async function unpack(name: string, packed: Bytes): Promise<Bytes> {
  const view = dataViewOf(packed);
  const length = view.getUint32(CONTENT_LENGTH_OFFSET);
  if (view.getUint8(0) !== FORMAT || length > MAX_CONTENT_BYTES) throw new RangeError("Invalid object header");

  const content = new Uint8Array(length);
  let crc = crc32(name);
  let frameOffset = FRAME_HEADER_BYTES;
  for (let contentOffset = 0; contentOffset < content.length; contentOffset += BLOCK_BYTES) {
    if (contentOffset > 0) await setImmediate();
    const storedLength = view.getUint32(frameOffset);
    frameOffset += UINT32_BYTES;
    const stored = packed.subarray(frameOffset, frameOffset + storedLength);
    frameOffset += storedLength;

    const block = content.subarray(contentOffset, contentOffset + BLOCK_BYTES);
    // A block is stored compressed only if that made it shorter, so its length tells which form it has.
    const plain = stored.length === block.length
      ? stored
      : zstdDecompressSync(stored, { chunkSize: chunkSizeFor(block), maxOutputLength: block.length });
    block.set(plain);
    // Free only full blocks early. A small result may share its buffer with others.
    if (plain !== stored && plain.length === BLOCK_BYTES) freeNow(plain as Bytes);
    crc = crc32(block, crc);
  }
  if (frameOffset !== packed.length) throw new RangeError("Invalid object length");
  if (crc !== view.getUint32(CRC_OFFSET)) throw new RangeError("Object checksum mismatch");
  return content;
}

/** Wraps a store so that it encodes and decodes objects. `onStored` receives the stored size of each new one. */
export function withEncoding(
  store: ObjectStore,
  { compress, envelopes }: ObjectEncoding,
  onStored?: (bytes: number) => void,
): ObjectStore {
  return {
    list: store.list,
    remove: store.remove,
    async create(name, content): Promise<"created" | "exists"> {
      const frame = await pack(name, content, compress);
      const bytes = await envelopes.wrap(name, frame);
      // Leaving large buffers to the garbage collector adds much to a backup's CPU time.
      freeNow(frame);
      onStored?.(bytes.length);
      return await store.create(name, bytes);
    },
    async read(name): Promise<Bytes | null> {
      const bytes = await store.read(name);
      if (bytes === null) return null;
      const frame = await envelopes.open(name, bytes);
      // Unpacking does no I/O, so any failure means a malformed frame.
      return await unpack(name, frame).catch((cause) => {
        throw damagedObject(name, cause);
      });
    },
  };
}
