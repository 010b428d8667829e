import { assert, assertEquals, assertRejects } from "@std/assert";
import { getEventListeners } from "node:events";
import { manualClock } from "../tests/kits/raft/http/clock_kit.ts";
import { systemClock } from "./clock.ts";
import { pause, pollUntil, waitForChange, withDeadline, withTimeout } from "./wait.ts";

const LONG_MS = 60_000;
const SHORT_MS = 1;
/** A timeout that no test reaches. */
const LONG_TIMEOUT = { clock: systemClock(), timeoutMs: LONG_MS };
const SHORT_TIMEOUT = { clock: systemClock(), timeoutMs: SHORT_MS };

function countListeners(signal: AbortSignal): number {
  return getEventListeners(signal, "abort").length;
}

/** A number that notifies its listeners of each change. */
class Observable {
  value = 0;
  readonly listeners = new Set<() => void>();

  readonly onChange = (listener: () => void): () => void => {
    this.listeners.add(listener);
    return () => this.listeners.delete(listener);
  };

  set(value: number): void {
    this.value = value;
    for (const listener of this.listeners) listener();
  }
}

/** Waits until the signal aborts, and returns the name of the reason. */
async function waitForAbortReason(signal: AbortSignal): Promise<string> {
  await pause(systemClock(), LONG_MS, signal);
  return signal.reason.name;
}

Deno.test("pause() leaves no listener on a long-lived signal", async () => {
  const { signal } = new AbortController();

  for (let i = 0; i < 3; i++) await pause(systemClock(), SHORT_MS, signal);

  assertEquals(countListeners(signal), 0);
});

Deno.test("pause() ends without leaving a listener or timer when its signal is aborted", async () => {
  const clock = manualClock();
  const controller = new AbortController();
  const pausing = pause(clock, LONG_MS, controller.signal);
  assertEquals(countListeners(controller.signal), 1);

  controller.abort();
  await pausing;

  assertEquals(countListeners(controller.signal), 0);
  assertEquals(clock.timers(), 0);
});

Deno.test("pause() resolves immediately if its signal is already aborted", async () => {
  // This clock stands still, so any wait would hang.
  await pause(manualClock(), LONG_MS, AbortSignal.abort());
});

Deno.test("withTimeout() returns the value of a promise that resolves in time", async () => {
  assertEquals(await withTimeout(Promise.resolve(1), LONG_TIMEOUT), { value: 1 });
});

Deno.test("withTimeout() throws the error of a promise that rejects in time", async () => {
  await assertRejects(() => withTimeout(Promise.reject(new Error("Broken")), LONG_TIMEOUT), Error, "Broken");
});

Deno.test("withTimeout() leaves no timer once the promise has settled", async () => {
  const clock = manualClock();

  await withTimeout(Promise.resolve(1), { clock, timeoutMs: LONG_MS });
  await assertRejects(() => withTimeout(Promise.reject(new Error("Broken")), { clock, timeoutMs: LONG_MS }));

  assertEquals(clock.timers(), 0);
});

Deno.test("withTimeout() returns null on a timeout, even if the promise rejects later", async () => {
  const late = Promise.withResolvers<void>();

  const result = await withTimeout(late.promise, SHORT_TIMEOUT);
  late.reject(new Error("If this rejection were unhandled, it would fail the test run"));

  assertEquals(result, null);
});

Deno.test("waitForChange() sees a condition that holds for one change only", async () => {
  const observable = new Observable();
  const waiting = waitForChange(observable.onChange, () => observable.value === 1, LONG_TIMEOUT);

  observable.set(1);
  observable.set(2);

  assert(await waiting);
});

Deno.test("waitForChange() returns false on a timeout", async () => {
  const observable = new Observable();

  assert(!await waitForChange(observable.onChange, () => false, SHORT_TIMEOUT));
});

Deno.test("waitForChange() unsubscribes, whether it succeeds or times out", async () => {
  const observable = new Observable();
  const succeeding = waitForChange(observable.onChange, () => observable.value === 1, LONG_TIMEOUT);
  const timingOut = waitForChange(observable.onChange, () => false, SHORT_TIMEOUT);

  observable.set(1);
  await Promise.all([succeeding, timingOut]);

  assertEquals(observable.listeners.size, 0);
});

Deno.test("pollUntil() returns the first value that is not null, even a falsy one", async () => {
  const values = [null, null, 0];

  const result = await pollUntil(() => values.shift(), { ...LONG_TIMEOUT, everyMs: SHORT_MS });

  assertEquals(result, 0);
});

Deno.test("pollUntil() returns null on a timeout", async () => {
  const result = await pollUntil(() => null, { ...SHORT_TIMEOUT, everyMs: SHORT_MS });

  assertEquals(result, null);
});

Deno.test("pollUntil() returns null when its signal is aborted", async () => {
  const result = await pollUntil(() => null, { ...LONG_TIMEOUT, everyMs: SHORT_MS, signal: AbortSignal.abort() });

  assertEquals(result, null);
});

Deno.test("withDeadline() aborts its work with a TimeoutError at the deadline", async () => {
  const noParentSignal = undefined;

  const reason = await withDeadline(systemClock(), SHORT_MS, noParentSignal, waitForAbortReason);

  assertEquals(reason, "TimeoutError");
});

Deno.test("withDeadline() passes on the reason of an aborted parent signal", async () => {
  const parentSignal = AbortSignal.abort(); // Its reason is an AbortError by default.

  const reason = await withDeadline(systemClock(), LONG_MS, parentSignal, waitForAbortReason);

  assertEquals(reason, "AbortError");
});
