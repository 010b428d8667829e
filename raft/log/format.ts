import { messageOf } from "../../base/mod.ts";

/** The newest format this program reads and the one it writes. */
export const FORMAT_VERSION = 4;
/** The unit that a disk writes atomically: after a torn write each sector is wholly old or wholly new. */
export const SECTOR_BYTES = 512;

const HIGH = 0x1_0000_0000;

/** Writes a whole number of up to 53 bits in 8 bytes, little-endian. */
export function setUint53(view: DataView, at: number, value: number): void {
  view.setUint32(at, value >>> 0, true);
  view.setUint32(at + 4, Math.floor(value / HIGH), true);
}

/** Reads what {@linkcode setUint53} wrote. */
export function getUint53(view: DataView, at: number): number {
  return view.getUint32(at + 4, true) * HIGH + view.getUint32(at, true);
}

/**
 * Whether the bytes are all zero, allowing for one flipped bit. Such bytes were never written, because every header and
 * record starts and ends with a byte that has several bits set.
 */
export function isUnwritten(bytes: Uint8Array): boolean {
  let bits = 0;
  for (let at = 0; at < bytes.length; at++) {
    let byte = bytes[at] ?? 0;
    for (; byte !== 0; byte &= byte - 1) bits++;
    if (bits > 1) return false;
  }
  return true;
}

/** Returns the offset at which the trailing zeros start, `from` at least. */
export function trailingZerosStart(bytes: Uint8Array, from: number): number {
  let end = bytes.length;
  while (end > from && (bytes.byteOffset + end) % 8 !== 0) {
    if (bytes[end - 1] !== 0) return end;
    end--;
  }
  const words = Math.floor((end - from) / 8);
  const start = bytes.byteOffset + end - words * 8;
  const view = new BigUint64Array(bytes.buffer, start, words);
  let word = words;
  while (word > 0 && view[word - 1] === 0n) word--;
  end -= (words - word) * 8;
  while (end > from && bytes[end - 1] === 0) end--;
  return end;
}

/** A file of the store has damage that no crash can explain. Nothing was changed. */
export class CorruptLogError extends Error {
  override readonly name = "CorruptLogError";

  /** `what` describes the damage, as a sentence fragment. */
  constructor(
    /** The damaged or missing file. */
    readonly file: string,
    /** Where in the file the damage begins, in bytes. */
    readonly offset: number,
    what: string,
  ) {
    super(
      `File "${file}" is damaged at byte ${offset}: ${what}. Nothing was changed; ` +
        "delete the directory raft/, and the node takes the log from the others again. Never put an older copy of it back: the node could vote twice",
    );
  }
}

/** The directory belongs to another cluster or node. */
export class ForeignStoreError extends Error {
  override readonly name = "ForeignStoreError";
}

/** The directory was written by a newer version. */
export class NewerFormatError extends Error {
  override readonly name = "NewerFormatError";

  constructor(file: string, found: number) {
    super(
      `File "${file}" has format version ${found}, this program knows versions up to ` +
        `${FORMAT_VERSION}: start a newer pgraft`,
    );
  }
}

/** Another process, or another store in this process, uses the directory. */
export class StoreLockedError extends Error {
  override readonly name = "StoreLockedError";

  constructor(directory: string) {
    super(`Directory "${directory}" is in use by another process: stop that one, or choose another directory`);
  }
}

/** A write or sync failed: what the disk holds is unknown until the store is opened again. */
export class StorageFailedError extends Error {
  override readonly name = "StorageFailedError";

  constructor(directory: string, cause: unknown) {
    const reason = messageOf(cause);
    super(
      `Storage in "${directory}" failed, and nothing more is written: ${reason}. Check the disk, then restart`,
      { cause },
    );
  }
}

/** The requested snapshot was deleted or never existed. */
export class SnapshotGoneError extends Error {
  override readonly name = "SnapshotGoneError";

  constructor(index: number) {
    super(`Snapshot at index ${index} is not stored: use the newest`);
  }
}
