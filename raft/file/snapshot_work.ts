import type { SnapshotWriter } from "../ports.ts";

/**
 * The snapshot reads and writes in progress. The store must hold its lock until all have ended: otherwise a snapshot
 * could be renamed into place under the directory's next owner.
 */
export interface SnapshotWork {
  readonly running: Set<Promise<unknown>>;
  readonly writers: Set<SnapshotWriter>;
}

/** Creates an empty tracker. */
export function createSnapshotWork(): SnapshotWork {
  return { running: new Set(), writers: new Set() };
}

/** Tracks a promise until it settles. */
export async function trackSnapshotWork<T>(
  { running }: SnapshotWork,
  promise: Promise<T>,
): Promise<T> {
  running.add(promise);
  try {
    return await promise;
  } finally {
    running.delete(promise);
  }
}

/** Tracks a writer until it is committed or aborted. */
export function trackWriter(
  work: SnapshotWork,
  writer: SnapshotWriter,
): SnapshotWriter {
  work.writers.add(writer);
  const end = async <T>(promise: Promise<T>): Promise<T> => {
    try {
      return await trackSnapshotWork(work, promise);
    } finally {
      work.writers.delete(writer);
    }
  };
  return {
    write: (data) => trackSnapshotWork(work, writer.write(data)),
    commit: () => end(writer.commit()),
    abort: () => end(writer.abort()),
  };
}

/** Waits for running I/O, then aborts the unfinished writers. */
export async function endSnapshotWork(work: SnapshotWork): Promise<void> {
  while (work.running.size > 0) await Promise.allSettled(work.running);
  const left = [...work.writers];
  work.writers.clear();
  // If a file cannot be deleted now, the next start deletes it.
  await Promise.allSettled(left.map((writer) => writer.abort()));
}
