// The backoff between attempts to reconnect to a peer. It grows from 10 ms to a cap, which it has reached by the eighth
// failure. Jitter takes off up to half. A refused connection suggests a restart, so its cap is lower at first.

import { assert } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { DEFAULT_LIMITS } from "./limits.ts";
import { retryDelayMs } from "./receiver.ts";

/** Asserts the bounds of the delay, for each number of consecutive failures in a range. */
function assertDelays(
  { isRefused, from, to }: { isRefused: boolean; from: number; to: number },
  { minMs, maxMs }: { minMs: number; maxMs: number },
): void {
  const random = seededRandom(1);
  for (let failures = from; failures <= to; failures++) {
    const delayMs = retryDelayMs(failures, isRefused, DEFAULT_LIMITS, random);
    assert(minMs <= delayMs && delayMs <= maxMs, `${delayMs} ms after ${failures} failures`);
  }
}

Deno.test("retryDelayMs() backs off to 500 ms", () => {
  assertDelays({ isRefused: false, from: 1, to: 7 }, { minMs: 5, maxMs: 500 });
  assertDelays({ isRefused: false, from: 8, to: 2000 }, { minMs: 250, maxMs: 500 });
});

Deno.test("retryDelayMs() backs off to only 100 ms for the first 64 refused connections", () => {
  assertDelays({ isRefused: true, from: 1, to: 7 }, { minMs: 5, maxMs: 100 });
  assertDelays({ isRefused: true, from: 8, to: 64 }, { minMs: 50, maxMs: 100 });
});

Deno.test("retryDelayMs() backs off to 500 ms after more than 64 refused connections", () => {
  assertDelays({ isRefused: true, from: 65, to: 2000 }, { minMs: 250, maxMs: 500 });
});
