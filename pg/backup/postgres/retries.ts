/**
 * Retries for long operations. A backup or restore may run for hours, so it waits out a temporary outage of the
 * repository instead of starting over.
 *
 * @module
 */
import { backoffMs, type Clock, pause } from "../../../base/mod.ts";
import { CLOCK } from "../../instance/mod.ts";
import { type ObjectStore, RepositoryUnavailable } from "../archive/mod.ts";
import type { BackupProgress } from "./progress.ts";

/** How long each call waits for a repository that is unavailable. */
const MAX_WAIT_MINUTES = 15;
const RETRY_DELAY = { firstMs: 500, maxMs: 5000 };

/** How a waiting operation is cancelled, and where it reports the wait. */
export interface RetryOptions {
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** Wraps a store so that each call is retried on {@linkcode RepositoryUnavailable}. All calls are idempotent. */
export function withRetries(
  store: ObjectStore,
  { signal, onProgress }: RetryOptions,
  clock: Clock = CLOCK,
): ObjectStore {
  const retry = async <T>(call: () => Promise<T>): Promise<T> => {
    let deadlineMs: number | null = null;
    for (let failures = 1;; failures++) {
      signal.throwIfAborted();
      try {
        return await call();
      } catch (error) {
        if (!(error instanceof RepositoryUnavailable)) throw error;
        // The wait counts from the first failure, however long that attempt took.
        deadlineMs ??= clock.nowMs() + MAX_WAIT_MINUTES * 60_000;
        if (clock.nowMs() >= deadlineMs) {
          throw new RepositoryUnavailable(
            `The backup repository has been unavailable for ${MAX_WAIT_MINUTES} minutes. ${error.message}`,
          );
        }
        onProgress(`Waiting up to ${MAX_WAIT_MINUTES} minutes for the backup repository. ${error.message}`);
        await pause(clock, backoffMs(failures, RETRY_DELAY), signal);
      }
    }
  };
  return {
    create: (key, bytes) => retry(() => store.create(key, bytes)),
    read: (key) => retry(() => store.read(key)),
    list: (folder) => retry(() => store.list(folder)),
    remove: (key) => retry(() => store.remove(key)),
  };
}
