/**
 * Keeps a value that is read from files up to date, so that certificates and tokens can be replaced without a restart.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { delayToNextTick, messageOf, type Result, systemClock, type Timer } from "../../../base/mod.ts";

/** The interval between two polls of the files. */
const FILE_POLL_INTERVAL_MS = 5000;
/** How many consecutive polls must agree before their result counts. */
const STABLE_POLLS = 2;

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 */
export class FileWatcher<T> {
  #current: T;
  readonly #listeners = new Set<() => void>();
  #lastResult: Result<T> | null = null;
  /** How many consecutive polls have had that result. */
  #repeatCount = 0;
  /** The last poll that was queued. Chaining on it keeps polls from overlapping. */
  #polling = Promise.resolve();
  #timer: Timer | null = null;
  #isStopped = false;

  /** `onFailure` is called once for each distinct failure. */
  constructor(initial: T, private readonly read: () => Promise<T>, private readonly onFailure: (why: string) => void) {
    this.#current = initial;
  }

  /** The value in use. It stays when the files are unusable. */
  current(): T {
    return this.#current;
  }

  /** Polls at multiples of the interval, so that all watchers share one wake-up. */
  start(): void {
    if (this.#isStopped) return;
    const clock = systemClock();
    this.#timer = clock.after(
      delayToNextTick(clock.nowMs(), FILE_POLL_INTERVAL_MS),
      () => this.poll().then(() => this.start()),
    );
  }

  /** Calls `listener` after each change. It must not throw, or polling ends. Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Reads the files once, after any poll that is in progress. */
  poll(): Promise<void> {
    this.#polling = this.#polling.then(async () => this.#observe(await this.#tryRead()));
    return this.#polling;
  }

  /** Stops polling permanently. Resolves when the poll in progress has ended; its result is discarded. */
  stop(): Promise<void> {
    this.#isStopped = true;
    this.#timer?.cancel();
    return this.#polling;
  }

  async #tryRead(): Promise<Result<T>> {
    try {
      return { ok: true, value: await this.read() };
    } catch (error) {
      return { ok: false, reason: messageOf(error) };
    }
  }

  #observe(result: Result<T>): void {
    this.#repeatCount = isDeepStrictEqual(result, this.#lastResult) ? this.#repeatCount + 1 : 1;
    this.#lastResult = result;
    // Act only once, at the poll that makes the result stable.
    if (this.#repeatCount !== STABLE_POLLS || this.#isStopped) return;

    if (!result.ok) return this.onFailure(result.reason);
    if (isDeepStrictEqual(result.value, this.#current)) return;
    this.#current = result.value;
    for (const listener of this.#listeners) listener();
  }
}
