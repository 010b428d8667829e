/**
 * The interface that every kind of repository implements, its errors, and helpers for reading and writing objects.
 *
 * Callers must distinguish two kinds of failure. {@linkcode ArchiveDamage} is evidence about an object. Any other
 * error, such as {@linkcode RepositoryUnavailable}, says nothing about what the repository contains.
 *
 * @module
 */
import { decodeJson, encodeJson, present } from "../../../base/mod.ts";

/**
 * A store of immutable objects. Keys consist of letters, digits and `._-`, in parts separated by `/`. An object has at
 * most 65 MB. Each call has a timeout, and fails with a message for the operator.
 */
export interface ObjectStore {
  /** Stores an object unless its key exists. In both cases the object is complete and durable afterwards. */
  create(key: string, bytes: Bytes): Promise<"created" | "exists">;
  /** Returns null only if the repository says that there is no such object. */
  read(key: string): Promise<Bytes | null>;
  /** Returns the sorted names of the objects that are directly in a folder, such as `a/wal`. */
  list(folder: string): Promise<string[]>;
  /** Removes an object if it exists. */
  remove(key: string): Promise<void>;
}

/** Bytes that `fetch` and Web Crypto accept. */
export type Bytes = Uint8Array<ArrayBuffer>;

/** An object is missing, corrupt or forged. An unavailable or full repository is not damage. */
export class ArchiveDamage extends Error {
  override readonly name: string = "ArchiveDamage";
}

/** An object is intact, but was authenticated with a backup key that has since been rotated out. */
export class ReplacedKey extends ArchiveDamage {
  override readonly name = "ReplacedKey";
}

/** A transient failure, after which a retry may succeed. A permanent one, such as bad credentials, is a plain error. */
export class RepositoryUnavailable extends Error {
  override readonly name = "RepositoryUnavailable";
}

/** A rejection handler that turns {@linkcode ArchiveDamage} into null, and rethrows other errors. */
export function nullIfDamaged(error: unknown): null {
  if (error instanceof ArchiveDamage) return null;
  throw error;
}

/** A rejection handler that returns {@linkcode ArchiveDamage} as a value, and rethrows other errors. */
export function damageOf(error: unknown): ArchiveDamage {
  if (error instanceof ArchiveDamage) return error;
  throw error;
}

/** Reads an object that must exist. Throws {@linkcode ArchiveDamage} if it is missing. */
export async function readObject(store: ObjectStore, key: string): Promise<Bytes> {
  const bytes = await store.read(key);
  if (bytes !== null) return bytes;
  throw new ArchiveDamage(
    `The object ${key} is missing from the archive. ` +
      "Unless it has just expired, check what is deleting objects from the repository, and take a full backup",
  );
}

/** Reads a value stored by {@linkcode createJsonObject}. Its shape is not validated against `T`. */
export async function readJsonObject<T>(store: ObjectStore, key: string): Promise<T> {
  return decodeJson(await readObject(store, key));
}

/**
 * Reads the first intact copy of an object that is stored under one or more keys. If all are missing or damaged, it
 * throws the error of the first. Any other error is thrown at once.
 */
export async function readAnyCopy<T>(keys: readonly string[], read: (key: string) => Promise<T>): Promise<T> {
  let first: ArchiveDamage | null = null;
  for (const key of keys) {
    try {
      return await read(key);
    } catch (error) {
      if (!(error instanceof ArchiveDamage)) throw error;
      first ??= error;
    }
  }
  throw present(first, "a copy");
}

/** Stores a value, unless its key is taken. */
export function createJsonObject(store: ObjectStore, key: string, value: object): Promise<"created" | "exists"> {
  return store.create(key, encodeJson(value));
}
