import { assertEquals, assertRejects } from "@std/assert";
import { systemClock } from "./clock.ts";
import { pause, pollUntil, waitForChange, withDeadline, withTimeout } from "./wait.ts";

const LONG_MS = 60_000;

/** Returns an abort controller, and the number of listeners on its signal. */
function countingController(): { abort: AbortController; listeners(): number } {
  const abort = new AbortController();
  const { signal } = abort;
  const add = signal.addEventListener.bind(signal);
  const remove = signal.removeEventListener.bind(signal);
  let listeners = 0;
  Object.assign(signal, {
    addEventListener: (...args: Parameters<typeof add>) => {
      listeners += 1;
      add(...args);
    },
    removeEventListener: (...args: Parameters<typeof remove>) => {
      listeners -= 1;
      remove(...args);
    },
  });
  return { abort, listeners: () => listeners };
}

Deno.test("pause() leaves no listener on a long-lived signal", async () => {
  const { abort, listeners } = countingController();
  for (let i = 0; i < 3; i++) await pause(systemClock(), 1, abort.signal);

  assertEquals(listeners(), 0);
});

Deno.test("pause() resolves when its signal is aborted, and leaves no timer", async () => {
  const { abort, listeners } = countingController();
  const waiting = pause(systemClock(), LONG_MS, abort.signal);
  assertEquals(listeners(), 1);

  abort.abort();
  await waiting;
  assertEquals(listeners(), 0);
});

Deno.test("pause() resolves immediately if its signal is already aborted", async () => {
  await pause(systemClock(), LONG_MS, AbortSignal.abort());
});

const LONG = { clock: systemClock(), timeoutMs: LONG_MS };
const SHORT = { ...LONG, timeoutMs: 1 };

Deno.test("withTimeout() returns the value, the error or null, and leaves no timer", async () => {
  assertEquals(await withTimeout(Promise.resolve(1), LONG), { value: 1 });
  await assertRejects(() => withTimeout(Promise.reject(new Error("no")), LONG));

  const late = Promise.withResolvers<void>();
  assertEquals(await withTimeout(late.promise, SHORT), null);
  late.reject(new Error("A late error is not an unhandled rejection"));
});

Deno.test("waitForChange() sees a condition that holds for one change only, and unsubscribes", async () => {
  const listeners = new Set<() => void>();
  const onChange = (listener: () => void): () => void => {
    listeners.add(listener);
    return () => listeners.delete(listener);
  };
  let value = 0;
  const waiting = waitForChange(onChange, () => value === 1, LONG);

  for (value of [1, 2]) for (const listener of listeners) listener();

  assertEquals(await waiting, true);
  assertEquals(await waitForChange(onChange, () => false, SHORT), false);
  assertEquals(listeners.size, 0);
});

Deno.test("pollUntil() returns the first non-null value, or null on a timeout or an abort", async () => {
  const values = [null, null, 0];
  const everyMs = 1;
  assertEquals(await pollUntil(() => values.shift(), { ...LONG, everyMs }), 0);
  assertEquals(await pollUntil(() => null, { ...SHORT, everyMs }), null);

  const signal = AbortSignal.abort();
  assertEquals(await pollUntil(() => null, { ...LONG, everyMs, signal }), null);
});

Deno.test("withDeadline() distinguishes a timeout from the parent's abort", async () => {
  const reason = async (signal: AbortSignal): Promise<string> => {
    await pause(LONG.clock, LONG_MS, signal);
    return signal.reason.name;
  };
  assertEquals(await withDeadline(LONG.clock, 1, undefined, reason), "TimeoutError");
  assertEquals(await withDeadline(LONG.clock, LONG_MS, AbortSignal.abort(), reason), "AbortError");
});
