import { isDeepStrictEqual } from "node:util";
import { delayToNextTick, messageOf, systemClock, type Timer } from "../../../base/mod.ts";

/** The interval between two polls of the files. */
const FILE_POLL_INTERVAL_MS = 5000;

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 */
export class FileWatcher<T> {
  #current: T;
  readonly #listeners = new Set<() => void>();
  /** What the last poll saw, and how many polls in a row saw it. */
  #seen: { value: T } | { why: string } | null = null;
  #times = 0;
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

  /** Returns a function that unsubscribes. */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  poll(): Promise<void> {
    return this.#polling = this.#polling.then(async () => {
      const seen = await this.read().then((value) => ({ value }), (error) => ({ why: messageOf(error) }));
      this.#times = isDeepStrictEqual(seen, this.#seen) ? this.#times + 1 : 1;
      this.#seen = seen;
      if (this.#times !== 2 || this.#isStopped) return;
      if ("why" in seen) return this.onFailure(seen.why);
      if (isDeepStrictEqual(seen.value, this.#current)) return;
      this.#current = seen.value;
      for (const listener of this.#listeners) listener();
    });
  }

  stop(): Promise<void> {
    this.#isStopped = true;
    this.#timer?.cancel();
    return this.#polling;
  }
}
