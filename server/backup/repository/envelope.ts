/**
 * Authenticates, and optionally encrypts, the objects in a repository with AES-256-GCM.
 *
 * An envelope is `mode (1 byte) | key ID (8) | nonce (12) | body | authentication tag (16)`. The tag also covers the
 * object's name, so that one object can't be substituted for another. An unencrypted body is passed to the cipher as
 * additional data, so both modes use one algorithm.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { encodeJson, present } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  BACKUP_KEYS_FILE,
  type BackupKey,
  type Bytes,
  ReplacedKey,
} from "../../../pg/backup/archive/mod.ts";
import { KEY_ID_BYTES } from "../key_files.ts";

/** The values of the mode byte. */
const MODES = { plain: 2, encrypted: 3 };
const NONCE_OFFSET = 1 + KEY_ID_BYTES;
const NONCE_BYTES = 12;
const HEADER_BYTES = NONCE_OFFSET + NONCE_BYTES;
const TAG_BYTES = 16;
/**
 * The objects that stay valid after a key rotation: identities, histories and claims. They only refer to other objects,
 * which have their own authentication tags.
 */
const OUTLIVES_KEY = /^archives\/[^/.]+$|^[^/]+\/(?:history|claims)\//;
const EMPTY = new Uint8Array();

/** The checks that an operator has explicitly waived for a restore. */
export interface Waivers {
  /** Accept objects that have a retired key. */
  readonly oldKeys: boolean;
  /** Accept unencrypted objects that have an unknown key. */
  readonly unverified: boolean;
}

/** How objects are protected. */
export interface Protection {
  /** Oldest first. The last signs new objects. */
  readonly keys: readonly BackupKey[];
  readonly encrypts: boolean;
  /** Null for automatic reads. No operator is involved then, so errors suggest no flags. */
  readonly waivers: Waivers | null;
}

/** The error for an object that fails a check. */
export function damagedObject(name: string, cause?: unknown): Error {
  return new ArchiveDamage(
    `The object ${name} is corrupted or forged. Check the repository's storage and who has write access, and take ` +
      "a full backup",
    { cause },
  );
}

function whyUnknown(id: string, isPlain: boolean, waivers: Waivers | null): string {
  const problem = `uses the unknown key ${id}, so it may be forged`;
  if (waivers === null) return `${problem}. Check who has write access to the repository`;
  const advice = isPlain
    ? "The object is not encrypted. If that is expected, all copies of the key are lost, and you trust everyone " +
      "who had write access to the repository, add --unverified"
    : "The object is encrypted and cannot be read without that key";
  return `${problem}. Specify a copy of the cluster's ${BACKUP_KEYS_FILE} file with --backup-key-file. ${advice}`;
}

function whyRetired(id: string, waivers: Waivers | null): string {
  const advice = waivers === null ? "" : ". If no one with that key had write access to the repository, add --old-keys";
  return `uses the retired key ${id}, and anyone with that key could have forged it${advice}`;
}

/** Signs, encrypts and opens the objects of one repository. */
export class Envelopes {
  readonly #protection: () => Protection | Promise<Protection>;
  readonly #derived = new Map<string, CryptoKey>();

  constructor(protection: () => Protection | Promise<Protection>) {
    this.#protection = protection;
  }

  /** Wraps a body in an envelope, with the active key and a random nonce. */
  async wrap(name: string, body: Bytes): Promise<Bytes> {
    const { keys, encrypts } = await this.#protection();
    const key = present(keys.at(-1), "a backup key");
    // The random bytes that the mode and the key ID do not overwrite are the nonce.
    const header = crypto.getRandomValues(new Uint8Array(HEADER_BYTES));
    header[0] = encrypts ? MODES.encrypted : MODES.plain;
    header.set(Uint8Array.fromHex(key.id), 1);

    const plain = encrypts ? EMPTY : body;
    const secret = encrypts ? body : EMPTY;
    const encrypted = await crypto.subtle.encrypt(cipherOf(name, header, plain), await this.#derive(key), secret);
    return Buffer.concat([header, plain, new Uint8Array(encrypted)]);
  }

  /** Returns an object's body, or throws why it is not trusted. */
  async open(name: string, bytes: Bytes): Promise<Bytes> {
    const { keys, waivers } = await this.#protection();
    const mode = bytes[0];
    const isPlain = mode === MODES.plain;
    const isKnownMode = isPlain || mode === MODES.encrypted;
    if (!isKnownMode || bytes.length < HEADER_BYTES + TAG_BYTES) throw damagedObject(name);

    const plain = isPlain ? bytes.subarray(HEADER_BYTES, -TAG_BYTES) : EMPTY;
    const id = bytes.subarray(1, NONCE_OFFSET).toHex();
    const key = keys.find((candidate) => candidate.id === id);
    if (!key) {
      if (isPlain && waivers?.unverified) return plain;
      throw new ArchiveDamage(`The object ${name} ${whyUnknown(id, isPlain, waivers)}`);
    }

    const decrypted = await crypto.subtle.decrypt(
      cipherOf(name, bytes.subarray(0, HEADER_BYTES), plain),
      await this.#derive(key),
      bytes.subarray(HEADER_BYTES + plain.length),
    ).catch((cause) => {
      throw damagedObject(name, cause);
    });

    // A retired key may have leaked, so its tag does not rule out a forgery. This check follows the authentication, so
    // that a damaged object is never reported as merely old.
    const isRetired = key !== keys.at(-1);
    const acceptsRetiredKey = waivers?.oldKeys || OUTLIVES_KEY.test(name);
    if (isRetired && !acceptsRetiredKey) {
      throw new ReplacedKey(`The object ${name} ${whyRetired(id, waivers)}`);
    }
    return isPlain ? plain : new Uint8Array(decrypted);
  }

  /** Returns the AES key that is derived from a backup key, and caches it. */
  async #derive({ secret }: BackupKey): Promise<CryptoKey> {
    const cached = this.#derived.get(secret);
    if (cached) return cached;

    const derived = await crypto.subtle.deriveKey(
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

/** Returns the cipher's parameters. The name is quoted as JSON, so its boundary with the body is unambiguous. */
function cipherOf(name: string, header: Bytes, plain: Bytes): AesGcmParams {
  const quoted = encodeJson(name);
  return { name: "AES-GCM", iv: header.subarray(NONCE_OFFSET), additionalData: Buffer.concat([header, quoted, plain]) };
}
