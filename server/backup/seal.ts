/**
 * The proof on each object: the tag of AES-256-GCM over its header, its name and its body. A body that is not
 * encrypted is part of the additional data.
 *
 * @module
 */
import { present } from "../../base/mod.ts";
import { BACKUP_KEYS_FILE, type BackupKey } from "../../pg/archive/mod.ts";
import { KEY_ID_BYTES } from "./keys.ts";

type Bytes = Uint8Array<ArrayBuffer>;

/** The first byte. The key's ID and the nonce follow. */
const MODES = { plain: 2, encrypted: 3 };
const NONCE_AT = 1 + KEY_ID_BYTES;
const HEADER_BYTES = NONCE_AT + 12;
const TAG_BYTES = 16;
/** An archive's identity and its histories outlive a key. They only point to objects that need their own proof. */
const OUTLIVES_KEY = /^archives\/|^[^/]+\/history\//;
const EMPTY = new Uint8Array();

/** The proof that an operator does without. */
export interface Waivers {
  /** Whether objects with a replaced key count. */
  readonly oldKeys: boolean;
  /** Whether unencrypted objects with an unknown key count. */
  readonly unverified: boolean;
}

/** How objects are protected. */
export interface Protection {
  /** Oldest first. The last seals new objects. */
  readonly keys: readonly BackupKey[];
  readonly encrypts: boolean;
  /** Null for what a member reads by itself. */
  readonly waivers: Waivers | null;
}

/** The error for an object that fails a check. */
export function damagedObject(name: string, cause?: unknown): Error {
  return new Error(
    `The object ${name} is damaged or forged. Check the target's storage and who can write to it, and make a full backup`,
    { cause },
  );
}

function whyUnknown(id: string, isPlain: boolean, isAsked: boolean): string {
  const what = `has the unknown key ${id}, so it may be forged`;
  if (!isAsked) return `${what}. Find out who writes to the target`;
  return `${what}. Give pgraft restore a copy of the members' file ${BACKUP_KEYS_FILE} with --backup-key-file. ${
    isPlain
      ? "The object is not encrypted: if that is as you set it up, all copies are lost, and you trust everybody who could write to the target, add --unverified"
      : "The object is encrypted, and can't be read without that key"
  }`;
}

function whyOld(id: string, isAsked: boolean): string {
  return `has the replaced key ${id}, and whoever knows that key could have forged it${
    isAsked ? ". If none of them could write to the target, add --old-keys" : ""
  }`;
}

/** Seals and opens the objects of one target. */
export class Sealer {
  readonly #marker: string;
  readonly #protection: () => Protection;
  readonly #derived = new Map<string, CryptoKey>();

  /** With another `marker`, no object has a valid proof. */
  constructor(marker: string, protection: () => Protection) {
    this.#marker = marker;
    this.#protection = protection;
  }

  async seal(name: string, body: Bytes): Promise<Bytes> {
    const { keys, encrypts } = this.#protection();
    const key = present(keys.at(-1), "a backup key");
    const header = crypto.getRandomValues(new Uint8Array(HEADER_BYTES));
    header[0] = encrypts ? MODES.encrypted : MODES.plain;
    header.set(Uint8Array.fromHex(key.id), 1);
    const [plain, hidden] = encrypts ? [EMPTY, body] : [body, EMPTY];
    const sealed = await crypto.subtle.encrypt(
      cipherOf(name, header, plain),
      await this.#derive(key),
      hidden,
    );
    return concat(header, plain, new Uint8Array(sealed));
  }

  /** Returns an object's body, or throws why it is not trusted. */
  async open(name: string, bytes: Bytes): Promise<Bytes> {
    const { keys, waivers } = this.#protection();
    const isPlain = bytes[0] === MODES.plain;
    if (
      bytes.length < HEADER_BYTES + TAG_BYTES ||
      !isPlain && bytes[0] !== MODES.encrypted
    ) throw damagedObject(name);
    const plain = isPlain ? bytes.subarray(HEADER_BYTES, -TAG_BYTES) : EMPTY;
    const id = bytes.subarray(1, NONCE_AT).toHex();
    const key = keys.find((one) => one.id === id);
    if (!key) {
      if (isPlain && waivers?.unverified) return plain;
      throw new Error(
        `The object ${name} ${whyUnknown(id, isPlain, waivers !== null)}`,
      );
    }
    const hidden = await crypto.subtle.decrypt(
      cipherOf(name, bytes.subarray(0, HEADER_BYTES), plain),
      await this.#derive(key),
      bytes.subarray(HEADER_BYTES + plain.length),
    ).catch((cause) => {
      throw damagedObject(name, cause);
    });
    if (key !== keys.at(-1) && !waivers?.oldKeys && !OUTLIVES_KEY.test(name)) {
      throw new Error(`The object ${name} ${whyOld(id, waivers !== null)}`);
    }
    return isPlain ? plain : new Uint8Array(hidden);
  }

  async #derive({ secret }: BackupKey): Promise<CryptoKey> {
    const derived = this.#derived.get(secret) ?? await crypto.subtle.deriveKey(
      {
        name: "HKDF",
        hash: "SHA-256",
        salt: new TextEncoder().encode(this.#marker),
        info: new TextEncoder().encode("pgraft backup key"),
      },
      await crypto.subtle.importKey(
        "raw",
        Uint8Array.fromHex(secret),
        "HKDF",
        false,
        ["deriveKey"],
      ),
      { name: "AES-GCM", length: 256 },
      false,
      ["encrypt", "decrypt"],
    );
    this.#derived.set(secret, derived);
    return derived;
  }
}

function concat(...parts: Bytes[]): Bytes {
  const all = new Uint8Array(
    parts.reduce((sum, { length }) => sum + length, 0),
  );
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

/** The quotes of JSON end the name, so no byte can move between it and the body. */
function cipherOf(name: string, header: Bytes, plain: Bytes): AesGcmParams {
  const quoted = new TextEncoder().encode(JSON.stringify(name));
  return {
    name: "AES-GCM",
    iv: header.subarray(NONCE_AT),
    additionalData: concat(header, quoted, plain),
  };
}
