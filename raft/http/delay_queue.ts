import type { Clock, Timer } from "../../base/mod.ts";

/** A FIFO queue of delayed deliveries. */
export interface DelayLine {
  readonly limits: DelayLineLimits;
  readonly clock: Clock;
  readonly held: Held[];
  heldBytes: number;
  /** Fires when the first item is due; null while the queue is empty. */
  timer: Timer | null;
}

/** The capacity of a {@linkcode DelayLine}. */
export interface DelayLineLimits {
  readonly maxBytes: number;
  readonly maxCount: number;
}

interface Held {
  readonly dueMs: number;
  readonly weightBytes: number;
  readonly go: () => void;
}

/**
 * Creates an empty delay queue.
 *
 * @param limits The capacity.
 * @param clock The time source.
 * @returns The queue.
 */
export function createDelayLine(
  limits: DelayLineLimits,
  clock: Clock,
): DelayLine {
  return { limits, clock, held: [], heldBytes: 0, timer: null };
}

/**
 * Delays an item, or drops it if the queue is full.
 *
 * @param line The queue.
 * @param delayMs The minimum delay. An item never overtakes an earlier one.
 * @param weightBytes The item's size.
 * @param go Delivers the item.
 */
export function holdUp(
  line: DelayLine,
  delayMs: number,
  weightBytes: number,
  go: () => void,
): void {
  const { maxBytes, maxCount } = line.limits;
  if (line.held.length >= maxCount) return;
  if (line.heldBytes + weightBytes > maxBytes) return;
  const dueMs = line.clock.nowMs() + delayMs;
  line.held.push({ dueMs, weightBytes, go });
  line.heldBytes += weightBytes;
  schedule(line);
}

/**
 * Delivers all items now, in order.
 *
 * @param line The queue.
 */
export function releaseHeld(line: DelayLine): void {
  letGoUntil(line, Infinity);
}

/**
 * Drops all items.
 *
 * @param line The queue.
 */
export function loseHeld(line: DelayLine): void {
  line.timer?.cancel();
  line.timer = null;
  line.held.length = 0;
  line.heldBytes = 0;
}

function schedule(line: DelayLine): void {
  const first = line.held[0];
  if (first === undefined || line.timer !== null) return;
  const waitMs = Math.max(0, first.dueMs - line.clock.nowMs());
  line.timer = line.clock.after(waitMs, () => {
    line.timer = null;
    letGoUntil(line, line.clock.nowMs());
  });
}

function letGoUntil(line: DelayLine, nowMs: number): void {
  let first = line.held[0];
  while (first !== undefined && first.dueMs <= nowMs) {
    line.held.shift();
    line.heldBytes -= first.weightBytes;
    first.go();
    first = line.held[0];
  }
  if (first === undefined) loseHeld(line);
  else schedule(line);
}
