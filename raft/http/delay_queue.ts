import type { Clock, Timer } from "../../base/mod.ts";

/** A FIFO queue of delayed deliveries. */
export interface DelayQueue {
  readonly limits: DelayQueueLimits;
  readonly clock: Clock;
  readonly held: DelayedItem[];
  heldBytes: number;
  /** Fires when the first item is due; null while the queue is empty. */
  timer: Timer | null;
}

/** The capacity of a {@linkcode DelayQueue}. */
export interface DelayQueueLimits {
  readonly maxBytes: number;
  readonly maxCount: number;
}

interface DelayedItem {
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
export function createDelayQueue(
  limits: DelayQueueLimits,
  clock: Clock,
): DelayQueue {
  return { limits, clock, held: [], heldBytes: 0, timer: null };
}

/**
 * Delays an item, or drops it if the queue is full.
 *
 * @param queue The queue.
 * @param delayMs The minimum delay. An item never overtakes an earlier one.
 * @param weightBytes The item's size.
 * @param go Delivers the item.
 */
export function delay(
  queue: DelayQueue,
  delayMs: number,
  weightBytes: number,
  go: () => void,
): void {
  const { maxBytes, maxCount } = queue.limits;
  if (queue.held.length >= maxCount) return;
  if (queue.heldBytes + weightBytes > maxBytes) return;
  const dueMs = queue.clock.nowMs() + delayMs;
  queue.held.push({ dueMs, weightBytes, go });
  queue.heldBytes += weightBytes;
  schedule(queue);
}

/**
 * Delivers all items now, in order.
 *
 * @param queue The queue.
 */
export function flushDelayed(queue: DelayQueue): void {
  deliverUntil(queue, Infinity);
}

/**
 * Drops all items.
 *
 * @param queue The queue.
 */
export function dropDelayed(queue: DelayQueue): void {
  queue.timer?.cancel();
  queue.timer = null;
  queue.held.length = 0;
  queue.heldBytes = 0;
}

function schedule(queue: DelayQueue): void {
  const first = queue.held[0];
  if (first === undefined || queue.timer !== null) return;
  const waitMs = Math.max(0, first.dueMs - queue.clock.nowMs());
  queue.timer = queue.clock.after(waitMs, () => {
    queue.timer = null;
    deliverUntil(queue, queue.clock.nowMs());
  });
}

function deliverUntil(queue: DelayQueue, nowMs: number): void {
  let first = queue.held[0];
  while (first !== undefined && first.dueMs <= nowMs) {
    queue.held.shift();
    queue.heldBytes -= first.weightBytes;
    first.go();
    first = queue.held[0];
  }
  if (first === undefined) dropDelayed(queue);
  else schedule(queue);
}
