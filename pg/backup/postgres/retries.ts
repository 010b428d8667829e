import { backoffMs, type Clock, pause } from "../../../base/mod.ts";
import { type ObjectStore, RepositoryUnavailable } from "../archive/mod.ts";
import { CLOCK } from "../../instance/mod.ts";
import type { BackupProgress } from "./manifest.ts";

/** How long each call waits for a target that is away. */
const MAX_WAIT_MINUTES = 15;
const RETRY_DELAY = { firstMs: 500, maxMs: 5000 };

/** For long work, which would rather wait for its target than begin again. */
export interface RetryOptions {
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** Repeats each call of a store while the target is away. A repeated `create` has the same bytes. */
export function withRetries(
  store: ObjectStore,
  { signal, onProgress }: RetryOptions,
  clock: Clock = CLOCK,
): ObjectStore {
  const repeat = async <T>(call: () => Promise<T>): Promise<T> => {
    let endMs: number | null = null;
    for (let failures = 1;; failures++) {
      signal.throwIfAborted();
      try {
        return await call();
      } catch (error) {
        if (!(error instanceof RepositoryUnavailable)) throw error;
        endMs ??= clock.nowMs() + MAX_WAIT_MINUTES * 60_000;
        if (clock.nowMs() >= endMs) {
          throw new RepositoryUnavailable(`The target has been away for ${MAX_WAIT_MINUTES} minutes. ${error.message}`);
        }
        onProgress(`Waiting up to ${MAX_WAIT_MINUTES} minutes for the target. ${error.message}`);
        await pause(clock, backoffMs(failures, RETRY_DELAY), signal);
      }
    }
  };
  return {
    create: (key, bytes) => repeat(() => store.create(key, bytes)),
    read: (key) => repeat(() => store.read(key)),
    list: (folder) => repeat(() => store.list(folder)),
    remove: (key) => repeat(() => store.remove(key)),
  };
}
