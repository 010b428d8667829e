/**
 * The `RaftLogStore` on files. It combines the log writer and the snapshot store, and closes them in order.
 *
 * @module
 */
import { endOf, invariant, present } from "../../base/mod.ts";
import type { Index } from "../core/mod.ts";
import type { RaftLogStore, SnapshotWriter } from "../ports.ts";
import { denoFileSystem, type FileSystem } from "./file_system.ts";
import { appendBatch, closeLog, compactSegments, resetLog } from "./log_writer.ts";
import { type OpenStore, openStore } from "./open.ts";
import type { StoreSettings } from "./scan.ts";
import { createSnapshotWriter, readStoredSnapshot, type SnapshotStore } from "./snapshot_store.ts";

const DEFAULT_SEGMENT_BYTES = 16 * 1024 * 1024;
const MIN_SEGMENT_BYTES = 8 * 1024;

/** Options for {@linkcode createFileLogStore}. */
export interface FileLogStoreOptions {
  /**
   * The size of a segment; a batch that is larger gets a larger one. The disk holds one segment more than the log
   * needs.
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
 * Creates a store that keeps a node's log, hard state and snapshots in a directory.
 *
 * Errors: `open` throws `CorruptLogError`, `ForeignStoreError`, `NewerFormatError` or `StoreLockedError`. Writes throw
 * `StorageFailedError`, after which the store accepts no more, or `DiskFullError`, after which it remains usable.
 * `readSnapshot` throws `SnapshotGoneError`.
 *
 * @param path The directory; it is created if it does not exist.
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
export function createFileLogStore(path: string, options: FileLogStoreOptions = {}): RaftLogStore {
  const segmentBytes = options.segmentBytes ?? DEFAULT_SEGMENT_BYTES;
  // Negated, so that NaN is rejected too.
  if (!(segmentBytes >= MIN_SEGMENT_BYTES)) {
    throw new RangeError(`Segment size of ${segmentBytes} bytes is below the minimum of ${MIN_SEGMENT_BYTES} bytes`);
  }
  const settings: StoreSettings = {
    directory: path,
    files: options.fileSystem ?? denoFileSystem(path),
    segmentBytes,
    warn: options.warn ?? (() => {}),
  };
  let open: OpenStore | null = null;
  const work = new PendingWork();
  const requireOpen = (): OpenStore => present(open, "open store");
  return {
    open: async (identity) => {
      invariant(open === null, "the store is open already");
      const { store, stored } = await openStore(settings, identity);
      open = store;
      return stored;
    },
    append: async (batch) => await work.track(appendBatch(requireOpen().log, batch)),
    compact: async (index, term) => {
      const { log, snapshots } = requireOpen();
      requireSnapshot(snapshots, index);
      await work.track(compactSegments(log, { index, term }));
    },
    reset: async (index, term) => {
      const { log, snapshots } = requireOpen();
      requireSnapshot(snapshots, index);
      await work.track(resetLog(log, { index, term }));
    },
    beginSnapshot: async (meta) => {
      // Registering the writer is part of the tracked work, so that a concurrent close finds it and aborts it.
      const creating = createSnapshotWriter(requireOpen().snapshots, meta).then((writer) => work.trackWriter(writer));
      return await work.track(creating);
    },
    readSnapshot: async (index, offset, maxBytes) =>
      await work.track(readStoredSnapshot(requireOpen().snapshots, index, offset, maxBytes)),
    close: async () => {
      if (open === null) return;
      const { log, lock } = open;
      // Refuse new operations first, then wait for the running ones. The lock must outlast the last write.
      open = null;
      try {
        await work.end();
        await closeLog(log);
      } finally {
        lock.release();
      }
    },
  };
}

/** Entries may be discarded only when a durable snapshot covers them. */
function requireSnapshot(snapshots: SnapshotStore, index: Index): void {
  const newest = snapshots.complete[0]?.meta.index ?? 0;
  invariant(index <= newest, `no snapshot reaches ${index}, only ${newest}`);
}

/**
 * The reads and writes in progress. The store closes only when all have ended: otherwise its sync markers could
 * overwrite a record, or a snapshot could be renamed into place under the directory's next owner.
 */
class PendingWork {
  readonly #running = new Set<Promise<unknown>>();
  /** The writers that are neither committed nor aborted. */
  readonly #writers = new Set<SnapshotWriter>();

  /** Makes {@linkcode end} wait for an operation, and passes its result through. */
  async track<T>(promise: Promise<T>): Promise<T> {
    this.#running.add(promise);
    try {
      return await promise;
    } finally {
      this.#running.delete(promise);
    }
  }

  /** Wraps a writer so that its operations are tracked, and {@linkcode end} aborts it if it is still unfinished. */
  trackWriter(writer: SnapshotWriter): SnapshotWriter {
    this.#writers.add(writer);
    const end = <T>(promise: Promise<T>): Promise<T> => this.track(promise).finally(() => this.#writers.delete(writer));
    return {
      write: (data) => this.track(writer.write(data)),
      commit: () => end(writer.commit()),
      abort: () => end(writer.abort()),
    };
  }

  /** Waits for the operations in flight, and aborts the remaining writers. */
  async end(): Promise<void> {
    // A writer may start another operation meanwhile, hence the loop. Errors go to the callers of the operations.
    while (this.#running.size > 0) await Promise.all(this.#running.values().map(endOf));
    const unfinished = [...this.#writers];
    this.#writers.clear();
    await Promise.all(unfinished.map((writer) => writer.abort()));
  }
}
