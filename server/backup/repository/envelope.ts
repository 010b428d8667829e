/**
 * The proof on each object: the tag of AES-256-GCM over its header, its name and its body. A body that is not encrypted
 * is part of the additional data.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { constants, crc32, zstdCompressSync, zstdDecompressSync } from "node:zlib";
import { dataViewOf, encodeJson, freeNow, present } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  BACKUP_KEYS_FILE,
  type BackupKey,
  type Bytes,
  type ObjectStore,
  ReplacedKey,
} from "../../../pg/backup/archive/mod.ts";
import { KEY_ID_BYTES } from "../member.ts";

/** The first byte. The key's ID and the nonce follow. */
const MODES = { plain: 2, encrypted: 3 };
const NONCE_AT = 1 + KEY_ID_BYTES;
const HEADER_BYTES = NONCE_AT + 12;
const TAG_BYTES = 16;
/** An archive's identity, histories and claims outlive a key. They only point to objects that need their own proof. */
const OUTLIVES_KEY = /^archives\/[^/.]+$|^[^/]+\/(?:history|claims)\//;
const EMPTY = new Uint8Array();
/** Compression gives way after each block, since it runs on the node's event loop if no worker starts. */
const BLOCK_BYTES = 512 * 1024;
const ZSTD = { params: { [constants.ZSTD_c_compressionLevel]: 1 }, chunkSize: 64 * 1024 };
const FORMAT = 1;
/** The format, the CRC-32 of the key and the content, and the content's length. Each block follows with its length. */
const FRAME_HEADER_BYTES = 9;
const MAX_CONTENT_BYTES = 512 * 1024 * 1024;

/** The proof that an operator does without. */
export interface Waivers {
  /** Whether objects with a replaced key count. */
  readonly oldKeys: boolean;
  /** Whether unencrypted objects with an unknown key count. */
  readonly unverified: boolean;
}

/** How objects are protected. */
export interface Protection {
  /** Oldest first. The last signs new objects. */
  readonly keys: readonly BackupKey[];
  readonly encrypts: boolean;
  /** Null for what a member reads by itself. */
  readonly waivers: Waivers | null;
}

/** The error for an object that fails a check. */
function damagedObject(name: string, cause?: unknown): Error {
  return new ArchiveDamage(
    `The object ${name} is damaged or forged. Check the target's storage and who can write to it, and make a full backup`,
    { cause },
  );
}

function whyUnknown(id: string, isPlain: boolean, isAsked: boolean): string {
  const what = `has the unknown key ${id}, so it may be forged`;
  if (!isAsked) return `${what}. Find out who writes to the target`;
  const advice = isPlain
    ? "The object is not encrypted: if that is as you set it up, all copies are lost, and you trust everybody who could write to the target, add --unverified"
    : "The object is encrypted, and can't be read without that key";
  return `${what}. Give a copy of the members' file ${BACKUP_KEYS_FILE} with --backup-key-file. ${advice}`;
}

function whyOld(id: string, isAsked: boolean): string {
  const advice = isAsked ? ". If none of them could write to the target, add --old-keys" : "";
  return `has the replaced key ${id}, and whoever knows that key could have forged it${advice}`;
}

/** Signs, encrypts and opens the objects of one target. */
export class Envelopes {
  readonly #protection: () => Protection;
  readonly #derived = new Map<string, CryptoKey>();

  constructor(protection: () => Protection) {
    this.#protection = protection;
  }

  async wrap(name: string, body: Bytes): Promise<Bytes> {
    const { keys, encrypts } = this.#protection();
    const key = present(keys.at(-1), "a backup key");
    const header = crypto.getRandomValues(new Uint8Array(HEADER_BYTES));
    header[0] = encrypts ? MODES.encrypted : MODES.plain;
    header.set(Uint8Array.fromHex(key.id), 1);
    const [plain, hidden] = encrypts ? [EMPTY, body] : [body, EMPTY];
    const encrypted = await crypto.subtle.encrypt(cipherOf(name, header, plain), await this.#derive(key), hidden);
    return Buffer.concat([header, plain, new Uint8Array(encrypted)]);
  }

  /** Returns an object's body, or throws why it is not trusted. */
  async open(name: string, bytes: Bytes): Promise<Bytes> {
    const { keys, waivers } = this.#protection();
    const isPlain = bytes[0] === MODES.plain;
    if (bytes.length < HEADER_BYTES + TAG_BYTES || !isPlain && bytes[0] !== MODES.encrypted) throw damagedObject(name);
    const plain = isPlain ? bytes.subarray(HEADER_BYTES, -TAG_BYTES) : EMPTY;
    const id = bytes.subarray(1, NONCE_AT).toHex();
    const key = keys.find((one) => one.id === id);
    if (!key) {
      if (isPlain && waivers?.unverified) return plain;
      throw new ArchiveDamage(`The object ${name} ${whyUnknown(id, isPlain, waivers !== null)}`);
    }
    const hidden = await crypto.subtle.decrypt(
      cipherOf(name, bytes.subarray(0, HEADER_BYTES), plain),
      await this.#derive(key),
      bytes.subarray(HEADER_BYTES + plain.length),
    ).catch((cause) => {
      throw damagedObject(name, cause);
    });
    if (key !== keys.at(-1) && !waivers?.oldKeys && !OUTLIVES_KEY.test(name)) {
      throw new ReplacedKey(`The object ${name} ${whyOld(id, waivers !== null)}`);
    }
    return isPlain ? plain : new Uint8Array(hidden);
  }

  async #derive({ secret }: BackupKey): Promise<CryptoKey> {
    const derived = this.#derived.get(secret) ?? await crypto.subtle.deriveKey(
      {
        name: "HKDF",
        hash: "SHA-256",
        // The secret is random, so it needs no salt, which could be lost.
        salt: EMPTY,
        info: new TextEncoder().encode("pgraft backup key"),
      },
      await crypto.subtle.importKey("raw", Uint8Array.fromHex(secret), "HKDF", false, ["deriveKey"]),
      { name: "AES-GCM", length: 256 },
      false,
      ["encrypt", "decrypt"],
    );
    this.#derived.set(secret, derived);
    return derived;
  }
}

/** The quotes of JSON end the name, so no byte can move between it and the body. */
function cipherOf(name: string, header: Bytes, plain: Bytes): AesGcmParams {
  const quoted = encodeJson(name);
  return { name: "AES-GCM", iv: header.subarray(NONCE_AT), additionalData: Buffer.concat([header, quoted, plain]) };
}

/** How objects are stored. */
export interface ObjectEncoding {
  readonly compress: boolean;
  readonly envelopes: Envelopes;
}

async function pack(name: string, content: Bytes, compress: boolean): Promise<Bytes> {
  const blocks: Uint8Array[] = [];
  let crc = crc32(name);
  for (let at = 0; at < content.length; at += BLOCK_BYTES) {
    if (at > 0) await setImmediate();
    const block = content.subarray(at, at + BLOCK_BYTES);
    const small = compress ? zstdCompressSync(block, ZSTD) : block;
    const stored = small.length < block.length ? small : block;
    blocks.push(uint32(stored.length), stored);
    crc = crc32(block, crc);
  }
  return Buffer.concat([Uint8Array.of(FORMAT), uint32(crc), uint32(content.length), ...blocks]);
}

function uint32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32BE(value);
  return bytes;
}

async function unpack(name: string, packed: Bytes): Promise<Bytes> {
  const view = dataViewOf(packed);
  if (view.getUint8(0) !== FORMAT || view.getUint32(5) > MAX_CONTENT_BYTES) throw new RangeError("Its header is wrong");
  const content = new Uint8Array(view.getUint32(5));
  let crc = crc32(name);
  let from = FRAME_HEADER_BYTES;
  for (let to = 0; to < content.length; to += BLOCK_BYTES) {
    if (to > 0) await setImmediate();
    const stored = packed.subarray(from + 4, from += 4 + view.getUint32(from));
    const block = content.subarray(to, to + BLOCK_BYTES);
    const plain = stored.length === block.length
      ? stored
      : zstdDecompressSync(stored, { chunkSize: block.length + 64, maxOutputLength: block.length });
    block.set(plain);
    // A small buffer is shared with others.
    if (plain !== stored && plain.length === BLOCK_BYTES) freeNow(plain as Bytes);
    crc = crc32(block, crc);
  }
  if (from !== packed.length) throw new RangeError("Its length is wrong");
  if (crc !== view.getUint32(1)) throw new RangeError("Its checksum is wrong");
  return content;
}

/** Compresses, checksums and signs the objects of a store. `onStored` gets the size of each. */
export function withEncoding(
  store: ObjectStore,
  { compress, envelopes }: ObjectEncoding,
  onStored?: (bytes: number) => void,
): ObjectStore {
  return {
    list: store.list,
    remove: store.remove,
    async create(name, content): Promise<"created" | "exists"> {
      const bytes = await envelopes.wrap(name, await pack(name, content, compress));
      onStored?.(bytes.length);
      return await store.create(name, bytes);
    },
    async read(name): Promise<Bytes | null> {
      const bytes = await store.read(name);
      return bytes && await unpack(name, await envelopes.open(name, bytes)).catch((cause) => {
        throw damagedObject(name, cause);
      });
    },
  };
}
