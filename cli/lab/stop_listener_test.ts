// A `StopListener` turns OS signals and uncaught errors into the shutdown of a temporary cluster. It aborts `signal` to
// request a graceful stop, and `forceSignal` for an immediate one. The tests signal their own process.

import { assert, assertEquals } from "@std/assert";
import { setTimeout as delay } from "node:timers/promises";
import { StopListener } from "./stop_listener.ts";

const TIMEOUT_MS = 10_000;

/** Waits until a signal is aborted. The timeout also keeps the event loop alive, as listening for signals does not. */
async function whenAborted(signal: AbortSignal): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const timer = setTimeout(() => reject(new Error("Never aborted")), TIMEOUT_MS);
  if (signal.aborted) resolve();
  signal.addEventListener("abort", () => resolve(), { once: true });
  await promise.finally(() => clearTimeout(timer));
}

function throwUncaught(message: string): void {
  setTimeout(() => {
    throw new Error(message);
  }, 0);
}

Deno.test("StopListener requests a graceful stop on the first signal", async () => {
  using listener = new StopListener();

  Deno.kill(Deno.pid, "SIGHUP");

  await whenAborted(listener.signal);
  assert(!listener.forceSignal.aborted);
});

Deno.test("StopListener forces the stop on the second signal", async () => {
  using listener = new StopListener();
  Deno.kill(Deno.pid, "SIGHUP");
  await whenAborted(listener.signal);

  Deno.kill(Deno.pid, "SIGHUP");

  await whenAborted(listener.forceSignal);
  assertEquals(listener.failure, null);
});

Deno.test("StopListener requests a graceful stop on an uncaught error", async () => {
  using listener = new StopListener();

  throwUncaught("thrown by a timer");

  await whenAborted(listener.signal);
  assertEquals(listener.failure?.message, "thrown by a timer");
});

Deno.test("StopListener requests a graceful stop on an unhandled rejection", async () => {
  using listener = new StopListener();

  Promise.reject(new Error("rejected"));

  await whenAborted(listener.signal);
  assertEquals(listener.failure?.message, "rejected");
});

Deno.test("StopListener ignores a second error", async () => {
  using listener = new StopListener();
  throwUncaught("first");
  await whenAborted(listener.signal);

  Promise.reject(new Error("second"));
  await delay(0); // Lets the runtime report the rejection.

  assertEquals(listener.failure?.message, "first");
  assert(!listener.forceSignal.aborted);
});
