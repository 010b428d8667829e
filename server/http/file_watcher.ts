import { type Clock, messageOf, type Timer } from "../../base/mod.ts";

/** The interval between two polls of the files. */
const FILE_POLL_INTERVAL_MS = 5000;

/** The options of {@linkcode watchFiles}. */
export interface FileWatcherOptions<T> {
  readonly clock: Clock;
  /** The value in use at the start. */
  readonly initial: T;
  /** Reads the files, and checks them. */
  readonly read: () => Promise<T>;
  readonly isSame: (a: T, b: T) => boolean;
  /** Puts a new value into use. */
  readonly take: (value: T) => void;
  /** Called once for each distinct failure. The current value stays in use. */
  readonly failed: (why: string) => void;
}

/** Polls files for changes. */
export interface FileWatcher {
  /** Polls now, without waiting for the timer. */
  poll(): Promise<void>;
  stop(): Promise<void>;
}

interface FileWatcherState<T> {
  readonly options: FileWatcherOptions<T>;
  current: T;
  /** A changed value from the last poll. It is applied when it is read a second time. */
  seen: T | null;
  /** The last failure. It is reported when it occurs a second time. */
  failure: { readonly why: string; isTold: boolean } | null;
  timer: Timer | null;
  polling: Promise<void>;
  isStopped: boolean;
}

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 *
 * @param options The reader and the callbacks.
 */
export function watchFiles<T>(options: FileWatcherOptions<T>): FileWatcher {
  const state: FileWatcherState<T> = {
    options,
    current: options.initial,
    seen: null,
    failure: null,
    timer: null,
    polling: Promise.resolve(),
    isStopped: false,
  };
  const poll = (): Promise<void> => {
    state.polling = state.polling.then(() => pollOnce(state));
    return state.polling;
  };
  const wait = (): void => {
    if (state.isStopped) return;
    state.timer = options.clock.after(
      FILE_POLL_INTERVAL_MS,
      () => void poll().then(wait),
    );
  };
  wait();
  return {
    poll,
    stop: () => {
      state.isStopped = true;
      state.timer?.cancel();
      return state.polling;
    },
  };
}

async function pollOnce<T>(state: FileWatcherState<T>): Promise<void> {
  const { read, isSame, take } = state.options;
  let found: T;
  try {
    found = await read();
  } catch (error) {
    state.seen = null;
    return noteFailure(state, messageOf(error));
  }
  state.failure = null;
  if (state.isStopped || isSame(found, state.current)) {
    state.seen = null;
    return;
  }
  if (state.seen === null || !isSame(found, state.seen)) {
    state.seen = found;
    return;
  }
  state.seen = null;
  state.current = found;
  take(found);
}

function noteFailure<T>(state: FileWatcherState<T>, why: string): void {
  if (state.failure?.why !== why) {
    state.failure = { why, isTold: false };
    return;
  }
  if (state.failure.isTold) return;
  state.failure.isTold = true;
  state.options.failed(why);
}
