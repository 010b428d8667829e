import { messageOf } from "../../base/mod.ts";
import type { DiskSnapshotWriter, DriverDisk } from "../driver/mod.ts";
import type { RaftLogStore, SnapshotWriter } from "../ports.ts";

/** The delay before a write is retried on a full disk. */
const DISK_FULL_RETRY_MS = 200;

/**
 * The pause between two pieces of a snapshot. All members take snapshots at about the same time, and encoding a piece
 * takes most of a millisecond of CPU. Without a pause, puts would wait for all pieces.
 */
const SNAPSHOT_PIECE_PAUSE_MS = 3;

/** Options for {@linkcode createDriverDisk}. */
export interface DiskOptions {
  /** Whether an error means a full disk. The store is unchanged then, so the write can be retried. */
  readonly isFull: (error: unknown) => boolean;
  /** Waits; ends early when the node stops. */
  readonly pause: (ms: number) => Promise<void>;
  /** Whether the node has stopped. No callback runs after that. */
  readonly isStopped: () => boolean;
  /** Called once when the disk becomes full, and once when it has space again. */
  readonly fullness: (full: boolean) => void;
  /** Called when a callback throws, which is fatal. */
  readonly fail: (error: Error) => void;
}

/** Adapts a promise-based store to the driver's callbacks. */
export function createDriverDisk(
  store: RaftLogStore,
  options: DiskOptions,
): DriverDisk {
  const answer = <T>(
    promise: Promise<T>,
    done: (result: T | Error) => void,
  ): void => {
    promise.then(
      (value) => deliver(options, () => done(value)),
      (error) => deliver(options, () => done(asError(error))),
    );
  };
  const finish = (
    promise: Promise<void>,
    done: (error: Error | null) => void,
  ): void => answer(promise, (result) => done(result ?? null));
  return {
    append: (batch, done) =>
      finish(retryWhileDiskFull(options, () => store.append(batch)), done),
    compact: (index, term, done) => finish(store.compact(index, term), done),
    reset: (index, term, done) =>
      finish(retryWhileDiskFull(options, () => store.reset(index, term)), done),
    beginSnapshot: (meta, done) =>
      answer(
        store.beginSnapshot(meta).then((writer) => writerOf(writer, finish)),
        done,
      ),
    readSnapshot: (index, offset, maxBytes, done) =>
      answer(store.readSnapshot(index, offset, maxBytes), done),
  };

  function writerOf(
    writer: SnapshotWriter,
    finishWrite: typeof finish,
  ): DiskSnapshotWriter {
    return {
      write: (data, done) =>
        finishWrite(
          writer.write(data).then(() => options.pause(SNAPSHOT_PIECE_PAUSE_MS)),
          done,
        ),
      commit: (done) => answer(writer.commit(), done),
      abort: () => finishWrite(writer.abort(), () => {}),
    };
  }
}

/** Retries a write until the disk has space. A full disk is not fatal; a leader steps down meanwhile. */
async function retryWhileDiskFull(
  options: DiskOptions,
  write: () => Promise<void>,
): Promise<void> {
  let full = false;
  while (true) {
    try {
      await write();
      if (full) options.fullness(false);
      return;
    } catch (error) {
      if (!options.isFull(error) || options.isStopped()) throw error;
    }
    if (!full) options.fullness(true);
    full = true;
    await options.pause(DISK_FULL_RETRY_MS);
  }
}

function deliver(options: DiskOptions, run: () => void): void {
  if (options.isStopped()) return;
  try {
    run();
  } catch (error) {
    options.fail(asError(error));
  }
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(messageOf(error));
}
