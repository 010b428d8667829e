import { setImmediate } from "node:timers/promises";
import {
  constants,
  crc32,
  zstdCompressSync,
  zstdDecompressSync,
} from "node:zlib";
import type { ObjectStore } from "../../pg/archive/mod.ts";
import { damagedObject, type Sealer } from "./seal.ts";

/** Compression runs on the node's event loop, so it gives way after each block. */
const BLOCK_BYTES = 512 * 1024;
const ZSTD = {
  params: { [constants.ZSTD_c_compressionLevel]: 1 },
  chunkSize: 64 * 1024,
};
const FORMAT = 1;
/** The format, the CRC-32 of the key and the content, and the content's length. Each block follows with its length. */
const HEADER_BYTES = 9;
const MAX_CONTENT_BYTES = 512 * 1024 * 1024;

type Bytes = Uint8Array<ArrayBuffer>;

/** How objects are stored. */
export interface ObjectEncoding {
  readonly compress: boolean;
  readonly sealer: Sealer;
}

async function pack(
  name: string,
  content: Bytes,
  compress: boolean,
): Promise<Bytes> {
  const blocks: Uint8Array[] = [];
  let crc = crc32(name);
  for (let at = 0; at < content.length; at += BLOCK_BYTES) {
    if (at > 0) await setImmediate();
    const block = content.subarray(at, at + BLOCK_BYTES);
    const small = compress ? zstdCompressSync(block, ZSTD) : block;
    blocks.push(small.length < block.length ? small : block);
    crc = crc32(block, crc);
  }
  const packed = new Uint8Array(
    blocks.reduce((sum, { length }) => sum + 4 + length, HEADER_BYTES),
  );
  const view = new DataView(packed.buffer);
  view.setUint8(0, FORMAT);
  view.setUint32(1, crc);
  view.setUint32(5, content.length);
  let at = HEADER_BYTES;
  for (const block of blocks) {
    view.setUint32(at, block.length);
    packed.set(block, at + 4);
    at += 4 + block.length;
  }
  return packed;
}

async function unpack(name: string, packed: Bytes): Promise<Bytes> {
  const view = new DataView(packed.buffer, packed.byteOffset, packed.length);
  if (view.getUint8(0) !== FORMAT || view.getUint32(5) > MAX_CONTENT_BYTES) {
    throw new RangeError("Its header is wrong");
  }
  const content = new Uint8Array(view.getUint32(5));
  let crc = crc32(name);
  let from = HEADER_BYTES;
  for (let to = 0; to < content.length; to += BLOCK_BYTES) {
    if (to > 0) await setImmediate();
    const stored = packed.subarray(from + 4, from += 4 + view.getUint32(from));
    const block = content.subarray(to, to + BLOCK_BYTES);
    block.set(
      stored.length === block.length ? stored : zstdDecompressSync(stored, {
        chunkSize: block.length + 64,
        maxOutputLength: block.length,
      }),
    );
    crc = crc32(block, crc);
  }
  if (from !== packed.length) throw new RangeError("Its length is wrong");
  if (crc !== view.getUint32(1)) throw new RangeError("Its checksum is wrong");
  return content;
}

/** Compresses, checksums and seals the objects of a store. `onStored` gets the size of each. */
export function withEncoding(
  store: ObjectStore,
  { compress, sealer }: ObjectEncoding,
  onStored?: (bytes: number) => void,
): ObjectStore {
  return {
    list: store.list,
    remove: store.remove,
    async create(name, content): Promise<"created" | "exists"> {
      const bytes = await sealer.seal(
        name,
        await pack(name, content, compress),
      );
      onStored?.(bytes.length);
      return await store.create(name, bytes);
    },
    async read(name): Promise<Bytes | null> {
      const bytes = await store.read(name);
      return bytes &&
        await unpack(name, await sealer.open(name, bytes)).catch((cause) => {
          throw damagedObject(name, cause);
        });
    },
  };
}
