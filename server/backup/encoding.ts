import { setImmediate } from "node:timers/promises";
import {
  constants,
  crc32,
  zstdCompressSync,
  zstdDecompressSync,
} from "node:zlib";
import type { ObjectStore } from "../../pg/archive/mod.ts";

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
const NONCE_BYTES = 12;

type Bytes = Uint8Array<ArrayBuffer>;

/** How objects are stored. */
export interface ObjectEncoding {
  readonly compress: boolean;
  /** For AES-256-GCM; null for no encryption. */
  readonly key: CryptoKey | null;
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

/** The object's name is authenticated, so that none can stand in for another. */
function cipherOf(name: string, iv: Bytes): AesGcmParams {
  return {
    name: "AES-GCM",
    iv,
    additionalData: new TextEncoder().encode(name),
  };
}

async function encrypt(
  name: string,
  packed: Bytes,
  key: CryptoKey,
): Promise<Bytes> {
  const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
  const encrypted = new Uint8Array(
    await crypto.subtle.encrypt(cipherOf(name, nonce), key, packed),
  );
  const bytes = new Uint8Array(NONCE_BYTES + encrypted.length);
  bytes.set(nonce);
  bytes.set(encrypted, NONCE_BYTES);
  return bytes;
}

async function decrypt(
  name: string,
  bytes: Bytes,
  key: CryptoKey,
): Promise<Bytes> {
  return new Uint8Array(
    await crypto.subtle.decrypt(
      cipherOf(name, bytes.subarray(0, NONCE_BYTES)),
      key,
      bytes.subarray(NONCE_BYTES),
    ),
  );
}

/** Compresses, checksums and encrypts the objects of a store. `onStored` gets the size of each. */
export function withEncoding(
  store: ObjectStore,
  { compress, key }: ObjectEncoding,
  onStored?: (bytes: number) => void,
): ObjectStore {
  return {
    list: store.list,
    remove: store.remove,
    async create(name, content): Promise<"created" | "exists"> {
      const packed = await pack(name, content, compress);
      const bytes = key ? await encrypt(name, packed, key) : packed;
      onStored?.(bytes.length);
      return await store.create(name, bytes);
    },
    async read(name): Promise<Bytes | null> {
      const bytes = await store.read(name);
      try {
        return bytes &&
          await unpack(name, key ? await decrypt(name, bytes, key) : bytes);
      } catch (cause) {
        throw new Error(
          `The object ${name} is damaged. Check the target's storage, and make a full backup`,
          { cause },
        );
      }
    },
  };
}

/** Derives a target's key from the key file's text, and a value by which a wrong one is told from damage. */
export async function deriveTargetKey(
  secret: string,
  marker: string,
): Promise<{ readonly key: CryptoKey; readonly check: string }> {
  const bytesOf = (text: string): Bytes => new TextEncoder().encode(text);
  const source = await crypto.subtle.importKey(
    "raw",
    bytesOf(secret),
    "HKDF",
    false,
    ["deriveBits"],
  );
  const derive = (use: string): Promise<ArrayBuffer> =>
    crypto.subtle.deriveBits(
      {
        name: "HKDF",
        hash: "SHA-256",
        salt: bytesOf(marker),
        info: bytesOf(use),
      },
      source,
      256,
    );
  return {
    key: await crypto.subtle.importKey(
      "raw",
      await derive("pgraft backup key"),
      "AES-GCM",
      false,
      ["encrypt", "decrypt"],
    ),
    check: new Uint8Array(await derive("pgraft backup check")).toHex(),
  };
}
