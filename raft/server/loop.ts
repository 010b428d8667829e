import type { Clock, Timer } from "../../base/mod.ts";
import { type Driver, runDriver, wakeAtMs } from "../driver/mod.ts";

/**
 * This many turns per `WINDOW_MS` run immediately, so that a single caller has no delay. Under load a turn waits
 * until all pending I/O is read; its inputs then share one write and one message per member.
 */
const QUIET_TURNS = 6;
const WINDOW_MS = 1;

/** Calls `runDriver` on request and at the driver's deadlines. */
export interface DriverLoop {
  /** Schedules a turn. */
  wake(): void;
  /** Ends the loop. */
  stop(): void;
}

/**
 * Creates the loop for a driver, which is created afterwards.
 *
 * @param clock The time source.
 * @param driver The driver, null before it exists.
 */
export function createDriverLoop(
  clock: Clock,
  driver: () => Driver | null,
): DriverLoop {
  const isQuiet = createTurnCounter(clock);
  let scheduled = false;
  let stopped = false;
  let timer: Timer | null = null;
  let timerAtMs = Infinity;
  let immediate: ReturnType<typeof setImmediate> | null = null;

  function turn(): void {
    scheduled = false;
    const node = driver();
    if (stopped || !node) return;
    runDriver(node);
    arm(wakeAtMs(node));
  }

  function arm(atMs: number): void {
    if (stopped || atMs >= timerAtMs || atMs === Infinity) return;
    timer?.cancel();
    timerAtMs = atMs;
    // Rounded up: a timer that is early would find nothing due.
    const delayMs = Math.max(0, Math.ceil(atMs - clock.nowMs()));
    timer = clock.after(delayMs, ring);
  }

  /** The deadline may have moved since the timer was set; under load it usually has. */
  function ring(): void {
    timer = null;
    timerAtMs = Infinity;
    const node = driver();
    if (stopped || !node) return;
    const atMs = wakeAtMs(node);
    if (atMs > clock.nowMs()) arm(atMs);
    else turn();
  }

  function wake(): void {
    if (scheduled || stopped) return;
    scheduled = true;
    if (isQuiet()) {
      queueMicrotask(turn);
      return;
    }
    // Not a timer: one of 0 ms takes a millisecond or two.
    immediate = setImmediate(() => {
      immediate = null;
      turn();
    });
  }

  return {
    wake,
    stop(): void {
      stopped = true;
      timer?.cancel();
      if (immediate) clearImmediate(immediate);
    },
  };
}

/** Returns a function that counts a turn and returns whether the turn may run immediately. */
function createTurnCounter(clock: Clock): () => boolean {
  let windowStartMs = -Infinity;
  let turnsInWindow = 0;
  return () => {
    const nowMs = clock.nowMs();
    if (nowMs - windowStartMs >= WINDOW_MS) {
      windowStartMs = nowMs;
      turnsInWindow = 0;
    }
    turnsInWindow += 1;
    return turnsInWindow <= QUIET_TURNS;
  };
}
