/**
 * The errors of the file log store. A full disk is not among them: any store reports that as `DiskFullError`.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { FORMAT_VERSION } from "./format.ts";

/** A file of the store has damage that no crash can explain. The store leaves it untouched for inspection. */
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
      `File "${file}" is corrupted at byte ${offset}: ${what}. Nothing was changed; delete the directory raft/ so ` +
        "that the node fetches the Raft log from the other nodes. Never restore an older copy of that directory: " +
        "the node could vote twice",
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

  constructor(file: string, version: number) {
    super(
      `File "${file}" has format version ${version}, but this binary supports versions up to ` +
        `${FORMAT_VERSION}. Upgrade pgraft`,
    );
  }
}

/** Another process, or another store in this process, uses the directory. */
export class StoreLockedError extends Error {
  override readonly name = "StoreLockedError";

  constructor(directory: string) {
    super(`Directory "${directory}" is in use by another process. Stop that process, or choose another directory`);
  }
}

/** A write or sync failed: what the disk holds is unknown until the store is opened again. */
export class StorageFailedError extends Error {
  override readonly name = "StorageFailedError";

  constructor(directory: string, cause: unknown) {
    const reason = messageOf(cause);
    super(
      `Raft storage in "${directory}" failed and no longer accepts writes: ${reason}. Check the disk, then restart`,
      { cause },
    );
  }
}

/** The requested snapshot was deleted or never existed. */
export class SnapshotGoneError extends Error {
  override readonly name = "SnapshotGoneError";

  constructor(index: number) {
    super(`Snapshot at index ${index} does not exist. Use the latest snapshot`);
  }
}
