/**
 * Adapts a promise-based `RaftLogStore` to the callbacks that the driver uses, and waits out a full disk.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { DiskFullError } from "../errors.ts";
import type { RaftLogStore, SnapshotWriter } from "../ports.ts";
import type { DiskCallback, DiskSnapshotWriter, DriverDisk } from "./driver_ports.ts";

/** The delay before a write is retried on a full disk. */
const DISK_FULL_RETRY_MS = 200;

/**
 * The pause between two pieces of a snapshot. All members take snapshots at about the same time, and encoding a piece
 * takes most of a millisecond of CPU. Without a pause, proposals would wait for all pieces.
 */
const SNAPSHOT_PIECE_PAUSE_MS = 3;

/** What the adapter needs from its node. */
interface AdapterContext {
  /** Runs a callback unless the node has stopped, and stops the node if it throws. */
  readonly guard: (run: () => void) => void;
  /** Returns early when the node stops. */
  readonly sleep: (ms: number) => Promise<void>;
  readonly isStopped: () => boolean;
  /** Called with true when a write first finds the disk full, and with false once that write has succeeded. */
  readonly onDiskFull: (isFull: boolean) => void;
}

/** Returns the driver's view of a store. Every rejection is passed to the operation's callback. */
export function adaptStore(store: RaftLogStore, context: AdapterContext): DriverDisk {
  /** Calls `done` with the value or the error. */
  function withResult<T>(promise: Promise<T>, done: (result: T | Error) => void): void {
    promise.catch(toError).then((result) => context.guard(() => done(result)));
  }

  /** Calls `done` with null on success, or with the error. */
  function withStatus(promise: Promise<void>, done: DiskCallback): void {
    withResult(promise, (result) => done(result ?? null));
  }

  function adaptWriter(writer: SnapshotWriter): DiskSnapshotWriter {
    return {
      write: (data, done) => withStatus(writer.write(data).then(() => context.sleep(SNAPSHOT_PIECE_PAUSE_MS)), done),
      commit: (done) => withResult(writer.commit(), done),
      // An uncommitted snapshot is never used, so a failure to delete it only wastes space.
      abort: () => withStatus(writer.abort(), () => {}),
    };
  }

  return {
    append: (batch, done) => withStatus(retryWhileFull(() => store.append(batch), context), done),
    compact: (index, term, done) => withStatus(store.compact(index, term), done),
    reset: (index, term, done) => withStatus(retryWhileFull(() => store.reset(index, term), context), done),
    beginSnapshot: (meta, done) => withResult(store.beginSnapshot(meta).then(adaptWriter), done),
    readSnapshot: (index, offset, maxBytes, done) => withResult(store.readSnapshot(index, offset, maxBytes), done),
  };
}

function toError(thrown: unknown): Error {
  return thrown instanceof Error ? thrown : new Error(messageOf(thrown));
}

/**
 * Retries a write until the disk has space. That is safe, because a `DiskFullError` leaves the store unchanged. The
 * core sees a stalled disk meanwhile, so a leader steps down.
 */
async function retryWhileFull(write: () => Promise<void>, context: AdapterContext): Promise<void> {
  let wasFull = false;
  while (true) {
    try {
      await write();
      if (wasFull) context.onDiskFull(false);
      return;
    } catch (error) {
      if (!(error instanceof DiskFullError) || context.isStopped()) throw error;
    }
    if (!wasFull) context.onDiskFull(true);
    wasFull = true;
    await context.sleep(DISK_FULL_RETRY_MS);
  }
}
