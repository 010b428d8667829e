// The backoff between attempts to reconnect to a peer. It doubles from 10 ms to a cap, which it has reached by the
// eighth failure. Jitter takes off up to half. A refused connection suggests a restart, so its cap is lower at first.

import { assert } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { DEFAULT_LIMITS } from "./limits.ts";
import { retryDelayMs } from "./receiver.ts";

const FIRST_MS = 10;
/** An arbitrary number of failures, at which uncapped doubling would have overflowed. */
const VERY_MANY = 2000;

/** Calls `retryDelayMs()` for each number of consecutive failures in a range. */
function delaysAfter({ isRefused, from, to }: { isRefused: boolean; from: number; to: number }): number[] {
  const random = seededRandom(1);
  return Array.from({ length: to - from + 1 }, (_, at) => retryDelayMs(from + at, isRefused, DEFAULT_LIMITS, random));
}

function assertAllWithin(delaysMs: readonly number[], { minMs, maxMs }: { minMs: number; maxMs: number }): void {
  for (const delayMs of delaysMs) assert(minMs <= delayMs && delayMs <= maxMs, `${delayMs} ms`);
}

Deno.test("retryDelayMs() backs off to 500 ms", () => {
  const growing = delaysAfter({ isRefused: false, from: 1, to: 7 });
  const capped = delaysAfter({ isRefused: false, from: 8, to: VERY_MANY });

  assertAllWithin(growing, { minMs: FIRST_MS / 2, maxMs: 500 });
  assertAllWithin(capped, { minMs: 500 / 2, maxMs: 500 });
});

Deno.test("retryDelayMs() backs off to only 100 ms for the first 64 refused connections", () => {
  const growing = delaysAfter({ isRefused: true, from: 1, to: 7 });
  const capped = delaysAfter({ isRefused: true, from: 8, to: 64 });

  assertAllWithin(growing, { minMs: FIRST_MS / 2, maxMs: 100 });
  assertAllWithin(capped, { minMs: 100 / 2, maxMs: 100 });
});

Deno.test("retryDelayMs() backs off to 500 ms after more than 64 refused connections", () => {
  const capped = delaysAfter({ isRefused: true, from: 65, to: VERY_MANY });

  assertAllWithin(capped, { minMs: 500 / 2, maxMs: 500 });
});
