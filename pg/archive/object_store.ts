/**
 * Where backups are kept. Keys consist of letters, digits and `._-`, in parts that `/` separates. An object has 65 MB
 * at most. Each call has a time limit, and rejects with a sentence for an operator.
 */
export interface ObjectStore {
  /** Stores an object unless its key is taken. Either way, the object under that key is then whole and durable. */
  create(
    key: string,
    bytes: Uint8Array<ArrayBuffer>,
  ): Promise<"created" | "exists">;
  /** Returns null only if the target says that there is no such object. */
  read(key: string): Promise<Uint8Array<ArrayBuffer> | null>;
  /** Returns the sorted names of the objects that are directly in a folder, such as `a/wal`. */
  list(folder: string): Promise<string[]>;
  /** Removes an object if it exists. */
  remove(key: string): Promise<void>;
}
