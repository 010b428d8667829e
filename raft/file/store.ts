import { invariant, present } from "../../base/mod.ts";
import type { Index } from "../core/mod.ts";
import type { RaftLogStore } from "../ports.ts";
import { denoFileSystem } from "./deno_file_system.ts";
import type { FileSystem } from "./file_system.ts";
import {
  appendBatch,
  closeLog,
  compactSegments,
  resetLog,
} from "./log_writer.ts";
import { type OpenStore, openStore, type StoreSettings } from "./open_store.ts";
import {
  createSnapshotWriter,
  readStoredSnapshot,
  type SnapshotStore,
} from "./snapshot_store.ts";
import {
  createSnapshotWork,
  endSnapshotWork,
  trackSnapshotWork,
  trackWriter,
} from "./snapshot_work.ts";

const DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024;
const MIN_SEGMENT_BYTES = 8 * 1024;

/** Options for {@linkcode createFileLogStore}. */
export interface FileLogStoreOptions {
  /**
   * The size of a segment; a batch that is larger gets a larger one. The disk holds one segment more
   * than the log needs.
   *
   * @default {16777216}
   */
  readonly segmentBytes?: number;
  /**
   * Receives warnings: a truncated torn tail, a damaged snapshot, a failed preallocation.
   *
   * @default {none}
   */
  readonly warn?: (message: string) => void;
  /**
   * The directory's files.
   *
   * @default {the local directory at `path`}
   */
  readonly fileSystem?: FileSystem;
}

/**
 * Makes a store that keeps a node's log, hard state and snapshots in a directory.
 *
 * Errors: `open` throws `CorruptLogError`, `ForeignStoreError`, `NewerFormatError` or `StoreLockedError`. Writes
 * throw `StorageFailedError`, after which the store accepts no more, or `DiskFullError`, after which it remains
 * usable. `readSnapshot` throws `SnapshotGoneError`.
 *
 * @param path The directory; it is made when it does not exist.
 * @param options The segment size, the warning callback and the file system.
 * @returns The store, not yet open.
 *
 * @example Usage
 * ```ts
 * import { createFileLogStore } from "./store.ts";
 *
 * const path = await Deno.makeTempDir();
 * const store = createFileLogStore(path);
 * await store.open({ clusterId: "c", nodeId: 1, incarnation: 7 });
 * const data = new TextEncoder().encode("hello");
 * await store.append({
 *   hardState: { term: 1, votedFor: 1, commit: 0 },
 *   entries: [{ index: 1, term: 1, kind: "command", data }],
 * });
 * await store.close();
 * await Deno.remove(path, { recursive: true });
 * ```
 */
export function createFileLogStore(
  path: string,
  options: FileLogStoreOptions = {},
): RaftLogStore {
  const segmentBytes = options.segmentBytes ?? DEFAULT_SEGMENT_BYTES;
  if (!(segmentBytes >= MIN_SEGMENT_BYTES)) {
    throw new RangeError(
      `Segments of ${segmentBytes} bytes are too small: choose ${MIN_SEGMENT_BYTES} or more`,
    );
  }
  const settings: StoreSettings = {
    directory: path,
    files: options.fileSystem ?? denoFileSystem(path),
    segmentBytes,
    warn: options.warn ?? (() => {}),
  };
  let open: OpenStore | null = null;
  const work = createSnapshotWork();
  const opened = (): OpenStore => present(open, "open store");
  return {
    open: async (identity) => {
      invariant(open === null, "the store is open already");
      const { store, stored } = await openStore(settings, identity);
      open = store;
      return stored;
    },
    append: async (batch) => await appendBatch(opened().log, batch),
    compact: async (index, term) => {
      const { log, snapshots } = opened();
      requireSnapshot(snapshots, index);
      await compactSegments(log, { index, term });
    },
    reset: async (index, term) => {
      const { log, snapshots } = opened();
      requireSnapshot(snapshots, index);
      await resetLog(log, { index, term });
    },
    beginSnapshot: async (meta) => {
      const begun = createSnapshotWriter(opened().snapshots, meta)
        .then((writer) => trackWriter(work, writer));
      return await trackSnapshotWork(work, begun);
    },
    readSnapshot: async (index, offset, maxBytes) =>
      await trackSnapshotWork(
        work,
        readStoredSnapshot(opened().snapshots, index, offset, maxBytes),
      ),
    close: async () => {
      if (open === null) return;
      const { log, lock } = open;
      open = null;
      try {
        await endSnapshotWork(work);
        await closeLog(log);
      } finally {
        lock.release();
      }
    },
  };
}

/** Entries may be discarded only when a durable snapshot covers them. */
function requireSnapshot(snapshots: SnapshotStore, index: Index): void {
  const newest = snapshots.kept[0]?.meta.index ?? 0;
  invariant(index <= newest, `no snapshot reaches ${index}, only ${newest}`);
}
