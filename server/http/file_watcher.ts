import { type Clock, messageOf, type Timer } from "../../base/mod.ts";

/** The interval between two polls of the files. */
export const LOOK_INTERVAL_MS = 5000;

/** The options of {@linkcode keepFresh}. */
export interface RenewalOptions<T> {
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
export interface Renewal {
  /** Polls now, without waiting for the timer. */
  look(): Promise<void>;
  stop(): Promise<void>;
}

interface State<T> {
  readonly options: RenewalOptions<T>;
  current: T;
  /** A changed value from the last poll. It is applied when it is read a second time. */
  seen: T | null;
  /** The last failure. It is reported when it occurs a second time. */
  failure: { readonly why: string; isTold: boolean } | null;
  timer: Timer | null;
  looking: Promise<void>;
  isStopped: boolean;
}

/**
 * Polls files every few seconds and applies changes. Files are not replaced atomically, so a new value or a failure
 * counts only when two polls in a row see it.
 *
 * @param options The reader and the callbacks.
 */
export function keepFresh<T>(options: RenewalOptions<T>): Renewal {
  const state: State<T> = {
    options,
    current: options.initial,
    seen: null,
    failure: null,
    timer: null,
    looking: Promise.resolve(),
    isStopped: false,
  };
  const look = (): Promise<void> => {
    state.looking = state.looking.then(() => lookOnce(state));
    return state.looking;
  };
  const wait = (): void => {
    if (state.isStopped) return;
    state.timer = options.clock.after(
      LOOK_INTERVAL_MS,
      () => void look().then(wait),
    );
  };
  wait();
  return {
    look,
    stop: () => {
      state.isStopped = true;
      state.timer?.cancel();
      return state.looking;
    },
  };
}

async function lookOnce<T>(state: State<T>): Promise<void> {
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

function noteFailure<T>(state: State<T>, why: string): void {
  if (state.failure?.why !== why) {
    state.failure = { why, isTold: false };
    return;
  }
  if (state.failure.isTold) return;
  state.failure.isTold = true;
  state.options.failed(why);
}
